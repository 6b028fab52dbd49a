//! What the daemon reports to operators: the commands of the control socket, the history and the metrics. No failover
//! waits for any of it.

pub mod claimants;
pub mod control;
mod drain_mark;
mod exchange;
pub mod history;
pub mod local;
pub mod metrics;
pub mod moved;
mod queries;
pub mod readiness;
pub mod reasons;
pub mod recovery;
pub mod symptoms;
pub mod troubles;
pub mod uptake;

pub use queries::*;
