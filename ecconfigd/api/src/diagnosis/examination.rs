//! Examines the whole cluster.
//!
//! Servers report their own state. The server that was asked turns that into findings, because only it sees all of
//! them: which server does not respond, whose clock is wrong, which replica differs.

use std::sync::Arc;

use cluster::api::{Checkup, CheckupEvent, DoctorLine, Level, NodeHealth, ReportState, Target, missing_entries};
use cluster::text::printable;
use cluster::version::Obstacle;
use ecconfigd_replica::applied::{AGENT, Agent, parse_reports};
use ecconfigd_replica::core::Disagreement;
use ecconfigd_replica::entry::{NodeKind, rfc3339};
use ecconfigd_replica::environment::now_ms;
use futures::Stream;
use time::OffsetDateTime;
use tokio::sync::mpsc;

use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::problem::ApiError;

/// Events that wait for the client. When the channel is full, the examination pauses.
const QUEUE: usize = 32;
/// Clocks that differ by more make logs hard to correlate …
const SKEW_WARN_MS: u64 = 2_000;
/// … and certificates not yet valid.
const SKEW_BAD_MS: u64 = 60_000;
/// Certificates are renewed when two thirds of their lifetime have passed, so one that expires so soon was
/// not renewed.
const CERTIFICATE_WARN_MS: u64 = 7 * 24 * 3600 * 1000;

/// A step of an examination.
#[derive(Debug)]
pub struct Event {
    pub line: DoctorLine,
    pub cause: Option<Cause>,
}

/// What a finding is about, where its check and its level leave that open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The free space of a disk cannot be measured.
    SpaceUnknown,
    /// The replicas were compared, and are not equal.
    ReplicasDiffer,
}

/// Begins an examination. With `deep`, every server also reads all of its data.
pub fn examine(app: Arc<App>, caller: &Caller, deep: bool) -> Result<impl Stream<Item = Event> + use<>, ApiError> {
    authorize(caller, Action::ManageNodes)?;
    let (events, mut receiver) = mpsc::channel(QUEUE);
    // The task ends by itself when the stream is dropped, because then it can send nothing.
    tokio::spawn(async move { drop(run(&app, deep, &events).await) });
    Ok(futures::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

/// Sends findings to the client and counts them by level.
struct Findings<'a> {
    lines: &'a mpsc::Sender<Event>,
    bad: u32,
    warned: u32,
}

/// The client has disconnected.
struct Disconnected;

impl Findings<'_> {
    async fn add(
        &mut self,
        node: &str,
        check: &str,
        level: Level,
        words: impl Into<String>,
    ) -> Result<(), Disconnected> {
        self.add_with_cause(node, check, level, None, words).await
    }

    async fn add_with_cause(
        &mut self,
        node: &str,
        check: &str,
        level: Level,
        cause: Option<Cause>,
        words: impl Into<String>,
    ) -> Result<(), Disconnected> {
        self.bad += u32::from(level == Level::Bad);
        self.warned += u32::from(level == Level::Warn);
        let line = DoctorLine::Finding { node: node.to_owned(), check: check.to_owned(), level, message: words.into() };
        self.lines.send(Event { line, cause }).await.map_err(|_| Disconnected)
    }
}

async fn run(app: &App, deep: bool, lines: &mpsc::Sender<Event>) -> Result<(), Disconnected> {
    let mut findings = Findings { lines, bad: 0, warned: 0 };
    let (sender, mut events) = mpsc::channel(QUEUE);
    let core = app.core.clone();
    let examining = tokio::spawn(async move { core.self_check().examine_all(deep, sender).await });
    while let Some((node, event)) = events.recv().await {
        match event {
            CheckupEvent::Checkup(checkup) => check_server(&mut findings, &node, &checkup, now_ms()).await?,
            CheckupEvent::Progress { repo, objects, bytes } => {
                let line = DoctorLine::Progress { node, repo, objects, bytes };
                lines.send(Event { line, cause: None }).await.map_err(|_| Disconnected)?;
            }
            CheckupEvent::Objects { objects, problems, .. } if problems.is_empty() => {
                findings.add(&node, "objects", Level::Ok, format!("{objects} objects match their ids")).await?;
            }
            CheckupEvent::Objects { problems, .. } => {
                for problem in problems {
                    findings.add(&node, "objects", Level::Bad, problem).await?;
                }
            }
            CheckupEvent::Failed { why } => findings.add(&node, "reachable", Level::Bad, why).await?,
        }
    }
    drop(examining.await);
    let own = app.core.node_name().to_string();
    // Needs a digest of all members at one index, which no server's own report can contain.
    match app.core.self_check().compare_replicas(deep).await {
        Ok(()) => findings.add(&own, "replicas", Level::Ok, "all servers that answer have the same state").await?,
        Err(error) => {
            let cause = matches!(error, Disagreement::Differ(_)).then_some(Cause::ReplicasDiffer);
            findings.add_with_cause(&own, "replicas", Level::Bad, cause, error.to_string()).await?;
        }
    }
    check_voters(app, &mut findings).await?;
    check_version(app, &mut findings, &own).await?;
    check_backups(app, &mut findings).await?;
    check_audit(app, &mut findings, &own).await?;
    check_nodes(app, &mut findings).await?;
    let end = DoctorLine::End { bad: findings.bad, warned: findings.warned };
    lines.send(Event { line: end, cause: None }).await.map_err(|_| Disconnected)
}

/// Findings from a server's report about itself, compared with this server's clock.
async fn check_server(
    findings: &mut Findings<'_>,
    node: &str,
    checkup: &Checkup,
    now_ms: u64,
) -> Result<(), Disconnected> {
    match (&checkup.out, &checkup.not_ready) {
        (Some(why), _) | (None, Some(why)) => findings.add(node, "ready", Level::Bad, why).await?,
        (None, None) => findings.add(node, "ready", Level::Ok, "the server is ready").await?,
    }
    match &checkup.leader {
        Some(leader) => findings.add(node, "leader", Level::Ok, format!("it follows the leader {leader}")).await?,
        None => findings.add(node, "leader", Level::Bad, "it knows no leader").await?,
    }
    let skew_ms = checkup.wall_ms.abs_diff(now_ms);
    let level = match skew_ms {
        0..SKEW_WARN_MS => Level::Ok,
        SKEW_WARN_MS..SKEW_BAD_MS => Level::Warn,
        _ => Level::Bad,
    };
    let words = if level == Level::Ok {
        "it agrees with this server's clock".to_owned()
    } else {
        format!("it differs by {} s from this server's clock", skew_ms / 1000)
    };
    findings.add(node, "clock", level, words).await?;
    let mib = |bytes: u64| bytes >> 20;
    match checkup.free_bytes {
        Some(free) if free < checkup.reserve_bytes => {
            findings
                .add(node, "disk", Level::Bad, format!("{} MiB are free: the server is read-only", mib(free)))
                .await?;
        }
        // Writes end at the reserve, so the operator is warned well above it.
        Some(free) if free < checkup.reserve_bytes.saturating_mul(4) => {
            findings.add(node, "disk", Level::Warn, format!("only {} MiB are free", mib(free))).await?;
        }
        Some(free) if free >> 30 < 10 => {
            findings.add(node, "disk", Level::Ok, format!("{} MiB are free", mib(free))).await?;
        }
        Some(free) => findings.add(node, "disk", Level::Ok, format!("{} GiB are free", free >> 30)).await?,
        None => {
            let words = "the free space is unknown";
            findings.add_with_cause(node, "disk", Level::Warn, Some(Cause::SpaceUnknown), words).await?;
        }
    }
    if let Some(why) = &checkup.disputed {
        findings.add_with_cause(node, "replicas", Level::Bad, Some(Cause::ReplicasDiffer), why).await?;
    }
    Ok(())
}

/// Warns of a cluster whose servers all depend on one: only voters can take over from it.
async fn check_voters(app: &App, findings: &mut Findings<'_>) -> Result<(), Disconnected> {
    let members = app.core.group().members;
    let voters: Vec<&str> = members.iter().filter(|member| member.voter).map(|member| member.node.as_str()).collect();
    match voters.as_slice() {
        _ if members.len() < 2 => Ok(()),
        [only] => {
            let message = format!(
                "it is the only voter of {} servers: without it the cluster accepts no changes; `eccfg node promote \
                 NODE` gives others a vote",
                members.len()
            );
            findings.add(only, "voters", Level::Warn, message).await
        }
        several => {
            let message = format!("{} of {} servers vote", several.len(), members.len());
            findings.add(app.core.node_name().as_str(), "voters", Level::Ok, message).await
        }
    }
}

/// The cluster version. Holding it back is an operator's decision; programs that stay behind are forgotten
/// ones.
async fn check_version(app: &App, findings: &mut Findings<'_>, own: &str) -> Result<(), Disconnected> {
    let reached = app.core.version();
    let level = if matches!(reached.obstacle, Some(Obstacle::Programs(_))) { Level::Warn } else { Level::Ok };
    let mut words = format!("the cluster is at version {}", reached.version);
    if let Some(obstacle) = reached.obstacle {
        words.push_str(&format!("; {obstacle}"));
    }
    findings.add(own, "version", level, words).await
}

/// The scheduled backups, if there is a schedule.
async fn check_backups(app: &App, findings: &mut Findings<'_>) -> Result<(), Disconnected> {
    let status = app.backups.status(&app.core);
    let Some(node) = &status.node else { return Ok(()) };
    let newest = match status.complete_time_ms {
        0 => "there is none yet".to_owned(),
        time_ms => format!("the newest is of {}", rfc3339(time_ms)),
    };
    let (level, words) = match status.failure.trim().lines().next() {
        Some(why) => (Level::Bad, format!("the last backup failed: {}; {newest}", printable(why))),
        None if status.is_overdue(app.core.clock_ms()) => (Level::Bad, format!("no backup was made in time; {newest}")),
        None => (Level::Ok, newest),
    };
    findings.add(node.as_str(), "backup", level, words).await
}

/// Parts of the audit log that no server has. A complete log is no finding: `eccfg audit verify` verifies it.
async fn check_audit(app: &App, findings: &mut Findings<'_>, own: &str) -> Result<(), Disconnected> {
    let lost = app.core.audit().lost_entries().await.unwrap_or_default();
    match missing_entries(&lost) {
        Some(words) => findings.add(own, "audit", Level::Bad, words).await,
        None => Ok(()),
    }
}

/// Findings about certificates, and about the targets that programs have reached.
async fn check_nodes(app: &App, findings: &mut Findings<'_>) -> Result<(), Disconnected> {
    let contacts = app.core.agents().contacts().await;
    for record in app.core.nodes().all() {
        let node = record.name.to_string();
        let newest = record.certificates.iter().map(|certificate| certificate.not_after_time_ms).max();
        let left_ms = newest.map(|until| until.saturating_sub(now_ms()));
        match left_ms {
            Some(0) => findings.add(&node, "certificate", Level::Bad, "it has expired").await?,
            Some(left) if left < CERTIFICATE_WARN_MS => {
                let words = format!("it expires in {} hours and was not renewed", left / 3_600_000);
                findings.add(&node, "certificate", Level::Warn, words).await?;
            }
            Some(left) => {
                let words = format!("it is valid for {} days", left / (24 * 3_600_000));
                findings.add(&node, "certificate", Level::Ok, words).await?;
            }
            None => {}
        }
        let reports = parse_reports(&app.core.reports().of_node(&record.name).unwrap_or_default());
        let target = app.core.watches().target(&record.name).ok().map(|target| target.api());
        let agent = Agent::new(&record.name, &reports, &contacts, OffsetDateTime::now_utc());
        if agent.exists() {
            check_agent(findings, &node, &agent, target.as_ref()).await?;
        } else if reports.is_empty() && record.kind == NodeKind::Client {
            findings.add(&node, "target", Level::Warn, "no program of this node has ever reported").await?;
        }
        let target = target.map_or(0, |target| target.serial);
        for report in reports.iter().filter(|report| report.program != AGENT) {
            let (program, serial) = (&report.program, report.serial);
            match report.state {
                ReportState::Failed | ReportState::Refused => {
                    let words = format!("{program} could not apply target {serial}{}", reason(Some(&report.detail)));
                    findings.add(&node, "target", Level::Bad, words).await?;
                }
                _ if serial < target => {
                    let words = format!("{program} is at target {serial} of {target}");
                    findings.add(&node, "target", Level::Warn, words).await?;
                }
                _ => findings.add(&node, "target", Level::Ok, format!("{program} is at its target")).await?,
            }
        }
    }
    Ok(())
}

/// Findings about a node's agent: whether it is there, what it made of the target, and edits by hand.
async fn check_agent(
    findings: &mut Findings<'_>,
    node: &str,
    agent: &Agent,
    target: Option<&Target>,
) -> Result<(), Disconnected> {
    let (health, why) = agent.health(target);
    let why = reason(why.as_deref());
    let heard = agent.heard().map_or_else(|| "for at least 30s".to_owned(), |ago| format!("for {ago}"));
    let (level, words) = match health {
        NodeHealth::Healthy => (Level::Ok, "agent is at its target".to_owned()),
        NodeHealth::Pending => (Level::Warn, format!("agent has not reached its target{why}")),
        NodeHealth::Failed => (Level::Bad, format!("agent could not apply its target{why}")),
        NodeHealth::Silent => (Level::Bad, format!("agent is silent {heard}{why}")),
        NodeHealth::Manual => (Level::Ok, format!("agent is not at its target{why}")),
        NodeHealth::Unknown => (Level::Warn, format!("it is not known how the agent is doing{why}")),
    };
    findings.add(node, "target", level, words).await?;
    let edited = agent.edited();
    if !edited.is_empty() {
        findings.add(node, "edits", Level::Warn, format!("edited by hand: {}", edited.join(", "))).await?;
    }
    Ok(())
}

/// The first line of a reason, to be appended to a sentence.
fn reason(detail: Option<&str>) -> String {
    let first = detail.and_then(|detail| detail.trim().lines().next());
    first.map(|line| format!(": {}", printable(line))).unwrap_or_default()
}
