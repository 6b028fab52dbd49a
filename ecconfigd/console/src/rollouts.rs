//! Rollouts: how far the newest revision of each repository is, ring by ring.

mod history;
mod orders;

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use config_documents::schema::rollout_policy;
use ec_daemon::client::escape;
use ec_wire::units::HumanDuration;
use ec_wire::{
    LogEntry, NodeHealth, NodeInfo, RepoInfo, Rollout, RolloutRing, RolloutStage, RolloutState, SubclusterRollout,
};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::{AGENT, RepoName};
use futures::future::join_all;
use maud::{Html, html};
use serde::Serialize;

pub(super) use self::history::page as history;
pub(super) use self::orders::change;
use super::frame::{Page, Section};
use super::parts::{
    Tone, ago, authorship, badge, counted, end_of, repo_address, results, state_in, subject, with_code,
};
use super::visit::Visit;

/// Nodes that are named with the reason of their failure.
const NAMED: usize = 20;
/// Different reasons on the page for each repository, and the characters of each: its end, where errors are.
const REASONS: usize = 5;
const REASON_CHARS: usize = 2_000;
/// With more nodes, only those are in the picture that are not healthy.
const SQUARES: usize = 400;

#[derive(Serialize)]
struct Progress {
    #[serde(flatten)]
    rollout: Rollout,
    /// What the commands of nodes that refuse the revision have printed, or the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    failures: BTreeMap<String, String>,
    #[serde(skip)]
    commit: Option<LogEntry>,
    /// The other revisions of its rollout that wait for a confirmation.
    #[serde(skip)]
    unconfirmed: Vec<Rollout>,
    /// Whether the user may pause, resume and abort it.
    #[serde(skip)]
    may_change: bool,
    #[serde(skip)]
    may_promote: bool,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Rollouts {
    repos: Vec<Progress>,
    /// Why other repositories are not shown.
    #[serde(skip)]
    missing: Vec<String>,
}

pub(super) async fn page(visit: Visit) -> Result<Response, ApiError> {
    let repos: Vec<RepoInfo> = visit.get("/api/v1/repos").await?;
    let committed: Vec<&RepoInfo> = repos.iter().filter(|repo| repo.revision > 0).collect();
    let answers = join_all(committed.iter().map(|repo| progress(&visit, &repo.name, repo.revision))).await;
    let (mut shown, mut missing) = (Vec::new(), Vec::new());
    for (repo, answer) in committed.into_iter().zip(answers) {
        match answer {
            Ok(newest) => {
                // The rollout that it waits for has the rings and the buttons. The JSON has one entry for each repository.
                let ahead = newest.rollout.subclusters.iter().find_map(|stage| stage.behind);
                shown.push(newest);
                if let Some(revision) = ahead.filter(|_| !visit.wants_json()) {
                    shown.push(progress(&visit, &repo.name, revision).await?);
                }
            }
            Err(error) if error.code() == Code::Forbidden => {
                missing.push(format!("The rollout of {} is hidden from your account.", repo.name))
            }
            Err(error) => missing.push(format!("The rollout of {} is unknown: {}", repo.name, error.problem().detail)),
        }
    }
    if repos.is_empty() {
        missing.push("All repositories are hidden from your account.".to_owned());
    }
    show(&visit, shown, missing).await
}

/// One revision of the history.
pub(super) async fn one(visit: Visit, Path((repo, revision)): Path<(RepoName, u64)>) -> Result<Response, ApiError> {
    let shown = progress(&visit, repo.as_str(), revision).await?;
    show(&visit, vec![shown], Vec::new()).await
}

async fn show(visit: &Visit, mut repos: Vec<Progress>, missing: Vec<String>) -> Result<Response, ApiError> {
    repos.sort_by_key(|newest| std::cmp::Reverse(newest.commit.as_ref().map(|commit| commit.time.clone())));
    let has_failed = |newest: &Progress| newest.rollout.nodes.values().any(|node| node.state == NodeHealth::Failed);
    if repos.iter().any(has_failed) {
        let nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes").await?;
        repos.iter_mut().for_each(|newest| explain(&nodes, newest));
    }
    Ok(visit.show(&Rollouts { repos, missing }))
}

/// Finds the text for each node that has failed with a revision: its own output, unless another revision, a conflict or
/// a stopped rollout is the reason.
fn explain(nodes: &[NodeInfo], newest: &mut Progress) {
    let Rollout { repo, revision, nodes: states, .. } = &newest.rollout;
    for node in nodes {
        let Some(at) = states.get(&node.name).filter(|at| at.state == NodeHealth::Failed) else { continue };
        let is_own = at.failure.as_ref().is_some_and(|failure| failure.blocker_of(repo, *revision).is_none());
        let text = if is_own && !node.hidden { reported(node) } else { at.reason.clone().unwrap_or_default() };
        newest.failures.insert(node.name.clone(), text);
    }
}

/// What the failed commands of a node have printed, or the reason.
fn reported(node: &NodeInfo) -> String {
    let steps = node.reports.iter().filter(|report| report.program == AGENT).flat_map(|report| &report.steps);
    let failed = steps.filter(|step| step.is_command() && !step.ok);
    let output = failed.map(|step| step.output.trim()).collect::<Vec<_>>().join("\n");
    if output.is_empty() { node.reason.clone().unwrap_or_else(|| "no reason is known".into()) } else { output }
}

async fn progress(visit: &Visit, repo: &str, revision: u64) -> Result<Progress, ApiError> {
    let name = escape(repo);
    let rollout: Rollout = visit.get(&format!("/api/v1/repos/{name}/rollouts/{revision}")).await?;
    let others: BTreeSet<u64> =
        rollout.subclusters.iter().flat_map(|stage| stage.unconfirmed.iter().copied()).collect();
    let mut unconfirmed = Vec::new();
    for other in others {
        if other != revision {
            unconfirmed.push(visit.get(&format!("/api/v1/repos/{name}/rollouts/{other}")).await?);
        }
    }
    // Without its difference, which may be large.
    let log: Option<Vec<LogEntry>> =
        visit.get(&format!("/api/v1/repos/{name}/log?limit=1&revision={revision}")).await.ok();
    // The log of a limited account skips the commits that it may not read.
    let commit = log.and_then(|mut log| log.pop()).filter(|commit| commit.revision == Some(revision));
    let name: RepoName = repo.parse().map_err(|error| ApiError::internal(&error))?;
    let policy = rollout_policy::FILE.as_bytes();
    let (may_change, may_promote) =
        (visit.may(Action::WritePath(&name, policy)), visit.may(Action::Control(&name, policy)));
    Ok(Progress { rollout, failures: BTreeMap::new(), commit, unconfirmed, may_change, may_promote })
}

impl Page for Rollouts {
    fn title(&self) -> String {
        "Rollouts".into()
    }

    fn section(&self) -> Section {
        Section::Rollouts
    }

    fn main(&self, visit: &Visit) -> Html {
        html! {
            h1 { "Rollouts" }
            div #live data-live data-every="2" {
                @if self.repos.is_empty() && self.missing.is_empty() { p.empty { "Commit a file under Configuration to begin the first rollout." } }
                @for newest in &self.repos { (newest.section(visit)) }
                @for why in &self.missing { p.empty { (why) } }
            }
            p.hint { "With " code { ".rollout.toml" } " in a repository, its nodes get each revision in groups, called rings. A service that fails stays at its last good revision." }
        }
    }
}

impl Progress {
    fn section(&self, visit: &Visit) -> Html {
        let Rollout { repo, revision, nodes, subclusters, .. } = &self.rollout;
        let may_read = repo.parse::<RepoName>().is_ok_and(|repo| authorize(&visit.caller, Action::Read(&repo)).is_ok());
        html! {
            section.rollout {
                h2 { (repo) " " a href=(repo_address(repo, &format!("commit/{revision}"))) { "r" (revision) } " " (self.state()) }
                @if let Some(commit) = &self.commit {
                    p { (subject(&commit.message)) " " span.quiet { (authorship(commit)) ", " (ago(&commit.time)) } }
                }
                @for other in &self.unconfirmed { (confirmation(visit, other)) }
                (confirmation(visit, &self.rollout))
                (self.failures())
                (results(&self.rollout))
                @for subcluster in subclusters { (self.subcluster(visit, subcluster)) }
                @if subclusters.iter().all(|stage| stage.rings.is_empty() && stage.state == RolloutStage::Done) {
                    @if nodes.is_empty() { p.empty { "No node with an agent uses this repository." } }
                    (self.map(nodes.keys()))
                }
                @if may_read { p { a href={ "/rollouts/" (escape(repo)) } { "History of " (repo) } } }
            }
        }
    }

    fn state(&self) -> Html {
        let Rollout { nodes, subclusters, state, confirm_within, .. } = &self.rollout;
        let states: Vec<_> = nodes.values().map(|node| state_in(&self.rollout, node)).collect();
        if let Some(worst @ (Tone::Bad | Tone::Warn, word)) = states.iter().min() {
            return badge(worst.0, &format!("{} {word}", states.iter().filter(|state| *state == worst).count()));
        }
        // `state` is only about the rings that have begun.
        match subclusters.iter().map(|stage| stage.state).find(|stage| *stage != RolloutStage::Done) {
            Some(stage @ (RolloutStage::Stopped | RolloutStage::Reverted | RolloutStage::Replaced)) => {
                badge(Tone::Bad, &stage.to_string())
            }
            Some(stage) => badge(Tone::Busy, &stage.to_string()),
            None if *state == RolloutState::Running => badge(Tone::Busy, "running"),
            None if confirm_within.is_some() => badge(Tone::Busy, "unconfirmed"),
            None => badge(Tone::Good, "done"),
        }
    }

    /// Why nodes failed, each reason with its nodes. Their pages have the whole output.
    fn failures(&self) -> Html {
        let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        self.failures.iter().for_each(|(name, reason)| reasons.entry(reason).or_default().push(name));
        html! {
            @for (reason, nodes) in reasons.iter().take(REASONS) {
                div.problem {
                    @for name in nodes.iter().take(NAMED) { span.item { a href={ "/nodes/" (escape(name)) } { (name) } } }
                    @if nodes.len() > NAMED { " and " (nodes.len() - NAMED) " more" }
                    pre tabindex="0" { (with_code(&end_of(reason, REASON_CHARS))) }
                }
            }
            @if reasons.len() > REASONS {
                p { a href="/nodes?show=failed" { "Nodes that failed for " (counted(reasons.len() - REASONS, "other reason")) } }
            }
        }
    }

    fn subcluster(&self, visit: &Visit, subcluster: &SubclusterRollout) -> Html {
        let steps = offered_steps(subcluster);
        html! {
            p {
                "Subcluster " b { (subcluster.subcluster) } " " (stage_badge(subcluster))
                @if let Some(reason) = &subcluster.reason { " " (with_code(reason)) }
            }
            @if let Some(stop) = &subcluster.stop { p.note { (stop.pinned) ". To end that, " (with_code(&stop.remedy)) "." } }
            @if let Some(queue) = ec_wire::verdict::queue(subcluster) { p { "Note: " (queue) "." } }
            @if subcluster.changes.iter().any(|change| *change != self.rollout.revision) {
                p {
                    "This rollout brings "
                    @for change in &subcluster.changes {
                        span.item { a href=(repo_address(&self.rollout.repo, &format!("commit/{change}"))) { "r" (change) } }
                    }
                }
            }
            ol.rings { @for ring in &subcluster.rings { (self.ring(subcluster, ring)) } }
            (self.steps(visit, steps))
        }
    }

    fn ring(&self, stage: &SubclusterRollout, ring: &RolloutRing) -> Html {
        html! {
            li.reached[ring.reached] {
                b { (ring.name) } " "
                span.quiet { (counted(ring.nodes.len(), "node")) @if !ring.reached { ", not reached" } }
                (self.map(ring.nodes.iter()))
                (hold(stage, ring))
            }
        }
    }

    /// Each node with its state.
    fn map<'a>(&self, names: impl ExactSizeIterator<Item = &'a String>) -> Html {
        let has_space = names.len() <= SQUARES;
        let states: Vec<_> = names.map(|name| (name, self.state_of(name))).collect();
        let shown = |tone: Tone| has_space || !matches!(tone, Tone::Good | Tone::Plain);
        html! {
            ul.map {
                @for (name, (tone, words)) in states.iter().filter(|(_, (tone, _))| shown(*tone)).take(SQUARES) {
                    li { a class=(tone.class()) href={ "/nodes/" (escape(name)) } title={ (name) ": " (words) } { (name) } }
                }
            }
            @if !has_space {
                @let healthy = states.iter().filter(|(_, (tone, _))| *tone == Tone::Good).count();
                p.quiet { (healthy) " of " (states.len()) " nodes are healthy" }
            }
        }
    }

    fn state_of(&self, name: &str) -> (Tone, String) {
        let node = self.rollout.nodes.get(name);
        node.map_or_else(|| (Tone::Plain, "not reached yet".to_owned()), |node| state_in(&self.rollout, node))
    }

    fn steps(&self, visit: &Visit, steps: &[(&str, &str)]) -> Html {
        let may = |(step, _): &&(&str, &str)| self.may_change && (*step != "promote" || self.may_promote);
        let steps: Vec<(&str, &str)> = steps.iter().filter(may).copied().collect();
        html! { @if !steps.is_empty() { (buttons(visit, &self.rollout, &steps)) } }
    }
}

/// The steps that apply to a revision in a subcluster, each with the words of its button.
fn offered_steps(stage: &SubclusterRollout) -> &'static [(&'static str, &'static str)] {
    const ABORT: (&str, &str) = ("abort", "Stop and roll back…");
    match stage.state {
        RolloutStage::Running if !stage.at_once => &[("pause", "Pause"), ("promote", "Promote now…"), ABORT],
        RolloutStage::Paused => &[("resume", "Resume…"), ABORT],
        RolloutStage::Stopped => &[("retry", "Retry…")],
        _ => &[],
    }
}

pub(super) fn stage_badge(stage: &SubclusterRollout) -> Html {
    let tone = match stage.state {
        RolloutStage::Waiting => Tone::Plain,
        RolloutStage::Running => Tone::Busy,
        RolloutStage::Paused => Tone::Warn,
        RolloutStage::Done => Tone::Good,
        RolloutStage::Stopped | RolloutStage::Reverted | RolloutStage::Replaced => Tone::Bad,
    };
    badge(tone, &stage.state.to_string())
}

/// The hold of a ring, and for the current ring what is left of it.
fn hold(stage: &SubclusterRollout, ring: &RolloutRing) -> Html {
    let is_open = matches!(stage.state, RolloutStage::Running | RolloutStage::Paused);
    let is_current = is_open && stage.rings.iter().rfind(|ring| ring.reached) == Some(ring);
    let whole_s = ring.hold.get().as_secs();
    html! {
        @if whole_s > 0 {
            p.reason {
                @if !is_current { "Hold: " (ring.hold) }
                @else if let Some(left) = stage.hold_left {
                    meter min="0" max=(whole_s) value=(whole_s.saturating_sub(left.get().as_secs())) aria-hidden="true" {}
                    " " b { (countdown(left)) } " left of the hold of " (ring.hold)
                }
                @else { "The hold of " (ring.hold) " begins when these nodes are healthy." }
            }
        }
    }
}

fn countdown(left: HumanDuration) -> String {
    match left.get().as_secs() {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        seconds => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
    }
}

fn buttons(visit: &Visit, rollout: &Rollout, steps: &[(&str, &str)]) -> Html {
    html! {
        form.actions method="post" action={ "/rollouts/" (escape(&rollout.repo)) } {
            input type="hidden" name="csrf" value=(visit.csrf());
            input type="hidden" name="revision" value=(rollout.revision);
            @for (step, words) in steps { button name="step" value=(step) { (words) } }
        }
    }
}

/// What is left of the time for a confirmation, if the commit needs one.
pub(super) fn confirmation(visit: &Visit, rollout: &Rollout) -> Html {
    html! {
        @if let Some(left) = rollout.confirm_within {
            div.note {
                @if rollout.confirm_paused {
                    p { "A restore or an upgrade has paused the timer for the confirmation of r" (rollout.revision) "." }
                } @else {
                    p { "The nodes roll r" (rollout.revision) " back in " b { (countdown(left)) } " unless it is confirmed." }
                }
                @if visit.session.is_some() && rollout.may_confirm { (buttons(visit, rollout, &[("confirm", "Confirm the commit"), ("abort", "Roll it back now…")])) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn newest(node: &serde_json::Value, stage: &str) -> Progress {
        let stages = json!([{ "subcluster": "default", "state": stage, "rings": [] }]);
        let rollout = json!({ "repo": "default", "revision": 3, "state": "done", "nodes": { "n1": node }, "subclusters": stages });
        let rollout = serde_json::from_value(rollout).unwrap();
        Progress {
            rollout,
            failures: BTreeMap::new(),
            commit: None,
            unconfirmed: Vec::new(),
            may_change: false,
            may_promote: false,
        }
    }

    #[test]
    fn output_belongs_to_the_blamed_revision() {
        let step = |name: &str, ok: bool| json!({ "service": "web", "step": name, "ok": ok, "output": name });
        let report = json!({
            "program": "agent", "serial": 1, "state": "failed", "steps": [step("check", true), step("reload", false)],
        });
        let nodes = json!([{ "name": "n1", "subcluster": "default", "reports": [report] }]);
        let nodes: Vec<NodeInfo> = serde_json::from_value(nodes).unwrap();
        let blaming =
            |revision: u64| json!({ "cause": "change", "blamed": { "repo": "default", "revision": revision } });
        for (failure, text, word) in
            [(blaming(3), "reload", "1 failed"), (blaming(2), "why", "1 blocked"), (json!(null), "why", "1 failed")]
        {
            let mut newest = newest(&json!({ "state": "failed", "reason": "why", "failure": failure }), "done");
            explain(&nodes, &mut newest);
            assert_eq!(newest.failures["n1"], text);
            assert!(newest.state().into_string().contains(word), "{word}");
        }
    }

    #[test]
    fn failure_of_another_service_blocks_nothing() {
        let failure = json!({ "cause": "change", "blamed": { "repo": "default", "revision": 2 } });
        let newest = newest(&json!({ "state": "healthy", "failure": failure }), "done");
        assert!(newest.state().into_string().contains("done"));
    }

    #[test]
    fn rollout_is_done_only_after_its_last_ring() {
        for stage in ["running", "paused", "waiting", "done"] {
            assert!(newest(&json!({ "state": "healthy" }), stage).state().into_string().contains(stage), "{stage}");
        }
    }
}
