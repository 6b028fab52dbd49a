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
//! * `finished`: the queue between the counters and the outbox.
//! * `lines/`: events and times in the lines of logs. `alarms/`: thresholds and the list of blocks, a state machine.
//!   `firewall/`: that list in nftables.
//! * `positions`: how far logs are counted.
//! * `service/`: the shared state and every operation of the daemon. `daemon/http/`, `daemon/control` and
//!   `daemon/inputs` only translate.
//! * `service/saved`: recent counts and alarms over a restart. `service/store_dir`: where a server stores
//!   windows, and how they move.
//! * `peers`: the other nodes' daemons. `cli/`: commands and shell,
//!   which use the daemon's control socket.

mod alarms;
mod arrivals;
mod block_lists;
mod block_set;
mod calendar;
mod cli;
mod clock;
mod counters;
mod coverage;
mod daemon;
mod delivery;
mod export;
mod finished;
mod firewall;
mod lines;
mod log_reports;
mod metrics;
mod networks;
mod outbox;
mod peers;
mod positions;
mod service;
mod settings;
#[cfg(test)]
mod simulation;
mod working_copy;

pub use cli::{command, main};
