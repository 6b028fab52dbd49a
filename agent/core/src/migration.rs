//! Migrations: the set-up commands with `on_change`, and the record of those that a node has run.

use std::collections::BTreeSet;

use config_documents::schema::prerequisites::{Prerequisites, Setup};
use serde::{Deserialize, Serialize};

/// A command together with the releases of its service. If either changes, that is another migration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Migration {
    run: Vec<String>,
    user: Option<String>,
    directory: Option<String>,
    /// The checksums of the downloads.
    releases: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MigrationRecord {
    pub(crate) migration: Migration,
    pub(crate) state: MigrationState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MigrationState {
    /// The present update has to run it.
    Due,
    /// It has failed, or was interrupted. It may have had effects.
    Begun,
    /// A further try of its update does not repeat it.
    Succeeded,
    /// Its update was accepted.
    Accepted,
    /// The present update reverts the one that has run it.
    Reverting,
}

impl Migration {
    pub fn all_of(prerequisites: &Prerequisites) -> BTreeSet<Self> {
        prerequisites.setup.iter().filter_map(|setup| Self::of(setup, prerequisites)).collect()
    }

    /// Returns `None` for a command without `on_change`.
    pub(crate) fn of(setup: &Setup, prerequisites: &Prerequisites) -> Option<Self> {
        setup.on_change.then(|| Self {
            run: setup.run.clone(),
            user: setup.user.clone(),
            directory: setup.directory.clone(),
            releases: prerequisites.fetch.iter().map(|download| download.sha256.clone()).collect(),
        })
    }

    pub(crate) fn command(&self) -> &[String] {
        &self.run
    }
}
