//! Durable log aggregation: nodes write their services' logs to journals, managers collect them in files.
//!
//! ```text
//! services ─ input/ ─ log/ (a journal each) ─ server/ ─ TLS ─ wire/ ─ manager/ (files, exactly once)
//!                                         └─ sink/ ─ other log systems (at least once)
//! ```
//!
//! Invariants, after a kill, a power loss or a full disk at any instant:
//! * An acknowledged line is on disk.
//! * From the journal on, a line reaches each manager's files exactly once.
//! * Lost lines (damage, `max_backlog`) are counted and reported.
//!
//! Modules import only those below them:
//!
//! ```text
//! cli, commands                            the command line
//! daemon                                   `logd run`
//! server                                   the port of the log service
//! http                                     reading over HTTP
//! control                                  queries and changes for commands and the console, metrics
//! subscriptions                            lag, readers and permissions of subscribers
//! sink, manager, read                      consumers of journals, and of aggregated files
//! node, input, log                         the logs of this node, their sources, one log
//! wire                                     the protocol between nodes and managers, and its client
//! path, notes, mount, memory, jlog         helpers; `jlogctl` stands apart
//! ```
//!
//! The journal itself is the crate `logd-journal`, which knows nothing of this one.

pub mod cli;
pub mod commands;
pub mod control;
pub mod daemon;
pub mod http;
pub mod input;
pub mod jlog;
pub mod jlogctl;
pub mod log;
pub mod manager;
mod memory;
pub mod mount;
pub mod node;
pub mod notes;
mod origin;
pub mod path;
pub mod read;
pub mod server;
pub mod sink;
pub mod subscriptions;
pub mod wire;

/// Runs `jlogctl` as a program; `args` start with its name.
pub fn jlogctl(args: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    let mut out = std::io::stdout().lock();
    let mut err = std::io::stderr();
    std::process::ExitCode::from(jlogctl::run(args, &mut out, &mut err))
}

/// Runs `logd` as a program; `args` start with its name.
pub fn main(args: Vec<std::ffi::OsString>, login: commands::Login) -> std::process::ExitCode {
    cli::main(args, login)
}
