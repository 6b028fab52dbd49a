//! Tests of the whole protocol: a simulated cluster on an unreliable network (`world`), random faults by seed
//! (`chaos`), invariants (`invariants`), single faults with time limits (`single_faults`), failovers that
//! move no more than necessary (`minimal_moves`) and are quick with thousands of addresses
//! (`many_addresses`), mutation tests of the rules (`mutants`), scenarios as golden scripts (`golden`), and an
//! exhaustive search of a small state space (`exhaustive`). `hooks` adds slow and failing hooks that call a `provider`.
//! `hardware` adds slow disks and lines, and asserts progress. `changes` plays an operator's edits in a healthy
//! cluster, and `recovery` the loss of a majority. `check_edits` changes checks and the `health` of services, and
//! `blocked_ports` adds firewalls.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod assignment;
mod blocked_ports;
mod changes;
mod chaos;
mod check_edits;
mod envelope;
mod exhaustive;
mod golden;
mod hardware;
mod hooks;
mod invariants;
mod many_addresses;
mod minimal_moves;
mod mutants;
mod no_quorum;
mod outages;
mod provider;
mod recovery;
mod single_faults;
mod world;
