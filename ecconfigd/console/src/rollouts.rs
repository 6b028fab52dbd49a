//! Rollouts: how far a revision is, ring by ring.

mod cards;
mod history;
mod orders;

use std::collections::BTreeMap;

use axum::response::Response;
use config_documents::schema::rollout_policy;
use ec_daemon::client::escape;
use ec_wire::units::HumanDuration;
use ec_wire::{
    LogEntry, NodeHealth, NodeInfo, Rollout, RolloutRing, RolloutStage, RolloutState, Stop, SubclusterRollout,
};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::{AGENT, RepoName};
use maud::{Html, html};
use serde::Serialize;

pub(super) use self::cards::page;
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
    /// Whether the user may pause, resume and abort it.
    #[serde(skip)]
    may_change: bool,
    #[serde(skip)]
    may_promote: bool,
}

/// One revision of the history.
pub(super) async fn one(visit: Visit, Path((repo, revision)): Path<(RepoName, u64)>) -> Result<Response, ApiError> {
    let mut shown = progress(&visit, repo.as_str(), revision, None).await?;
    explain_failures(&visit, vec![&mut shown]).await?;
    Ok(visit.show(&shown))
}

async fn explain_failures(visit: &Visit, all: Vec<&mut Progress>) -> Result<(), ApiError> {
    if all.iter().any(|shown| shown.rollout.nodes.values().any(|node| node.state == NodeHealth::Failed)) {
        let nodes: Vec<NodeInfo> = visit.get("/api/v1/nodes").await?;
        all.into_iter().for_each(|shown| explain(&nodes, shown));
    }
    Ok(())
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

/// With a subcluster, a revision of `global` is judged there alone.
async fn progress(visit: &Visit, repo: &str, revision: u64, subcluster: Option<&str>) -> Result<Progress, ApiError> {
    let name = escape(repo);
    let only = subcluster.map(|only| format!("?subcluster={}", escape(only))).unwrap_or_default();
    let rollout: Rollout = visit.get(&format!("/api/v1/repos/{name}/rollouts/{revision}{only}")).await?;
    // Without its difference, which may be large.
    let log: Option<Vec<LogEntry>> =
        visit.get(&format!("/api/v1/repos/{name}/log?limit=1&revision={revision}")).await.ok();
    // The log of a limited account skips the commits that it may not read.
    let commit = log.and_then(|mut log| log.pop()).filter(|commit| commit.revision == Some(revision));
    let name: RepoName = subcluster.unwrap_or(repo).parse().map_err(|error| ApiError::internal(&error))?;
    let policy = rollout_policy::FILE.as_bytes();
    let (may_change, may_promote) =
        (visit.may(Action::WritePath(&name, policy)), visit.may(Action::Control(&name, policy)));
    Ok(Progress { rollout, failures: BTreeMap::new(), commit, may_change, may_promote })
}

impl Page for Progress {
    fn title(&self) -> String {
        format!("Rollout of r{} of {}", self.rollout.revision, self.rollout.repo)
    }

    fn section(&self) -> Section {
        Section::Rollouts
    }

    fn main(&self, visit: &Visit) -> Html {
        let Rollout { repo, revision, subclusters, .. } = &self.rollout;
        html! {
            h1 { (self.title()) }
            div #live data-live data-every="2" {
                section.rollout {
                    h2 { (commit_link(repo, *revision)) " " (self.state()) }
                    p { (self.commit()) }
                    @for stop in subclusters.iter().flat_map(|stage| &stage.stop) {
                        (stop_note(stop))
                        (self.steps(visit, &stop.subcluster, &[("retry", "Retry…")]))
                    }
                    (confirmation(visit, &self.rollout))
                    (self.on_nodes(visit))
                    p { (history_link(visit, repo)) }
                }
            }
        }
    }
}

impl Progress {
    fn commit(&self) -> Html {
        html! {
            @if let Some(commit) = &self.commit {
                (subject(&commit.message)) " " span.quiet { (authorship(commit)) ", " (ago(&commit.time)) }
            }
        }
    }

    fn on_nodes(&self, visit: &Visit) -> Html {
        let Rollout { nodes, subclusters, .. } = &self.rollout;
        html! {
            (self.failures())
            (results(&self.rollout))
            @for subcluster in subclusters { (self.subcluster(visit, subcluster)) }
            @if subclusters.iter().all(|stage| !stage.state.is_underway()) {
                @if nodes.is_empty() { p.empty { "No node with an agent uses this repository." } }
                (self.map(nodes.keys()))
            }
        }
    }

    fn state(&self) -> Html {
        let Rollout { nodes, subclusters, state, confirm_within, .. } = &self.rollout;
        if let Some(stage) = subclusters.iter().find(|stage| stage.state.is_lost()) {
            return stage_badge(stage);
        }
        let states: Vec<_> = nodes.values().map(|node| state_in(&self.rollout, node)).collect();
        if let Some(worst @ (Tone::Bad | Tone::Warn, word)) = states.iter().min() {
            return badge(worst.0, &format!("{} {word}", states.iter().filter(|state| *state == worst).count()));
        }
        match subclusters.iter().map(|stage| stage.state).find(|stage| *stage != RolloutStage::Done) {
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
            @if let Some(queue) = ec_wire::verdict::queue(subcluster) { p { "Note: " (queue) "." } }
            @if subcluster.state != RolloutStage::Waiting && subcluster.running.len() > 1 {
                p {
                    "This rollout brings "
                    @for commit in &subcluster.running {
                        span.item { a href=(repo_address(&commit.repo, &format!("commit/{}", commit.revision))) { (commit) } }
                    }
                }
            }
            ol.rings { @for ring in &subcluster.rings { (self.ring(subcluster, ring)) } }
            (self.steps(visit, &subcluster.subcluster, steps))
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

    fn steps(&self, visit: &Visit, subcluster: &str, steps: &[(&str, &str)]) -> Html {
        let may = |(step, _): &&(&str, &str)| self.may_change && (*step != "promote" || self.may_promote);
        let steps: Vec<(&str, &str)> = steps.iter().filter(may).copied().collect();
        html! { @if !steps.is_empty() { (buttons(visit, &self.rollout, subcluster, &steps)) } }
    }
}

/// The steps that apply to a revision in a subcluster, each with the words of its button.
fn offered_steps(stage: &SubclusterRollout) -> &'static [(&'static str, &'static str)] {
    const ABORT: (&str, &str) = ("abort", "Stop and roll back…");
    match stage.state {
        RolloutStage::Running => &[("pause", "Pause"), ("promote", "Promote now…"), ABORT],
        RolloutStage::Paused => &[("resume", "Resume…"), ABORT],
        _ => &[],
    }
}

fn commit_link(repo: &str, revision: u64) -> Html {
    html! { a href=(repo_address(repo, &format!("commit/{revision}"))) { "r" (revision) " of " (repo) } }
}

fn history_link(visit: &Visit, repo: &str) -> Html {
    let may_read = repo.parse::<RepoName>().is_ok_and(|repo| authorize(&visit.caller, Action::Read(&repo)).is_ok());
    html! { @if may_read { a href={ "/rollouts/" (escape(repo)) } { "History of " (repo) } } }
}

fn stop_note(stop: &Stop) -> Html {
    html! {
        div.problem {
            p { b { (stop.pinned) } ": " (with_code(&stop.reason)) }
            @if !stop.output.is_empty() { pre tabindex="0" { (stop.output) } }
            p { "It holds back " @for commit in &stop.commits { span.item { (commit) } } }
            p { "To end that, " (with_code(&stop.remedy)) "." }
        }
    }
}

pub(super) fn stage_badge(stage: &SubclusterRollout) -> Html {
    let tone = match stage.state {
        RolloutStage::Waiting => Tone::Plain,
        RolloutStage::Running => Tone::Busy,
        RolloutStage::Paused => Tone::Warn,
        RolloutStage::Done => Tone::Good,
        RolloutStage::Failed | RolloutStage::Stopped | RolloutStage::Reverted | RolloutStage::Replaced => Tone::Bad,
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

/// With a subcluster, the steps are for all that rolls out there, and otherwise for the revision alone.
fn buttons(visit: &Visit, rollout: &Rollout, subcluster: &str, steps: &[(&str, &str)]) -> Html {
    html! {
        form.actions method="post" action={ "/rollouts/" (escape(&rollout.repo)) } {
            input type="hidden" name="csrf" value=(visit.csrf());
            input type="hidden" name="revision" value=(rollout.revision);
            input type="hidden" name="subcluster" value=(subcluster);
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
                    p { "The nodes roll r" (rollout.revision) " of " (rollout.repo) " back in " b { (countdown(left)) } " unless it is confirmed." }
                }
                @if visit.session.is_some() && rollout.may_confirm { (buttons(visit, rollout, "", &[("confirm", "Confirm the commit"), ("abort", "Roll it back now…")])) }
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
        Progress { rollout, failures: BTreeMap::new(), commit: None, may_change: false, may_promote: false }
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
