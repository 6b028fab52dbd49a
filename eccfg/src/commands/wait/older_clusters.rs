//! Completes the verdict of a cluster below version 6, whose nodes do not report about their daemons.
//!
//! The client asks DuraVIP and logd itself, and applies the rules with which they judge themselves from that version on.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_api::daemon_report::{DaemonReport, Uptake};
use cluster_api::daemons::logd::NodeLogs;
use cluster_api::served_addresses::{AddressWatch, Shown};
use cluster_api::version::Feature;
use cluster_api::{ClientError, CommandEvent, CommandRequest, GLOBAL, NodeHealth, Rollout};
use cluster_daemon::client::Incoming;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::client::ConfigClient;
use crate::output::Ui;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A daemon without inotify reads new files every two seconds.
const READING_FOR: Duration = Duration::from_millis(2_500);
/// How long an agent may take to start a daemon.
const STARTING_FOR: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// By node.
type Reports = BTreeMap<String, DaemonReport>;

/// The daemons that a commit reconfigures. It is empty from cluster version 6 on.
#[derive(Debug, Default)]
pub(in crate::commands) struct Daemons {
    /// What the members of DuraVIP have served before the commit. `None` if it leaves them alone.
    members: Option<BTreeMap<String, Shown>>,
    changes_addresses: bool,
    changes_logs: bool,
    /// Why the members could not be asked.
    obstacle: Option<String>,
}

impl Daemons {
    /// Call it before the commit is made. `changes` are its repositories and paths.
    pub(in crate::commands) async fn before(changes: &[(&str, &str)], client: &ConfigClient) -> Self {
        let has_file = |name| changes.iter().any(|(_, path)| path.rsplit('/').next() == Some(name));
        let changes_addresses = has_file("duravip.toml");
        let may_change_members = changes_addresses || has_file("cluster.toml");
        let changes_logs = has_file("logd.toml");
        if !(may_change_members || changes_logs) || client.supports(Feature::Verdicts).await.unwrap_or_default() {
            return Self::default();
        }
        let mut daemons = Self { changes_addresses, changes_logs, ..Self::default() };
        if may_change_members {
            let is_global = changes.iter().any(|(repo, _)| *repo == GLOBAL);
            let subcluster = (!is_global).then(|| changes[0].0.to_owned());
            match ask::<Shown>(client, "duravip show", subcluster, Vec::new()).await {
                Ok(shown) => daemons.members = Some(shown.into_iter().filter(|(_, own)| !own.is_deleted).collect()),
                Err(why) => daemons.obstacle = Some(why),
            }
        }
        daemons
    }

    /// The same for a revision that the members may have already. The damage may be done, so a change of the addresses
    /// excuses nothing.
    pub(in crate::commands) async fn during(changes: &[(&str, &str)], client: &ConfigClient) -> Self {
        let mut daemons = Self::before(changes, client).await;
        if daemons.changes_addresses {
            daemons.members.iter_mut().flat_map(BTreeMap::values_mut).for_each(|shown| *shown = Shown::default());
        }
        daemons
    }

    pub(super) fn could_ask(&self) -> bool {
        self.obstacle.is_none()
    }

    /// Adds what the daemons say to the nodes that are healthy so far.
    pub(in crate::commands) async fn add_to(
        &self,
        rollouts: &mut [Rollout],
        client: &ConfigClient,
        deadline: Instant,
        ui: &mut Ui,
    ) {
        if let Some(why) = &self.obstacle {
            ui.warning(format!("it is not known whether the virtual addresses are served: {why}"));
        }
        if let Some(before) = self.members.as_ref().filter(|before| self.changes_addresses || !before.is_empty()) {
            let mut members = nodes_with("duravip", rollouts, client).await;
            members.extend(before.keys().filter(|member| has_commit(rollouts, member)).cloned());
            add_reports("duravip", &follow_members(before, members, client, deadline).await, rollouts);
        }
        if self.changes_logs {
            match ask_logd(nodes_with("logd", rollouts, client).await, client, deadline).await {
                Ok(reports) => add_reports("logd", &reports, rollouts),
                Err(why) => ui.warning(format!("it is not known whether logd has opened its inputs: {why}")),
            }
        }
    }
}

/// Servers before 0.6 judge only the services that a revision changes, and name another failure beside that.
pub(super) fn count_other_failures(rollout: &mut Rollout) {
    for node in rollout.nodes.values_mut().filter(|node| node.outcome.is_none() && node.failure.is_some()) {
        if node.state == NodeHealth::Healthy {
            node.state = NodeHealth::Failed;
            // The last warning says the same as the reason.
            node.warnings.pop();
        }
    }
}

fn add_reports(daemon: &str, reports: &Reports, rollouts: &mut [Rollout]) {
    for (name, report) in reports {
        let Some(node) = rollouts.iter_mut().find_map(|rollout| rollout.nodes.get_mut(name)) else { continue };
        node.warnings.extend(report.warnings.iter().map(|warning| format!("{daemon}: {warning}")));
        node.state = match report.state {
            Uptake::InForce => continue,
            Uptake::Pending => NodeHealth::Pending,
            Uptake::Failed => NodeHealth::Failed,
        };
        node.reason = Some(format!("{daemon}: {}", report.reason));
    }
}

/// Asks the members until none is pending.
async fn follow_members(
    before: &BTreeMap<String, Shown>,
    members: Vec<String>,
    client: &ConfigClient,
    deadline: Instant,
) -> Reports {
    let watch = |name: String| (AddressWatch::new(before.get(&name).cloned()), name);
    let mut watches: BTreeMap<_, _> = members.into_iter().map(watch).map(|(watch, name)| (name, watch)).collect();
    let mut reports = Reports::new();
    let begun = Instant::now();
    while !watches.is_empty() {
        let names = watches.keys().cloned().collect();
        let answers: BTreeMap<String, Shown> = ask(client, "duravip show", None, names).await.unwrap_or_default();
        for (name, watch) in &mut watches {
            let report = answers.get(name).map(|shown| watch.judge(shown, begun.elapsed()));
            reports.insert(name.clone(), report.unwrap_or_else(|| unanswered(begun)));
        }
        if !is_pending(&reports) || Instant::now() >= deadline {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    reports
}

async fn ask_logd(nodes: Vec<String>, client: &ConfigClient, deadline: Instant) -> Result<Reports, String> {
    if nodes.is_empty() {
        return Ok(Reports::new());
    }
    let begun = Instant::now();
    sleep_until(deadline.min(begun + READING_FOR)).await;
    loop {
        let answers: BTreeMap<String, Vec<NodeLogs>> = ask(client, "logd logs", None, nodes.clone()).await?;
        let report = |node| answers.get(node).and_then(|logs| logs.first()).map(DaemonReport::of_logd);
        let reports =
            nodes.iter().map(|node| (node.clone(), report(node).unwrap_or_else(|| unanswered(begun)))).collect();
        if !is_pending(&reports) || Instant::now() >= deadline {
            return Ok(reports);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn unanswered(begun: Instant) -> DaemonReport {
    if begun.elapsed() < STARTING_FOR {
        return DaemonReport::pending("it has not started");
    }
    DaemonReport::in_force(vec!["it does not answer yet".to_owned()])
}

fn is_pending(reports: &Reports) -> bool {
    reports.values().any(|report| report.state == Uptake::Pending)
}

fn has_commit(rollouts: &[Rollout], node: &str) -> bool {
    rollouts.iter().filter_map(|rollout| rollout.nodes.get(node)).any(|node| node.state == NodeHealth::Healthy)
}

/// Returns the nodes that have the commit, and whose documents ask for this daemon.
async fn nodes_with(daemon: &str, rollouts: &[Rollout], client: &ConfigClient) -> Vec<String> {
    let mut nodes = client.nodes().await.unwrap_or_default();
    nodes.retain(|node| has_commit(rollouts, &node.name) && node.needs.iter().any(|needed| needed == daemon));
    nodes.into_iter().map(|node| node.name).collect()
}

/// Returns the answers that arrive in time by node, or why the account may not ask. A node may not run the daemon, and
/// former servers send no commands.
async fn ask<T: DeserializeOwned>(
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
