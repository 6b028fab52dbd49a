//! The record of the migrations that a node has run.

pub use config_documents::schema::migration::Migration;
use serde::{Deserialize, Serialize};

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
