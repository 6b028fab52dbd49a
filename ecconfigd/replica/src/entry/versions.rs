//! The cluster versions from which on applying a log entry has further effects.
//!
//! These numbers are frozen. Old logs are replayed, even a new cluster's log begins at version 1, and the replicas
//! compare a hash of every write. So an entry must always do what it did at the version at which it was first applied.
//!
//! Non-goals: decisions. Code that does not apply or restore stored data assumes the newest version.

/// The audit log, and the protection of the last administrator.
pub const ACCOUNTS: u32 = 2;
/// Epochs, and the records of nodes that are removed after a restore.
pub const EPOCHS: u32 = 2;
/// The parents of tokens, the records of enrolments, and reverts in the audit log.
pub const TRUST: u32 = 3;
/// The list of refused machines.
pub const AUTHORITY: u32 = 4;
/// Permissions end with their subcluster, and a new subcluster's serials have the present epoch.
pub const NODE_MOVES: u32 = 4;
/// The records of a commit's parts, and of the subclusters whose services are updated together.
pub const PARTIAL_UPDATES: u32 = 4;
/// The records of sources, and the ids of commits in the audit log.
pub const SOURCES: u32 = 4;
/// The makers of accounts and tokens, and the removal of ended sessions.
pub const PROVIDER_LOGINS: u32 = 5;
/// The record of which login has created a token.
pub const TOKEN_CREATORS: u32 = 6;
/// A rollout that a later one has joined raises no alert.
pub const VERDICTS: u32 = 6;
/// The record of the way back from an upgrade.
pub const WAY_BACK: u32 = 7;
/// Stops in place of reverts by the cluster.
pub const PINS: u32 = 7;
/// The records of ended logins, of open metrics and of each mapping's provider. A server that takes over the name of a
/// node ends that node's certificates.
pub const NARROW_CREDENTIALS: u32 = 7;
