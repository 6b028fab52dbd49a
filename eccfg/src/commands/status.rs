//! `eccfg status`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ec_client::leftovers::is_untracked_leftover;
use ec_wire::Stop;
use ec_wire::error::Chain;
use ec_wire::name_lists::with_commas;
use ec_wire::remedies::remedy_for;
use ec_wire::source::SourceStatus;
use ec_wire::verdict::{self, Lag};
use ec_wire::{
    GLOBAL, Head, MemberState, NodeHealth, NodeInfo, NodeReport, NodeRole, ReportState, ServiceHealth, ServiceState,
};
use repos::RepoPath;
use repos::worktree::{ChangeKind, MountStatus, Status, WorkingCopy, WorktreeError};
use serde::Serialize;

use crate::arguments::{locally_unknown_paths, no_such_path, unknown_paths};
use crate::choices::choices;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::fleet;
use crate::local_agent::{self, AgentStatus};
use crate::output::Style;
use crate::{update, working_copy};

/// Show local edits, conflicts, and how far the working copy is behind
///
/// If a server is reachable, also shows the reports of the node's programs, the output of failed steps, and why a
/// service lacks a revision. Otherwise shows only the local state. For a repository that is deployed from a git host, it shows which commit is deployed,
/// and what differs from it. That needs no working copy.
///
/// Letters: M modified, X executable bit, A added, D deleted, ? untracked, ! missing, C conflict.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg status
  eccfg status --node web1 --output")]
pub struct Args {
    /// Only local edits of these files, or below these directories
    #[arg(value_name = "FILE", conflicts_with = "node")]
    files: Vec<PathBuf>,
    /// Show the reports of this node instead of this machine's; needs no working copy
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Do not contact a server
    #[arg(long, conflicts_with = "node")]
    local: bool,
    /// Show the output of every command, not only of failed ones
    #[arg(long)]
    output: bool,
}

/// The state of the working copy.
#[derive(Serialize)]
struct Local {
    working_copy: String,
    #[serde(flatten)]
    status: Status,
}

/// The result, as `--json` prints it.
#[derive(Default, Serialize)]
struct Report {
    /// Absent when another node is asked about from outside of a working copy.
    #[serde(flatten)]
    local: Option<Local>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    heads: BTreeMap<String, Head>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sources: Vec<SourceStatus>,
    /// The services that are pinned in the subcluster of the working copy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stops: Vec<Stop>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<NodeInfo>,
    /// The state of the server on the node, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<MemberState>,
    /// The status of this machine's agent, where no server answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<AgentStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_error: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let found = if args.node.is_some() { cx.working_copy_if_any() } else { cx.working_copy().map(Some) };
    let wc = match found {
        Err(missing @ CommandError::Worktree(WorktreeError::NotAWorkingCopy(_))) => {
            return without_working_copy(args, missing, cx).await;
        }
        found => found?,
    };
    check_named_files(args, wc.as_ref(), cx).await?;
    let local = match &wc {
        Some(wc) => {
            if args.local || crate::pulled::follow(wc, cx).await.is_err() {
                crate::pulled::note(wc, cx)?;
            }
            let mut status = update::status(wc).await?;
            limit(&mut status, &args.files, wc, cx)?;
            Some(Local { working_copy: wc.root().display().to_string(), status })
        }
        None => None,
    };
    let mut report = Report { local, ..Report::default() };
    if !args.local
        && let Err(error) = add_remote_state(args, wc.as_ref(), &mut report, cx).await
    {
        // The local state stands in for an unreachable server, but must not hide that a server refuses the named node.
        if report.local.is_none() || (args.node.is_some() && !error.is_unreachable()) {
            return Err(error);
        }
        report.server_error = Some(Chain(&error).to_string());
        let node = cx.node(wc.as_ref())?;
        report.agent = local_agent::status_of(&node).await;
    }
    print(args, &report, cx)?;
    Ok(0)
}

/// An unknown path gets only a warning, because a script may ask about a file before it creates that file.
async fn check_named_files(args: &Args, wc: Option<&WorkingCopy>, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let unknown = if args.local {
        locally_unknown_paths(&args.files, wc, cx).await?
    } else {
        unknown_paths(&args.files, wc, cx).await?
    };
    for file in &unknown {
        let name = file.display();
        if super::is_revision(file) {
            return Err(no_such_path(file, format!("`eccfg rollout {name}` shows the state of that revision")));
        }
        cx.ui.warning(format!("there is no file or directory {name}; `eccfg status --node NAME` shows a node"));
    }
    Ok(())
}

/// A team that deploys from a git host needs no working copies. Without any source, the error is `missing`.
async fn without_working_copy(args: &Args, missing: CommandError, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if args.local || !args.files.is_empty() || cx.settings()?.wc.is_some() {
        return Err(missing);
    }
    let Ok(client) = cx.connect(None, Access::Unprompted).await else { return Err(missing) };
    let sources = client.sources().await.unwrap_or_default();
    if sources.is_empty() {
        return Err(missing);
    }
    print(args, &Report { sources, ..Report::default() }, cx)?;
    Ok(0)
}

/// Leaves only the edits that the command is about.
fn limit(status: &mut Status, files: &[PathBuf], wc: &WorkingCopy, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let scope = cx.scope(wc)?;
    let paths = working_copy::relative_paths(wc, &cx.environment, files)?;
    let is_shown = |path: &RepoPath| {
        scope.as_ref().is_none_or(|scope| path.starts_with(scope))
            && (paths.is_empty() || paths.iter().any(|above| path.starts_with(above)))
    };
    for mount in &mut status.mounts {
        mount.changes.retain(|change| is_shown(&change.path));
        mount.conflicts.retain(|conflict| is_shown(&conflict.path));
    }
    Ok(())
}

async fn add_remote_state(
    args: &Args,
    wc: Option<&WorkingCopy>,
    report: &mut Report,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let client = cx.connect(wc, Access::Read).await?;
    for mount in wc.iter().flat_map(|wc| wc.mounts()) {
        report.heads.insert(mount.name.clone(), client.head(&mount.name).await?);
    }
    for repo in report.heads.keys().filter(|repo| *repo != ec_wire::GLOBAL) {
        // An account with limits may not get the list.
        report.stops.extend(client.stops(repo).await.unwrap_or_default());
    }
    let named = args.node.is_some();
    let node = match &args.node {
        Some(node) => node.clone(),
        None => cx.node(wc)?,
    };
    report.node = match client.node_with_lags(&node).await {
        Ok(info) => Some(info),
        // A workstation's working copy belongs to no node.
        Err(error) if error.status() == Some(404) && !named => None,
        Err(error) => return Err(error.into()),
    };
    if report.node.as_ref().is_some_and(|info| matches!(info.role, Some(NodeRole::Voter | NodeRole::Learner))) {
        report.server = client.member_states().await?.into_iter().find(|state| state.node == node);
    }
    let subcluster = report.node.as_ref().map(|info| info.subcluster.as_str());
    let is_shown = |repo: &str| repo == GLOBAL || subcluster == Some(repo) || report.heads.contains_key(repo);
    let mut sources = client.sources().await?;
    sources.retain(|source| is_shown(&source.repo));
    report.sources = sources;
    Ok(())
}

fn print(args: &Args, report: &Report, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if cx.ui.json() {
        return Ok(cx.ui.json_document(report)?);
    }
    if let Some(local) = &report.local {
        print_working_copy(local, &report.heads, cx)?;
    }
    for source in &report.sources {
        super::source::show::print(source, cx)?;
    }
    if let Some(node) = &report.node {
        print_node(args, node, cx)?;
    }
    if let Some(MemberState { node, trouble: Some(why), .. }) = &report.server {
        let label = cx.ui.styled(Style::Red, "not in order");
        cx.ui.line(format!("The server on {node} is {label}: {why}"))?;
    }
    if let Some(agent) = &report.agent {
        print_agent(args, agent, cx)?;
    }
    for stop in &report.stops {
        cx.ui.warning(format!("{}; {}", super::rollout::describe(stop), stop.pinned));
        cx.ui.note(&stop.remedy);
    }
    if let Some(error) = &report.server_error {
        cx.ui.note(format!("only the local state is shown: {error}"));
    }
    Ok(())
}

fn print_working_copy(local: &Local, heads: &BTreeMap<String, Head>, cx: &mut Context<'_>) -> Result<(), CommandError> {
    cx.ui.line(format!("Working copy {}", local.working_copy))?;
    for mount in &local.status.mounts {
        cx.ui.line(format!("{}: {}", mount.name, position(mount, heads.get(&mount.name))))?;
    }
    for mount in &local.status.mounts {
        print_local(mount, cx)?;
    }
    let changes = local.status.mounts.iter().flat_map(|mount| &mount.changes);
    let leftovers: Vec<RepoPath> =
        changes.filter(|change| is_untracked_leftover(change)).map(|change| change.path.clone()).collect();
    super::commit::name_leftovers(&leftovers, Path::new(&local.working_copy), cx);
    for saved in &local.status.saved {
        let location = saved.file.as_ref().map(|file| format!(", kept in {}", file.display())).unwrap_or_default();
        cx.ui.line(format!("Saved edit: {} ({}{location})", saved.path, saved.reason))?;
    }
    if !local.status.saved.is_empty() {
        cx.ui.note("`eccfg resolve --put-aside FILE…` drops saved edits that are not needed any more");
    }
    Ok(())
}

/// The revision of a mount, and how far it is behind `head`.
fn position(mount: &MountStatus, head: Option<&Head>) -> String {
    let Some(base) = &mount.base else { return "not checked out yet".into() };
    let here = format!("revision {} ({})", base.revision, &base.commit.to_string()[..10]);
    match head {
        None => here,
        Some(head) if head.revision == base.revision && head.commit != base.commit.to_string() => {
            format!("{here}, but the server's revision {} is another commit ({:.10})", head.revision, head.commit)
        }
        Some(head) if head.revision == base.revision => format!("{here}, up to date"),
        Some(head) if head.revision > base.revision => {
            let behind = head.revision - base.revision;
            let plural = if behind == 1 { "" } else { "s" };
            format!("{here}, {behind} revision{plural} behind {}", head.revision)
        }
        Some(head) => format!("{here}, the server is only at {}", head.revision),
    }
}

fn print_local(mount: &MountStatus, cx: &mut Context<'_>) -> Result<(), CommandError> {
    for conflict in &mount.conflicts {
        let letter = cx.ui.styled(Style::Red, "C");
        cx.ui.line(format!("{letter}  {} ({})", conflict.path, conflict.what))?;
    }
    let in_conflict = |path| mount.conflicts.iter().any(|conflict| &conflict.path == path);
    for change in mount.changes.iter().filter(|change| !in_conflict(&change.path) && !is_untracked_leftover(change)) {
        let (letter, style) = letter(change.kind);
        let letter = cx.ui.styled(style, letter);
        cx.ui.line(format!("{letter}  {}", change.path))?;
    }
    if !mount.local_commits.is_empty() {
        let count = mount.local_commits.len();
        let commits = if count == 1 { "commit" } else { "commits" };
        cx.ui.line(format!("{} has {count} local {commits} that upstream does not have", mount.name))?;
    }
    Ok(())
}

fn letter(kind: ChangeKind) -> (&'static str, Style) {
    match kind {
        ChangeKind::Modified => ("M", Style::Cyan),
        ChangeKind::Mode => ("X", Style::Cyan),
        ChangeKind::Added => ("A", Style::Green),
        ChangeKind::Deleted => ("D", Style::Red),
        ChangeKind::Untracked => ("?", Style::Yellow),
        ChangeKind::Missing => ("!", Style::Red),
    }
}

fn print_node(args: &Args, node: &NodeInfo, cx: &mut Context<'_>) -> Result<(), CommandError> {
    // What the reports below cannot say.
    let absent = node.health.filter(|health| matches!(health, NodeHealth::Silent | NodeHealth::Unknown));
    if node.hidden {
        return Ok(cx.ui.line(format!("Node {}: its reports are hidden from this account", node.name))?);
    }
    if node.reports.is_empty() {
        return Ok(cx.ui.line(format!("Node {}: nothing was reported", node.name))?);
    }
    let target = node.target.as_ref().map(|target| target.serial);
    let serial = target.map(|serial| format!(", target {serial}")).unwrap_or_default();
    let degraded = if node.degraded { ", degraded" } else { "" };
    cx.ui.line(format!("Node {}{serial}{degraded}:", node.name))?;
    if let Some(health) = absent {
        let reason = node.reason.as_deref().filter(|_| health == NodeHealth::Unknown);
        let text = verdict::with_reason(health, None, reason, node.heard);
        let text = cx.ui.styled(Style::Red, &text);
        cx.ui.line(format!("  its agent is {text}"))?;
    }
    if node.health.is_some_and(|health| verdict::needs_decision(health, node.failure.as_ref())) {
        cx.ui.line(format!("  it {}", verdict::WAITS_FOR_DECISION))?;
    }
    if node.health == Some(NodeHealth::Manual) {
        cx.ui.line("  it is updated by hand")?;
    }
    if !node.edited.is_empty() {
        cx.ui.line(format!("  edited by hand: {}", node.edited.join(", ")))?;
    }
    for report in &node.reports {
        print_report(args, report, target, cx)?;
    }
    print_services(&node.services, verdict::is_loading(&node.reports), cx)?;
    let mut remedies = print_lags(node, cx)?;
    if let Some(failure) = &node.failure {
        if let Some(runs) = fleet::runs(node) {
            let blamed =
                failure.blamed.as_ref().map(|blamed| format!(", and has failed since {blamed}")).unwrap_or_default();
            cx.ui.line(format!("  it runs {runs}{blamed}"))?;
        }
        remedies.insert(remedy_for(failure, &node.name, node.reason.as_deref()));
    }
    remedies.iter().flat_map(|remedy| choices(remedy)).for_each(|choice| cx.ui.note(choice));
    Ok(())
}

/// Prints which revision each service lacks, and why. Returns the next steps.
fn print_lags(node: &NodeInfo, cx: &mut Context<'_>) -> Result<BTreeSet<String>, CommandError> {
    let mut services_of: BTreeMap<(&str, u64, &str), Vec<&String>> = BTreeMap::new();
    let mut remedies = BTreeSet::new();
    for (service, revisions) in &node.service_revisions {
        let Some(Lag { repo, revision, reason, remedy }) = &revisions.lacks else { continue };
        services_of.entry((repo, *revision, reason)).or_default().push(service);
        remedies.insert(remedy.clone());
    }
    for ((repo, revision, reason), services) in services_of {
        let verb = if services.len() == 1 { "lacks" } else { "lack" };
        let line = format!("{} {verb} r{revision} of {repo}: {reason}", with_commas(&services));
        cx.ui.line(format!("  {}", fleet::one_line(&line)))?;
    }
    Ok(remedies)
}

fn print_services(
    services: &BTreeMap<String, ServiceState>,
    is_loading: bool,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    for (name, service) in services {
        let line = if is_loading && service.state == ServiceHealth::Healthy {
            format!("service {name} passed its last probe; the update is not verified yet")
        } else {
            format!("service {name} is {service}")
        };
        let line = fleet::one_line(&line);
        let line = if service.needs_attention() { cx.ui.styled(Style::Red, &line) } else { line };
        cx.ui.line(format!("  {line}"))?;
    }
    Ok(())
}

/// Prints the agent's last report, which may not have reached a server.
fn print_agent(args: &Args, agent: &AgentStatus, cx: &mut Context<'_>) -> Result<(), CommandError> {
    cx.ui.line(format!("The agent of {}:", agent.node))?;
    if let Some(report) = &agent.report {
        print_report(args, report, agent.target.as_ref().map(|target| target.serial), cx)?;
    }
    print_services(&agent.health, verdict::is_loading(&agent.report), cx)?;
    if let Some(error) = &agent.last_error {
        cx.ui.line(format!("  {error}"))?;
    }
    Ok(())
}

fn print_report(
    args: &Args,
    report: &NodeReport,
    target: Option<u64>,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let (word, style) = state(report.state);
    let stale = if target.is_some_and(|target| target > report.serial) { ", an older target" } else { "" };
    let detail = report.detail.trim();
    let reason = detail.lines().next().map(|line| format!(": {line}")).unwrap_or_default();
    let word = cx.ui.styled(style, word);
    cx.ui.line(format!("  {} {word} {}{stale}{reason}", report.program, report.serial))?;
    for line in detail.lines().skip(1) {
        cx.ui.line(format!("    {line}"))?;
    }
    for step in report.steps.iter().filter(|step| step.is_command()) {
        if step.is_skipped() {
            cx.ui.line(format!("    {} {}: skipped: {}", step.service, step.step, fleet::one_line(&step.output)))?;
            continue;
        }
        let outcome = match (step.ok, step.exit) {
            (true, _) => "ok".to_owned(),
            (false, Some(exit)) => format!("failed with status {exit}"),
            (false, None) => "failed".to_owned(),
        };
        cx.ui.line(format!("    {} {}: {outcome} ({} ms)", step.service, step.step, step.duration_ms))?;
        if args.output || !step.ok {
            for line in step.output.trim_end().lines() {
                cx.ui.line(format!("      | {line}"))?;
            }
        }
    }
    Ok(())
}

fn state(state: ReportState) -> (&'static str, Style) {
    match state {
        ReportState::Fetched => ("fetched", Style::Yellow),
        ReportState::Checked => ("checked", Style::Yellow),
        ReportState::Applied => ("applied", Style::Green),
        ReportState::Healthy => ("healthy", Style::Green),
        ReportState::Refused => ("refused", Style::Red),
        ReportState::Failed => ("failed", Style::Red),
    }
}
