//! Asks the daemons of nodes what has become of a commit.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_api::{ClientError, CommandEvent, CommandRequest, NodeHealth, Rollout};
use cluster_daemon::client::Incoming;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::client::ConfigClient;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long an agent may take to start a daemon.
pub(super) const STARTING_FOR: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the nodes that have the commit, and whose documents ask for this daemon.
pub(super) async fn nodes_with(daemon: &str, rollouts: &[Rollout], client: &ConfigClient) -> Vec<String> {
    let mut names = Vec::new();
    for node in client.nodes().await.unwrap_or_default() {
        let mut reports = rollouts.iter().filter_map(|rollout| rollout.nodes.get(&node.name));
        let has_commit = reports.any(|report| matches!(report.state, NodeHealth::Healthy));
        if has_commit && node.needs.iter().any(|needed| needed == daemon) {
            names.push(node.name.clone());
        }
    }
    names
}

/// Returns the answers that arrive in time by node, or why the account may not ask. A node may not run the daemon, and
/// former servers send no commands.
pub(super) async fn ask<T: DeserializeOwned>(
    client: &ConfigClient,
    command: &str,
    subcluster: Option<String>,
    nodes: Vec<String>,
) -> Result<BTreeMap<String, T>, String> {
    let limit = Some(format!("{}s", ANSWER_TIMEOUT.as_secs()));
    // The blank keeps the command out of the servers' log and list, like those of the console's pages.
    let request = CommandRequest { command: format!(" {command}"), nodes, subcluster, label: None, timeout: limit };
    let mut answers = Vec::new();
    match timeout(2 * ANSWER_TIMEOUT, collect(client, &request, &mut answers)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) if matches!(error.status(), Some(401 | 403)) => return Err(error.to_string()),
        Err(_) if answers.is_empty() => return Err("the servers have not answered in time".to_owned()),
        outcome => tracing::debug!(?outcome, command, "not all nodes could be asked"),
    }
    Ok(answers.into_iter().filter_map(|(node, json)| Some((node, serde_json::from_value::<T>(json).ok()?))).collect())
}

async fn collect(
    client: &ConfigClient,
    request: &CommandRequest,
    answers: &mut Vec<(String, Value)>,
) -> Result<(), ClientError> {
    let sent = client.send_command(request, false).await?;
    let mut events = client.command_events(&sent.id);
    loop {
        let Incoming::Event(event) = events.next().await? else { continue };
        if event.event == "end" {
            return Ok(());
        }
        if let Ok(CommandEvent { node, ok: Some(answer), .. }) = serde_json::from_str(&event.data) {
            answers.push((node, answer));
        }
    }
}
