//! Backups: writing one of a running cluster, the schedule, and the one before an upgrade. The program restores them.
//!
//! A backup is the replicated state at one log index, with all objects that its refs need and the CA's key.
//! So a restored cluster has the users, tokens, nodes and histories of the old one, and its nodes return
//! without being touched: they trust the CA, and its targets are newer than theirs ([`ec_wire::epoch`]).
//! [`ec_daemon::backup`] describes the file.
//!
//! Non-goals: the nodes' own data (journals, counts), and backups of single repositories, which git clones.

mod careful;
pub mod schedule;
pub mod way_back;
pub mod write;
