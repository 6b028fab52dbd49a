//! One replica of the configuration: the Raft log, the state that follows from it, and the commits that go into it.
//!
//! Bottom up: [`entry`] has the content of log entries, [`raft`] replicates them, [`state`] applies them, [`commit`]
//! builds and proposes them, and [`core`] puts these together behind one handle. The topics above it add their parts to
//! that handle, and [`lifecycle`] starts them all.
//!
//! Non-goals: HTTP, which is the business of the API; parsing git objects, which is that of crate `repos`.

// The futures of a push nest deeper than the default allows.
#![recursion_limit = "256"]

pub mod access;
pub mod actor;
pub mod ahead;
pub mod backups;
pub mod ca_keys;
pub mod certificates;
mod cluster_toml;
pub mod commands;
pub mod commit;
mod continuity;
pub mod core;
pub mod delegation;
pub mod entry;
pub mod environment;
pub mod error;
pub mod first_files;
pub mod fleet;
pub mod in_process;
pub mod lifecycle;
pub mod merge;
pub mod monitoring;
pub mod node_addresses;
pub mod node_entries;
pub mod peer;
pub mod pool_silence;
pub mod raft;
pub mod repositories;
mod request;
pub mod revisions;
pub mod rollout;
pub mod secret_key;
pub mod secrets;
#[cfg(test)]
mod sim;
mod source;
pub mod state;
pub mod steering;
pub mod timing;
pub mod tree_files;
pub mod verdict;
pub mod watch;
