//! The replicated state: a function of the applied log entries alone.
//!
//! [`State::apply`] turns entries into records in one redb table, a new [`View`] for readers, and events for
//! watchers, in that order and each atomically. [`State::checkpoint`] makes the result durable.
//!
//! Invariant: applying uses no clock, no randomness and no hash map's order, so replicas that applied the
//! same entries have the same bytes and the same running hash.
//!
//! Non-goals: decisions. The Committer checks and builds changes; entries carry its results.

mod apply;
mod audit;
mod checkpoint;
mod copy;
mod database_file;
mod db;
mod hashes;
mod impacts;
mod inline;
mod keys;
mod late_growth;
mod load;
mod machine;
mod people;
mod permissions;
pub(crate) mod quarantine;
mod rebuilds;
mod records;
mod restored;
mod revisions;
mod shadow;
mod snapshot;
mod sources;
mod standing;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use apply::MAX_AUDIT_TEXT_BYTES;
pub use apply::{Effects, IDEMPOTENCY_KEYS, IdempotentAnswer, MAX_UPLOAD_BYTES, MAX_UPLOADS, Upload};
pub use audit::{AuditPart, PART_ENTRIES, audit_part_path};
pub use copy::StateCopy;
#[cfg(test)]
pub(crate) use database_file::DatabaseFile;
pub use database_file::has_state;
#[cfg(test)]
pub(crate) use database_file::{open_checked, open_with};
pub use db::{State, StateError};
pub(crate) use hashes::Hash;
pub(crate) use impacts::{CompactHeads, REMEMBERED, compact};
pub use machine::{Raft, StateMachine};
pub use permissions::{Action, Grant, Permissions, refusal};
pub use restored::{FirstServer, NewCa, NewGroup, OldState};
pub use snapshot::{NeededObjects, RecordsError};
pub use standing::node_key;
pub use view::{RepoView, View};
