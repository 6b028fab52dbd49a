//! The stories of `plays/` that name their machines, and need no other check than the output that their pages show.

use lab::machines::{Debian, Image, Machines};

use super::plays::{Plays, Story};
use super::{nginx_and_others, place_package, run};

/// Gives each story a test of its name.
macro_rules! stories {
    ($($name:ident: $tier:literal,)*) => {
        const TESTED: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            #[ignore = $tier]
            fn $name() {
                play(stringify!($name));
            }
        )*
    };
}

stories! {
    access: "release tier",
    addresses: "release tier",
    application: "release tier",
    backup: "release tier",
    blocking: "release tier",
    blocking_behind_proxy: "release tier",
    changes: "release tier",
    everyday_jobs: "release tier",
    joining: "release tier",
    local_services: "release tier",
    logs: "release tier",
    managed: "release tier",
    migration: "release tier",
    no_backup: "release tier",
    operating: "release tier",
    production: "release tier",
    recipes: "release tier",
    rollouts: "release tier",
    security: "release tier",
    service_commands: "release tier",
    services: "release tier",
    snapshot: "release tier",
    system_files: "release tier",
    templates_and_secrets: "release tier",
    troubleshooting: "release tier",
}

#[test]
#[ignore = "by hand: plays the story that ECCLUSTER_STORY names"]
fn named() {
    play(&tiers::setting::<String>("ECCLUSTER_STORY").expect("ECCLUSTER_STORY names a story"));
}

#[test]
fn every_story_has_a_test() {
    let mut stories = Plays::read().story;
    stories.retain(|_, story| !story.machines.is_empty());
    let mut tested = TESTED.to_vec();
    tested.sort_unstable();
    assert_eq!(stories.keys().collect::<Vec<_>>(), tested);
}

fn play(name: &str) {
    let story = Story::named(name);
    let names = borrowed(&story.machines);
    assert!(!names.is_empty(), "the story {name} names no machines");
    let image = image(&story);
    let machines = Machines::boot_images(&names.iter().map(|name| (*name, &image)).collect::<Vec<_>>());
    place_package(&machines, &names);
    run(&machines, &names, &story.pages);
}

fn image(story: &Story) -> Image {
    let debian = match story.debian {
        None | Some(12) => Debian::Bookworm,
        Some(13) => Debian::Trixie,
        Some(other) => panic!("no story can run on Debian {other}"),
    };
    let (nginx, others) = nginx_and_others();
    let image = Image::new(debian, &story.installed.as_deref().map_or(others, borrowed));
    let offered = story.offered.as_deref().map_or(nginx, borrowed);
    if offered.is_empty() { image } else { image.offering(&offered) }
}

fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}
