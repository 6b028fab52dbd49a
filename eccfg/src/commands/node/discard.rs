//! `eccfg node discard`.

use ec_wire::name_lists::with_commas;
use ec_wire::text::{printable, shell_word};
use ec_wire::units::HumanDuration;
use ec_wire::{ALL_NODES, CommandEvent, CommandRequest, NodeHealth, NodeInfo};
use serde::Serialize;
use tokio::time::Instant;

use super::retry;
use crate::client::ConfigClient;
use crate::commands::delegation;
use crate::commands::wait::DEFAULT_TIMEOUT;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::local_agent::RevertedFiles;

/// Back up and discard the manual edits on a node, from any machine
///
/// The node's agent saves the edited files in its data directory, and restores the repository's versions: in the
/// working copy, and where they are installed. It also saves and replaces pre-existing files that block a service's
/// installation, and approves anything else that its first installation is waiting for. A blocked update then
/// continues.
///
/// With --group, the nodes take their turns in the order of their names, and the command stops at the first failure.
/// Nodes that do not have SERVICE are skipped.
///
/// `eccfg node diff` shows the edits before you discard them. You need the `control` permission.
#[derive(clap::Args, Debug)]
#[command(override_usage = "eccfg node discard [OPTIONS] <NODE> [SERVICE]
       eccfg node discard [OPTIONS] --group <GROUP> [SERVICE]")]
pub struct Args {
    /// The node; left out with --group
    #[arg(value_name = "NODE", required_unless_present = "group")]
    node: Option<String>,
    /// Only the edits of this service [default: all]
    #[arg(value_name = "SERVICE", conflicts_with = "group")]
    service: Option<String>,
    /// All nodes of this group, or of `all`
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Time out after this long, on each node
    #[arg(long, value_name = "DURATION", default_value = DEFAULT_TIMEOUT)]
    timeout: HumanDuration,
}

/// A line of `--json` for a group.
#[derive(Serialize)]
struct OnNode<'a> {
    node: &'a str,
    #[serde(flatten)]
    files: &'a RevertedFiles,
}

impl Args {
    /// With `--group`, the only argument is the service.
    fn service(&self) -> Option<&str> {
        if self.group.is_some() { self.node.as_deref() } else { self.service.as_deref() }
    }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let nodes = match &args.group {
        Some(group) => members(&client, group, args.service()).await?,
        None => Vec::from_iter(args.node.clone()),
    };
    for (turn, node) in nodes.iter().enumerate() {
        if let Err(error) = take_turn(node, args, &client, cx).await {
            if client.node(node).await.is_ok_and(|node| node.needs_approval) {
                cx.ui.note(format!("if the update needs a secret, it waits for `eccfg node approve {node}`"));
            }
            let others = &nodes[turn + 1..];
            if !others.is_empty() {
                cx.ui.warning(format!("stopped at {node}; nothing was discarded on {}", with_commas(others)));
            }
            return Err(error);
        }
    }
    Ok(0)
}

/// Returns the nodes of a group, sorted by name. With a service, returns only those that have it.
async fn members(client: &ConfigClient, group: &str, service: Option<&str>) -> Result<Vec<String>, CommandError> {
    let mut nodes = client.nodes().await?;
    nodes.retain(|node| group == ALL_NODES || node.groups.iter().any(|own| own == group));
    // A server may run without an agent, and then has no files.
    nodes.retain(|node| node.hidden || node.reports.iter().any(|report| report.program == "agent"));
    if nodes.is_empty() {
        let error = CommandError::failed(format!("the group {} has no node with an agent", printable(group)));
        return Err(error.or_hint("`eccfg membership` shows the groups"));
    }
    if let Some(service) = service {
        nodes.retain(|node| node.hidden || has_service(node, service));
        if nodes.is_empty() {
            let message = format!("no node of the group {} has the service {}", printable(group), printable(service));
            return Err(CommandError::failed(message));
        }
    }
    Ok(nodes.into_iter().map(|node| node.name).collect())
}

/// A service that waits for its first installation has no state yet, but is held back or has failed.
fn has_service(node: &NodeInfo, service: &str) -> bool {
    let failed = node.failure.as_ref().and_then(|failure| failure.service.as_deref());
    node.services.contains_key(service) || node.service_revisions.contains_key(service) || failed == Some(service)
}

/// In a group, the next node begins only when the services of this one have passed their `health`.
async fn take_turn(node: &str, args: &Args, client: &ConfigClient, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if args.group.is_none() {
        return discard_on(node, args, client, cx).await;
    }
    let before = client.node(node).await?;
    discard_on(node, args, client, cx).await?;
    let after = retry::at_rest(client, node, Instant::now() + args.timeout.get()).await?;
    let problem = match retry::newly_failing(&before, &after) {
        Some((name, service)) => format!("{name} is {service}"),
        None if after.health == Some(NodeHealth::Pending) => format!("it has not finished within {}", args.timeout),
        None => return Ok(()),
    };
    let error = CommandError::failed(format!("{node}: {}", printable(&problem)));
    Err(error.or_hint(&format!("`eccfg status --node {node}` shows its agent and its services")))
}

async fn discard_on(node: &str, args: &Args, client: &ConfigClient, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let service = args.service().map(|service| format!(" {}", shell_word(service))).unwrap_or_default();
    let request = CommandRequest {
        command: format!("agent discard{service}"),
        nodes: vec![node.to_owned()],
        timeout: Some(args.timeout.to_string()),
        ..CommandRequest::default()
    };
    let command = client.send_command(&request, true).await?;
    let print = |event: &CommandEvent, cx: &mut Context<'_>| print(event, args.group.is_some(), cx);
    let (ended, _) = delegation::watch(client, &command, args.timeout.get(), print, cx).await?;
    if ended.failed.is_empty() { Ok(()) } else { Err(CommandError::failed(format!("{node} has not answered"))) }
}

fn print(event: &CommandEvent, names_node: bool, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let node = &event.node;
    if let Some(error) = &event.error {
        let error = CommandError::failed(format!("{node}: {}", printable(error)));
        return Err(error.or_hint(&format!("`eccfg status --node {node}` shows its agent and its services")));
    }
    let Some(files) = event.ok.clone().and_then(|answer| serde_json::from_value::<RevertedFiles>(answer).ok()) else {
        return Ok(());
    };
    if cx.ui.json() && names_node {
        cx.ui.json_line(&OnNode { node, files: &files })?;
    } else if cx.ui.json() {
        cx.ui.json_document(&files)?;
    } else {
        let on = if names_node { format!(" on {node}") } else { String::new() };
        files.reverted.iter().try_for_each(|path| cx.ui.line(format!("Discarded {}{on}", printable(path))))?;
        files.accepted.iter().try_for_each(|path| cx.ui.line(format!("Accepted  {}{on}", printable(path))))?;
    }
    if !files.left.is_empty() {
        let message = if files.left.iter().all(|path| files.accepted.contains(path)) {
            "the update has not succeeded yet".to_owned()
        } else {
            format!("{} stays as it is, because the update has not succeeded yet", printable(&files.left.join(", ")))
        };
        cx.ui.note("your consent for the machine's own files lasts, also while the update waits for another service");
        let error = CommandError::failed(message);
        return Err(error.or_hint(&format!("`eccfg status --node {node}` says why")));
    }
    for path in &files.given_up {
        let fate = if files.accepted.contains(path) {
            "is accepted for the next commit of its service"
        } else {
            "stays until a commit replaces it"
        };
        cx.ui.note(format!("{} {fate}", printable(path)));
    }
    if files.reverted.is_empty() && files.given_up.is_empty() && files.accepted.is_empty() {
        cx.ui.note(format!("there was nothing to discard on {node}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ec_wire::{FailureCause, NodeFailure};

    use super::*;

    #[test]
    fn service_that_waits_for_installation_counts() {
        let failure = NodeFailure { service: Some("web".into()), ..NodeFailure::from(FailureCause::Edits) };
        let mut node = NodeInfo { failure: Some(failure), ..NodeInfo::default() };
        node.service_revisions.entry("held".into()).or_default();
        assert!(has_service(&node, "web"));
        assert!(has_service(&node, "held"));
        assert!(!has_service(&node, "mail"));
    }
}
