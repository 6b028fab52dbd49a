//! The labs in which tests and benchmarks run the real programs.
//!
//! | lab | what runs | tier |
//! |---|---|---|
//! | [`Server`], [`Agent`], [`node`] | one server and its agent on the loopback address | quick |
//! | [`voters`], [`agents`] | three servers on the loopback address; many simulated agents | quick |
//! | [`logs`] | logd on several loopback addresses | quick |
//! | [`up`] | the cluster of `eccluster up` | quick |
//! | [`servers`], [`addresses`] | ecconfigd or duravip, each node in a network namespace | system |
//! | [`SlowDisk`], [`SlowWire`] | slow syncs, far sites and thin lines for those nodes | system |
//! | [`machines`] | booted Debian machines | system |
//!
//! Invariants: a lab fails the test if the machine lacks something ([`needs`]). It waits for conditions, never for a
//! fixed time ([`eventually`]). When the test fails, the lab prints the logs of its programs. Its programs end with it.
#![allow(clippy::unwrap_used, clippy::print_stderr, reason = "a lab fails its test by a panic, and prints why")]

pub mod addresses;
mod agent;
pub mod agents;
mod dirs;
pub mod linear;
pub mod logs;
pub mod machines;
pub mod mmdb;
pub mod network;
pub mod node;
mod port;
pub mod portable;
mod process;
mod promtool;
mod random;
pub mod receiver;
pub mod released;
mod server;
pub mod servers;
mod slow_disk;
mod slow_wire;
mod symptoms;
mod tmpfs;
pub mod transcript;
pub mod up;
pub mod voters;
mod wait;

pub use agent::Agent;
pub use dirs::{kept_dir, memory_dir};
pub use port::reserve_port;
pub use process::{
    Program, assert_success, binary, children_of, clean, eccluster, fails, git, ok, process_figure, signal,
    systemd_below,
};
pub use promtool::check_metrics;
pub use random::Random;
pub use server::Server;
pub use slow_disk::SlowDisk;
pub use slow_wire::{Line, SlowWire};
pub use symptoms::wait_for_symptoms;
pub use tiers::{Need, library, needs, node_modules, python, setting};
pub use tmpfs::Tmpfs;
pub use wait::{DEADLINE, eventually};

/// Debian's libfaketime. Its wrapper program would be another process, which does not forward signals.
#[track_caller]
pub fn faketime() -> std::path::PathBuf {
    library("faketime/libfaketime.so.1")
}
