//! Backups, and the data directory of a restored cluster.

pub(crate) mod backup;
pub(crate) mod restore;

pub use self::backup::Backups;
