//! `eccfg node retry`.

use std::time::Duration;

use ec_wire::units::HumanDuration;
use ec_wire::{NodeHealth, NodeInfo, NodeReport, RetryRequest, RevisionSpec, ServiceHealth, ServiceState};
use tokio::time::Instant;

use crate::client::{ConfigClient, Extent};
use crate::commands::wait::activity::Activity;
use crate::commands::wait::{self, Until};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::fleet;
use crate::output::Ui;

/// How often the node's report is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Have a node try a failed revision again
///
/// A revision that failed on a node is not tried again until it changes. Once you have fixed the cause on the node,
/// this command asks the node's agent for another attempt, and waits for the result. Exits with 0 if the node is
/// healthy then and no service has begun to fail, with 1 otherwise.
///
/// If the failure has pinned a service, the command rolls the pinned commits out again, like `eccfg rollout retry`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg node retry web1")]
pub struct Args {
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    /// Time out after this long [default: 2m, and none while a rollout advances]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let before = client.node(&args.node).await?;
    if before.hidden {
        client.retry_target(&args.node).await?;
        if cx.ui.json() {
            cx.ui.json_document(&before)?;
        }
        let error = CommandError::failed(format!("{} tries again; the result is hidden from this account", args.node));
        return Err(error.or_hint("`eccfg wait REV` says whether your revision has arrived"));
    }
    if has_stopped_rollout(&client, &before).await? {
        return retry_rollout(&client, &before, args.timeout, cx).await;
    }
    let former = before.clone();
    let after = if before.health.is_some_and(NodeHealth::has_accepted) {
        cx.ui.note(format!("nothing has failed on {}", args.node));
        // The request also ends the findings `retirement-unconfirmed` and `service-not-restored`.
        if let Err(error) = client.retry_target(&args.node).await {
            cx.ui.note(format!("its agent was not asked: {error}"));
        }
        let after = client.node(&args.node).await?;
        if lacks_only_former_services(&before) && !after.degraded {
            cx.ui.warning("the missing services of the replaced machine are dismissed, and stay uninstalled");
        }
        let degraded = before.degraded && after.degraded;
        NodeInfo { degraded, health: Some(NodeHealth::Healthy.with_services(degraded)), ..before }
    } else {
        client.retry_target(&args.node).await?;
        result(&client, before, Instant::now() + args.timeout.map_or(wait::PATIENCE, HumanDuration::get), cx.ui).await?
    };
    if cx.ui.json() {
        cx.ui.json_document(&after)?;
    }
    let mut text = fleet::summary(&after).unwrap_or_else(|| "has not reported".to_owned());
    if after.health.is_some_and(NodeHealth::has_accepted) {
        let Some((name, service)) = newly_failing(&former, &after) else {
            cx.ui.progress(format!("{}  {text}", args.node))?;
            for (name, service) in after.services.iter().filter(|(_, now)| now.state == ServiceHealth::Failing) {
                cx.ui.warning(fleet::one_line(&format!("{}: {name} is {service}", args.node)));
            }
            return Ok(0);
        };
        text = fleet::one_line(&format!("has the update, and {name} is {service}"));
    }
    Err(CommandError::failed(format!("{}  {text}", args.node))
        .or_hint(&format!("`eccfg status --node {}` shows the output of its services", args.node)))
}

pub(super) async fn has_stopped_rollout(client: &ConfigClient, node: &NodeInfo) -> Result<bool, CommandError> {
    match client.stops(&node.subcluster).await {
        // Such an account could not retry the rollout either.
        Err(error) if error.status() == Some(403) => Ok(false),
        stops => Ok(stops?.iter().any(|stop| stop.failed.contains(&node.name))),
    }
}

async fn retry_rollout(
    client: &ConfigClient,
    node: &NodeInfo,
    timeout: Option<HumanDuration>,
    cx: &mut Context<'_>,
) -> Result<u8, CommandError> {
    let request = RetryRequest { service: None, node: Some(node.name.clone()) };
    let retried = client.retry_rollout(&node.subcluster, &request).await?;
    let waited = wait::until_live(client, &retried.revisions, Until::new(timeout, Extent::default()), cx).await;
    if cx.ui.json() {
        cx.ui.json_document(&client.node(&node.name).await?)?;
    }
    waited.map(|()| 0)
}

/// Returns a service that was healthy, and is failing.
pub(super) fn newly_failing<'a>(before: &NodeInfo, after: &'a NodeInfo) -> Option<(&'a String, &'a ServiceState)> {
    let has_worked = |name: &str| before.services.get(name).is_some_and(|known| known.state == ServiceHealth::Healthy);
    after.services.iter().find(|(name, now)| now.state == ServiceHealth::Failing && has_worked(name))
}

/// Waits until a node has neither an update nor a probe pending.
pub(super) async fn at_rest(client: &ConfigClient, name: &str, deadline: Instant) -> Result<NodeInfo, CommandError> {
    loop {
        let node = probed_node(client, name).await?;
        if node.health != Some(NodeHealth::Pending) || Instant::now() >= deadline {
            return Ok(node);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The node after its agent has reported the end of another attempt, or as it is at the deadline.
pub(super) async fn result(
    client: &ConfigClient,
    mut before: NodeInfo,
    deadline: Instant,
    ui: &mut Ui,
) -> Result<NodeInfo, CommandError> {
    let reported = |node: &NodeInfo| agent_report(node).and_then(|report| report.time.clone());
    let mut activity = Activity::new();
    loop {
        let now = probed_node(client, &before.name).await?;
        if has_only_probed(&before, &now) {
            before.clone_from(&now);
        }
        let ended = now.health != Some(NodeHealth::Pending) && reported(&now) != reported(&before);
        if ended || Instant::now() >= deadline {
            return Ok(now);
        }
        activity.show_polled(&now, ui);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node, as pending while a service has yet to pass `health` after its update.
async fn probed_node(client: &ConfigClient, name: &str) -> Result<NodeInfo, CommandError> {
    let node = client.node(name).await?;
    let Some(report) = agent_report(&node).filter(|_| node.health.is_some_and(NodeHealth::has_accepted)) else {
        return Ok(node);
    };
    let extent = Extent { whole: true, subcluster: Some(&node.subcluster), ..Extent::default() };
    for (repo, head) in report.repos.clone() {
        let mut rollout = match client.rollout_in(&repo, &RevisionSpec::Number(head.revision), extent).await {
            // An account may lack the permission to read `global`.
            Err(error) if error.api().is_some() && !error.is_temporary() => continue,
            answer => answer?,
        };
        if let Some(pending) = rollout.nodes.remove(name).filter(|node| node.state == NodeHealth::Pending) {
            return Ok(NodeInfo { health: Some(NodeHealth::Pending), reason: pending.reason, ..node });
        }
    }
    // The first answer may be older than the last probe.
    Ok(client.node(name).await?)
}

fn lacks_only_former_services(node: &NodeInfo) -> bool {
    node.degraded && node.services.values().all(|service| service.state != ServiceHealth::Failing)
}

fn agent_report(node: &NodeInfo) -> Option<&NodeReport> {
    node.reports.iter().find(|report| report.program == "agent")
}

/// An agent repeats its last report when a probe changes a service's state, as it does after a repair.
fn has_only_probed(before: &NodeInfo, now: &NodeInfo) -> bool {
    let attempt = |node: &NodeInfo| agent_report(node).map(|report| NodeReport { time: None, ..report.clone() });
    now.health == before.health && now.services != before.services && attempt(now) == attempt(before)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn probe_is_not_the_end_of_an_attempt() {
        let node = |time: &str, detail: &str, state: &str| -> NodeInfo {
            let report = json!({ "program": "agent", "serial": 1, "state": "failed", "detail": detail, "time": time });
            let services = json!({ "web": { "state": state } });
            serde_json::from_value(
                json!({ "name": "a", "subcluster": "default", "reports": [report], "services": services }),
            )
            .unwrap()
        };
        let before = node("10:00", "verify failed", "failing");
        assert!(has_only_probed(&before, &node("10:01", "verify failed", "healthy")));
        assert!(!has_only_probed(&before, &node("10:01", "verify failed", "failing")));
        assert!(!has_only_probed(&before, &node("10:01", "reload failed", "healthy")));
    }
}
