//! Carries out the core's decisions about addresses on this node: probes, installs, announces and fences them, runs
//! their hooks, and removes them when the daemon dies.

pub mod announcer;
pub mod guard;
pub mod hook_processes;
pub mod hooks;
pub mod installer;
pub mod lease;
pub mod prober;
pub mod watcher;
