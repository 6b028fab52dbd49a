//! Who has which file open in the editor, so that two people learn of each other before they commit.
//!
//! Each server knows the editors of its own pages. Commits are announced to all.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use ecconfigd_api::terms::RepoName;

/// An editor that was not heard for so long is closed, or its user has gone.
const OPEN: Duration = Duration::from_secs(300);
/// Bounds of the table. The path is what a user has typed.
const MAX_FILES: usize = 1_000;
const MAX_PATH_BYTES: usize = 4_096;

/// The users of each file, with the time when they were last heard.
#[derive(Default)]
pub(crate) struct Editors(Mutex<HashMap<(RepoName, String), HashMap<String, Instant>>>);

impl Editors {
    /// Records that a user has a file open. Returns the others.
    pub(super) fn note(&self, repo: &RepoName, path: &str, user: &str, now: Instant) -> Vec<String> {
        let mut files = locked(&self.0);
        files.retain(|_, users| {
            users.retain(|_, heard| now.duration_since(*heard) < OPEN);
            !users.is_empty()
        });
        let key = (repo.clone(), path.to_owned());
        if path.len() > MAX_PATH_BYTES || (files.len() >= MAX_FILES && !files.contains_key(&key)) {
            return Vec::new();
        }
        let users = files.entry(key).or_default();
        users.insert(user.to_owned(), now);
        let mut others: Vec<String> = users.keys().filter(|known| *known != user).cloned().collect();
        others.sort();
        others
    }

    /// Records that a user has finished with a file.
    pub(super) fn forget(&self, repo: &RepoName, path: &str, user: &str) {
        if let Some(users) = locked(&self.0).get_mut(&(repo.clone(), path.to_owned())) {
            users.remove(user);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn users_of_one_file_learn_of_each_other() {
        let (editors, repo, now) = (Editors::default(), "default".parse().unwrap(), Instant::now());
        assert_eq!(editors.note(&repo, "a", "ann", now), [] as [&str; 0]);
        assert_eq!(editors.note(&repo, "a", "ben", now), ["ann"]);
        assert_eq!(editors.note(&repo, "b", "ben", now), [] as [&str; 0]);
        assert_eq!(editors.note(&repo, "a", "ann", now + OPEN / 2), ["ben"]);
        assert_eq!(editors.note(&repo, "a", "ann", now + OPEN), [] as [&str; 0]);
        editors.forget(&repo, "a", "ann");
        assert_eq!(editors.note(&repo, "a", "ben", now + OPEN), [] as [&str; 0]);
    }
}
