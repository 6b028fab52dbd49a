//! The JSON of ecconfigd's HTTP API, and the vocabulary that all programs share: names, units, errors and the cluster
//! version.
//!
//! Non-goals: I/O, and knowledge of how values are stored.

pub mod actions;
pub mod alerts;
pub mod audit;
pub mod authority;
pub mod backoff;
pub mod changes;
pub mod clock;
pub mod columns;
pub mod daemon_report;
pub mod error;
pub mod hand_work;
pub mod invitations;
pub mod log_stamp;
pub mod maintenance;
pub mod name_lists;
pub mod names;
pub mod node_specs;
pub mod panics;
pub mod pools;
pub mod proxy;
pub mod report;
pub mod runs;
pub mod served_addresses;
pub mod source;
pub mod spec;
pub mod sync;
pub mod text;
pub mod timeline;
pub mod timestamps;
pub mod units;
pub mod uptime;
pub mod verdict;
pub mod version;
mod wire;

pub use wire::*;

/// The repository that is mounted at `global/` in every working copy.
pub const GLOBAL: &str = "global";
