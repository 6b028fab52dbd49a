//! Migrations: the set-up commands with `on_change`. An agent runs each once, and a rollout gives its node the change first.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::prerequisites::{Prerequisites, Setup};

/// A command together with the releases of its service. If either changes, that is another migration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Migration {
    run: Vec<String>,
    user: Option<String>,
    directory: Option<String>,
    /// The checksums of the downloads.
    releases: BTreeSet<String>,
}

impl Migration {
    pub fn all_of(prerequisites: &Prerequisites) -> BTreeSet<Self> {
        prerequisites.setup.iter().filter_map(|setup| Self::of(setup, prerequisites)).collect()
    }

    /// Returns `None` for a command without `on_change`.
    pub fn of(setup: &Setup, prerequisites: &Prerequisites) -> Option<Self> {
        setup.on_change.then(|| Self {
            run: setup.run.clone(),
            user: setup.user.clone(),
            directory: setup.directory.clone(),
            releases: prerequisites.fetch.iter().map(|download| download.sha256.clone()).collect(),
        })
    }

    pub fn command(&self) -> &[String] {
        &self.run
    }
}
