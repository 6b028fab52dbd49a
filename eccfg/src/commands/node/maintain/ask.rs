//! Asks one node, and waits for what is not so yet.

use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::text::printable;
use ec_wire::{ClientError, CommandRequest};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::client::ConfigClient;

/// Longer than a probe, and than a drain with hooks.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The codes of a node's answers that a restart or a reboot causes.
const PASSING: [&str; 5] = ["silent", "incomplete", "not-running", "busy", "stopping"];

/// Why a step has not succeeded.
#[derive(Debug)]
pub(crate) enum Setback {
    NotYet(String),
    Failed(String),
    /// The step would cause an outage, and was not taken.
    Outage(String),
}

impl Setback {
    pub(crate) fn why(&self) -> &str {
        let (Self::NotYet(why) | Self::Failed(why) | Self::Outage(why)) = self;
        why
    }
}

impl From<ClientError> for Setback {
    fn from(error: ClientError) -> Self {
        let why = Chain(&error).to_string();
        // A server that has restarted has forgotten the commands that it has sent.
        if error.is_temporary_for_node() { Self::NotYet(why) } else { Self::Failed(why) }
    }
}

/// Sends an idempotent command to a node. One that only reads begins with a blank, which keeps it out of the servers' log.
pub(super) async fn ask<T: DeserializeOwned>(client: &ConfigClient, node: &str, line: &str) -> Result<T, Setback> {
    let timeout = Some(format!("{}s", ANSWER_TIMEOUT.as_secs()));
    let request =
        CommandRequest { command: line.to_owned(), nodes: vec![node.to_owned()], timeout, ..Default::default() };
    let answer = client.ask_nodes(&request, ANSWER_TIMEOUT).await?.answers.remove(node).unwrap_or_default();
    match (answer.ok, answer.error.as_deref().map(printable)) {
        (Some(value), _) => serde_json::from_value(value).map_err(|error| Setback::Failed(error.to_string())),
        (None, Some(why)) if may_pass(line, &answer.code) => Err(Setback::NotYet(why)),
        (None, Some(why)) => Err(Setback::Failed(why)),
        (None, None) => Err(Setback::NotYet("it does not answer".to_owned())),
    }
}

/// A command that only reads says nothing about the machine when it fails. While an upgrade restarts the agent, the
/// node's server gets such a command, and may not use the agent's socket.
fn may_pass(line: &str, code: &str) -> bool {
    line.starts_with(' ') || PASSING.contains(&code)
}

/// Repeats an attempt until it succeeds or fails, or for this long.
pub(crate) async fn within<T, F>(patience: Duration, attempt: impl Fn() -> F) -> Result<T, Setback>
where
    F: Future<Output = Result<T, Setback>>,
{
    let deadline = Instant::now() + patience;
    loop {
        match attempt().await {
            Err(Setback::NotYet(_) | Setback::Outage(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            ended => return ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_question_is_repeated_and_failed_order_is_not() {
        assert!(may_pass(" agent machine", "failed"));
        assert!(may_pass("agent maintain a1", "not-running"));
        assert!(!may_pass("agent maintain a1", "failed"));
    }
}
