//! `eccfg` against a real server.
//!
//! Most tests run a session of commands and compare its transcript with a snapshot: commands, standard
//! output, standard error and exit states. Each has an ecconfigd of its own on a loopback port. Ids, times,
//! paths and ports are replaced by placeholders.

mod accounts;
mod arrival;
mod commits;
mod concurrent_updates;
mod connect;
mod content;
mod crash;
mod doctor;
mod history;
mod login;
mod lost_response;
mod nodes;
mod original;
mod ownership;
mod permissions;
mod rings;
mod rollout;
mod rotation;
mod saved_edits;
pub(crate) mod session;
mod subclusters;
mod terminal;
mod watch;
mod without_findings;
mod wrong_arguments;
