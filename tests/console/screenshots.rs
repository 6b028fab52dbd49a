//! The pictures of the README and the manual, and one of every page for a review.

use std::path::Path;

use lab::network::in_own_network;

use super::browser::{DESK, ESCAPE, PHONE, Screen};
use super::tour::{PAGES, Tour};

/// `EC_SCREENSHOTS=target/screenshots cargo test --test main screenshots -- --ignored`
#[test]
#[ignore = "by hand: writes the pictures of docs/screenshots"]
fn screenshots_of_the_main_pages() {
    let directory = std::env::var_os("EC_SCREENSHOTS").expect("EC_SCREENSHOTS names a directory");
    let (directory, all) = (Path::new(&directory), Path::new(&directory).join("all"));
    std::fs::create_dir_all(&all).unwrap();
    in_own_network(|| {
        let tour = Tour::start();
        tour.browser.hide_scrollbars();
        take_pictures_of_manual(&tour, directory);
        let console = tour.cluster.printed("console  ");
        for screen in [DESK, PHONE, Screen { scheme: "dark", ..DESK }, Screen { scheme: "light", ..PHONE }] {
            tour.browser.show_on(screen);
            for page in PAGES {
                tour.browser.open(&format!("{}{page}", console.trim_end_matches('/')));
                let name: String = page.chars().map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
                let name = if name == "-" { "-overview" } else { &name };
                save(&tour, &all, &format!("{}-{}{name}", screen.width, screen.scheme));
            }
        }
    });
}

fn take_pictures_of_manual(tour: &Tour, directory: &Path) {
    let browser = &tour.browser;
    tour.open("configuration/default/edit/default/web/site.toml", "Message");
    browser.tab_to("Text");
    browser.press_with_control('a');
    browser.press("title = \"eccluster\"\nmessage = \"Hello from the console\"\ncolor = \"steelblue\"\n");
    browser.wait_for("This can be committed");
    browser.press(ESCAPE);
    browser.run("scrollTo(0, 0)", &[]);
    save(tour, directory, "editor");
    tour.choose("Commit", "3 of 3 run it");

    tour.run("refuse_change");
    tour.open("", "n1, n2 and n3");
    browser.click(".cause summary");
    browser.run("scrollTo(0, 0)", &[]);
    save(tour, directory, "refused");

    tour.run("eccfg revert --commit r4 --repo default --wait; begin_rollout");
    tour.open("rollouts", "left of the hold of 1h");
    save(tour, directory, "rollout");

    let since = tour.run("date +%T; defer_mails");
    tour.open(&format!("logs/web?mode=regex&find=status%3Ddeferred&since={}", since.trim()), "matching lines");
    save(tour, directory, "histogram");
}

fn save(tour: &Tour, directory: &Path, name: &str) {
    std::fs::write(directory.join(format!("{name}.png")), tour.browser.screenshot()).unwrap();
}
