//! `logd check-mount`.

use std::path::{Path, PathBuf};

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control::call;
use ec_wire::error::Chain;

use super::print;
use crate::control::messages::{PROGRAM, ProbeArgs, ProbeResult};
use crate::mount::{self, FileProbe, LockState, MountError};

/// Check whether a directory's file system can be trusted with data.
///
/// Two processes lock, rename and sync in it. Exit status 1 if one of these does not work as required. The
/// daemon checks its data directory in the same way at every start, and refuses one that fails.
#[derive(Debug, Args)]
pub struct CheckMount {
    /// The directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// A node whose host has the same mount at the same path: its log daemon probes the locks that are taken
    /// here
    #[arg(long, value_name = "NODE")]
    peer: Option<String>,
    /// Only try to lock the file DIR, and print `held` or `free`; this is what the second process does. On
    /// two hosts without a daemon: `flock FILE sleep 60` here, `logd check-mount --probe FILE` there
    #[arg(long, conflicts_with = "peer")]
    probe: bool,
}

impl CheckMount {
    pub fn run(self, json: bool) -> Result<(), Failure> {
        let dir = self.dir.display();
        if self.probe {
            let lock = mount::probe_lock(&self.dir).map_err(|error| Failure::new(format!("{dir}: {error}")))?;
            return print(if lock == LockState::Held { "held\n" } else { "free\n" });
        }
        if !self.dir.is_dir() {
            return Err(Failure::new(format!("{dir} is not a directory")));
        }
        let checked = mount::check(&self.dir).and_then(|()| match &self.peer {
            Some(peer) => check_with_peer(&self.dir, peer),
            None => Ok(()),
        });
        match checked {
            Ok(()) if json => print(&format!("{}\n", serde_json::json!({ "dir": self.dir, "trusted": true }))),
            Ok(()) => print(&format!("{dir}: locks, renames and syncs behave\n")),
            Err(error) => {
                let failure = Failure::new(Chain(&error).to_string());
                Err(failure.hint("use a file system whose locks work between processes and hosts, or a local disk"))
            }
        }
    }
}

/// Has the daemon of this machine ask the peer's daemon to probe the file.
fn check_with_peer(dir: &Path, peer: &str) -> Result<(), MountError> {
    let failed = |what: String| MountError::Unsuitable { dir: dir.into(), what };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(format!("cannot start a runtime: {error}")))?;
    let dir = std::path::absolute(dir).map_err(|error| failed(error.to_string()))?;
    mount::check_with_peer(&dir, peer, |path| {
        let args = ProbeArgs { node: peer.into(), path: path.display().to_string() };
        let result = runtime.block_on(call(PROGRAM, "glimpse", args));
        let result = result.map_err(|error| failed(format!("{peer} cannot probe the file: {}", Chain(&error))))?;
        let result = serde_json::from_value::<ProbeResult>(result);
        let ProbeResult { held, content } = result.map_err(|error| failed(error.to_string()))?;
        Ok(FileProbe { lock: if held { LockState::Held } else { LockState::Free }, content })
    })
}
