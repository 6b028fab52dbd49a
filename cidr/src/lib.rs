//! Audit series: every node counts events per address, and the CIDR servers keep the windows for months and
//! serve queries.
//!
//! [`main`] is the program `cidr`: the daemon (`cidr run`), its commands, and the shell. Counters, files and
//! queries are in `cidr-engine`, which does no I/O beyond its files. This crate adds clocks, sockets, the
//! cluster and the command line.
//!
//! * `counters`: the events of the current window; a state machine without a clock, driven by
//!   `daemon/windows`.
//! * `outbox`, `delivery`: finished windows as records of a journal, and their merge into a store, exactly
//!   once.
//! * `positions`: how far logs are counted. `saved`: recent counts and alarms over a restart.
//! * `finished`: the queue between them. `store_dir`: where a server stores windows, and how they move;
//!   `mounts`: what is not mounted.
//! * `service`: the shared state and every operation of the daemon. `http/`, `daemon/control` and
//!   `daemon/inputs` only translate.
//! * `peers`: the other nodes' daemons. `cli/`: commands and shell,
//!   which use the daemon's control socket.

mod alarms;
mod block_lists;
mod cli;
mod clock;
mod counters;
mod daemon;
mod default_retention;
mod delivery;
mod export;
mod finished;
mod http;
mod log_reports;
mod metrics;
mod mounts;
mod networks;
mod outbox;
mod peers;
mod positions;
mod saved;
mod service;
mod settings;
#[cfg(test)]
mod simulation;
mod store_dir;
mod working_copy;

pub use cli::{command, main};
