//! `logd accept-loss`.

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control::call;
use ec_daemon::control::programs::logd::ACCEPT_LOSS;
use serde_json::Value;

use super::print;
use crate::control::messages::{AcceptedLoss, PROGRAM};

/// Start a new archive on this log manager after its files are permanently lost
///
/// A manager that does not find its files writes nothing, and the nodes keep their lines. If only a file system is
/// missing, mount it instead. After this command, searches report the time from which the archive is complete.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd accept-loss")]
pub struct AcceptLoss {}

impl AcceptLoss {
    pub async fn run(self, json: bool) -> Result<(), Failure> {
        let answer = call(PROGRAM, ACCEPT_LOSS.name, Value::Null).await?;
        if json {
            return print(&format!("{answer}\n"));
        }
        let accepted: AcceptedLoss = serde_json::from_value(answer)
            .map_err(|error| Failure::new(format!("the daemon sent a malformed response: {error}")))?;
        accepted.lost.iter().try_for_each(|dir| print(&format!("Gave up the files in {}\n", dir.display())))
    }
}
