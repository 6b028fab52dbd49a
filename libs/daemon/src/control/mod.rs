//! The control socket: the protocol between a command and a running daemon on the same machine.
//!
//! ```text
//! /run/eccluster/<program>.sock   or   $ECCLUSTER_RUN/<program>.sock      mode 0600: root and the daemon's own user
//! → {"command":"show","args":{"what":"vips"}}\n
//! ← {"part":…}\n        any number, for streamed answers
//! ← {"ok":…}\n          or {"error":{"message":"…","hint":"…","code":"…"}}\n
//! ```
//! Each line is a JSON object; a connection may send several requests, one after the other. The owner of the
//! socket is the process that holds the lock file next to it: the socket of a dead process is replaced, and
//! if the owner is alive, binding fails with its name.

mod client;
pub(crate) mod declaration;
pub(crate) mod disks;
mod free_space;
pub mod probe;
pub mod programs;
mod reload;
mod router;
mod server;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use client::{Client, call, call_streaming};
pub use declaration::{Argument, Declaration, Kind, Position, covers};
pub use router::{Parts, Router};
pub use server::{Server, ServerOptions};

use ec_lock::LockError;
pub use ec_wire::error::Failure;

/// The environment variable that overrides the directory of the sockets.
pub const RUN_DIR_VARIABLE: &str = "ECCLUSTER_RUN";
/// The default directory of the sockets.
pub const DEFAULT_RUN_DIR: &str = "/run/eccluster";

/// The longest request. Real ones are short: the largest has a few addresses.
const REQUEST_LIMIT_BYTES: usize = 1 << 20;
/// The longest line of an answer; larger answers are streamed in parts.
const ANSWER_LIMIT_BYTES: usize = 64 << 20;

pub fn run_dir() -> PathBuf {
    std::env::var_os(RUN_DIR_VARIABLE)
        .filter(|dir| !dir.is_empty())
        .map_or_else(|| DEFAULT_RUN_DIR.into(), PathBuf::from)
}

/// The path of a program's control socket on this machine.
pub fn socket_path(program: &str) -> PathBuf {
    run_dir().join(format!("{program}.sock"))
}

/// Makes every panic of this process a finding that names the program and the place. Call it first in `main`.
pub fn record_panics(program: &str) {
    crate::os::panics::install_hook(run_dir(), program);
}

/// A request to a daemon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub command: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub args: Value,
}

/// A line of an answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Part(Value),
    Ok(Value),
    Error(Failure),
}

/// An operation on a control socket failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// Another process owns the socket.
    #[error("the control socket {} is served by {owner}", path.display())]
    InUse { path: PathBuf, owner: String },
    /// No process listens at the socket.
    #[error("{program} is not running here (no process listens at {})", path.display())]
    NotRunning { program: String, path: PathBuf },
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    /// The daemon's answer violates the protocol or a limit.
    #[error("invalid answer from {}: {why}", path.display())]
    Protocol { path: PathBuf, why: String },
    #[error(transparent)]
    Refused(#[from] Failure),
    /// The lock file of the socket could not be used.
    #[error(transparent)]
    Lock(LockError),
}

impl ControlError {
    fn io<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> Self + 'a {
        move |source| Self::Io { action, path: path.into(), source }
    }
}
