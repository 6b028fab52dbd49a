//! Runs the package manager, and keeps all of its output.
//!
//! Maintainer scripts start services through `systemctl`, which ignores that under `SYSTEMD_OFFLINE`. Unlike a
//! `policy-rc.d`, the variable concerns no other installation, and a crash leaves nothing behind.

use std::io::{self, Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::mask;
use crate::output::shown_output;
use crate::program;

const ENVIRONMENT: [(&str, &str); 6] = [
    ("SYSTEMD_OFFLINE", "1"),
    ("DEBIAN_FRONTEND", "noninteractive"),
    ("UCF_FORCE_CONFFOLD", "1"),
    ("APT_LISTCHANGES_FRONTEND", "none"),
    ("NEEDRESTART_SUSPEND", "1"),
    ("LC_ALL", "C"),
];
/// The exit status of `timeout(1)` when it has ended its command.
const TIMED_OUT: i32 = 124;

/// A command that has ended.
pub struct Ran {
    pub(super) status: Option<i32>,
    pub(super) output: String,
}

impl Ran {
    pub(super) fn is_success(&self) -> bool {
        self.status == Some(0)
    }

    pub(super) fn has_timed_out(&self) -> bool {
        matches!(self.status, None | Some(TIMED_OUT))
    }

    /// Returns as much of the output as a report can have.
    pub(super) fn tail(&self) -> String {
        shown_output(self.output.as_bytes())
    }
}

/// Runs a line of words that need no quotes. The end of the agent does not end it, which would leave packages half
/// installed. So its output goes to a file, and not to a pipe.
pub(super) fn change(directory: &Path, line: &str, timeout: Duration) -> io::Result<Ran> {
    let mut file = tempfile::tempfile()?;
    let mut command = Command::new("timeout");
    command.args(["--kill-after=10", &timeout.as_secs_f64().to_string()]).args(line.split_whitespace());
    command.envs(ENVIRONMENT).current_dir(directory).process_group(0);
    for private in ["ECCFG_PASSWORD", "ECCFG_PROXY", "ECCFG_TOKEN", "NOTIFY_SOCKET"] {
        command.env_remove(private);
    }
    let status = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?).status()?;
    let mut output = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut output)?;
    Ok(Ran { status: status.code(), output: String::from_utf8_lossy_owned(output) })
}

/// Returns what a query prints. Empty if the machine lacks the program.
pub(super) fn query(argv: &[&str]) -> String {
    program::attempt(argv).map(|output| output.stdout).unwrap_or_default()
}

pub(super) fn masked(line: &str) -> String {
    String::from_utf8_lossy(&mask::apply(line.as_bytes(), false)).into_owned()
}
