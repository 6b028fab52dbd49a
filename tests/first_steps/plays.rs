//! Which test plays which page of the manual: the files in `plays/`, one for each page.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plays {
    pub story: BTreeMap<String, Story>,
    /// Tests that run commands of the manual for other reasons.
    pub scripts: Vec<String>,
    /// Pages and sections with tests of their own.
    pub elsewhere: Vec<String>,
    /// What is not played, by its beginning, and why.
    pub not_played: BTreeMap<String, String>,
}

/// Pages that are played in their order, on the same machines.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Story {
    /// Each is `PATH`, `PATH#ANCHOR` for one section, or `PATH#` for the text before the first section.
    pub pages: Vec<String>,
    /// Empty if a test boots the machines itself, to add checks of its own.
    #[serde(default)]
    pub machines: Vec<String>,
    pub debian: Option<u32>,
    pub installed: Option<Vec<String>>,
    /// The packages that apt can install.
    pub offered: Option<Vec<String>>,
}

impl Plays {
    /// Merges all files.
    pub fn read() -> Plays {
        let mut all = Plays::default();
        for entry in std::fs::read_dir(tiers::checkout().join("tests/first_steps/plays")).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            let plays: Plays = toml::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            for (name, story) in plays.story {
                assert!(!all.story.contains_key(&name), "{}: there is another story {name}", path.display());
                all.story.insert(name, story);
            }
            all.scripts.extend(plays.scripts);
            all.elsewhere.extend(plays.elsewhere);
            all.not_played.extend(plays.not_played);
        }
        all
    }
}

impl Story {
    pub fn named(name: &str) -> Story {
        Plays::read().story.remove(name).unwrap_or_else(|| panic!("tests/first_steps/plays has no story {name}"))
    }
}
