//! The servers' verdict on a revision, in lines. `eccfg`, `git push -o wait` and the console all print these.
//!
//! Non-goal: judging. The servers have decided the outcome of each node, and this module only counts and groups.

use std::collections::BTreeMap;

use crate::name_lists::with_commas;
use crate::text::printable;
use crate::units::HumanDuration;
pub use crate::wire::verdicts::{Lag, NodeOutcome, RunningCommit, ServiceVerdict};
use crate::{
    FailureCause, NodeFailure, NodeHealth, NodeReport, ReportState, Rollout, RolloutNode, RolloutStage, RolloutState,
    SubclusterRollout,
};

/// In the place of `failed`, for a node that [needs a decision](needs_decision).
pub const WAITS_FOR_DECISION: &str = "waits for a decision";
/// The code with which the servers answer for a node that is unreachable.
pub const SILENT_CODE: &str = "silent";
/// The most lines of nodes, so that the result for hundreds fits on a screen.
const MAX_LINES: usize = 10;
const OTHER_RESULTS: &str = "other results, which `eccfg rollout --json` lists";

/// The nodes of a rollout, by what they mean for a client that waits.
#[derive(Debug, Default)]
pub struct Tally<'a> {
    pub healthy: Vec<(&'a String, &'a RolloutNode)>,
    /// Those that fail the wait.
    pub unhealthy: Vec<(&'a String, &'a RolloutNode)>,
    pub by_hand: Vec<(&'a String, &'a RolloutNode)>,
    /// Unreachable nodes that the revision gives nothing.
    pub unconcerned: Vec<&'a String>,
}

impl<'a> Tally<'a> {
    pub fn of(rollout: &'a Rollout) -> Self {
        let mut tally = Self::of_deployment(rollout);
        let is_unconcerned = |(_, node): &mut (_, &RolloutNode)| node.state == NodeHealth::Silent && is_unchanged(node);
        tally.unconcerned = tally.unhealthy.extract_if(.., is_unconcerned).map(|(name, _)| name).collect();
        tally
    }

    /// A deployment answers for every node, so none is unconcerned.
    pub fn of_deployment(rollout: &'a Rollout) -> Self {
        let mut tally = Self::default();
        for (name, node) in &rollout.nodes {
            match node.state {
                NodeHealth::Degraded if node.outcome == Some(NodeOutcome::WasDown) => {
                    tally.unhealthy.push((name, node))
                }
                NodeHealth::Healthy | NodeHealth::Degraded => tally.healthy.push((name, node)),
                NodeHealth::Manual => tally.by_hand.push((name, node)),
                _ => tally.unhealthy.push((name, node)),
            }
        }
        tally
    }

    /// The number of nodes that count.
    pub fn count(&self) -> usize {
        self.healthy.len() + self.unhealthy.len()
    }

    /// Such as `is healthy on 3 nodes`. A node that overrides the change does not run it, and is not among those.
    pub fn predicate(&self, rollout: &Rollout) -> String {
        let nodes = |count| if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
        let running = self.healthy.iter().filter(|(_, node)| node.outcome != Some(NodeOutcome::Overridden)).count();
        match (self.unhealthy.len(), running) {
            (0, 0) => format!("is overridden on {}", nodes(self.count())),
            (0, _) => format!("is healthy on {}{}", nodes(running), rollout.degraded_suffix()),
            (unhealthy, _) => format!("is not healthy on {unhealthy} of {}", nodes(self.count())),
        }
    }

    /// Names the unconcerned nodes, if there are any.
    pub fn note(&self) -> Option<String> {
        let verb = if self.unconcerned.len() == 1 { "is" } else { "are" };
        let names = with_commas(&self.unconcerned);
        (!names.is_empty()).then(|| format!("{names} {verb} unreachable, but the revision changes no service there"))
    }
}

/// Returns the state of a revision, from its nodes and its subclusters.
pub fn state_of(rollout: &Rollout) -> RolloutState {
    let stages = &rollout.subclusters;
    if are_nodes_busy(rollout) || stages.iter().any(|stage| stage.state.is_underway() && !stage.halted) {
        return RolloutState::Running;
    }
    let unhealthy = Tally::of(rollout).unhealthy;
    let are_dispensable = unhealthy.iter().all(|(_, node)| node.absent) && rollout.unproven.is_empty();
    if stages.iter().any(|stage| stage.state.is_lost()) || !(unhealthy.is_empty() || are_dispensable) {
        return RolloutState::Failed;
    }
    if stages.iter().any(|stage| stage.halted) {
        return RolloutState::Paused;
    }
    if rollout.confirm_within.is_some() || stages.iter().any(|stage| stage.unconfirmed_base.is_some()) {
        return RolloutState::Unconfirmed;
    }
    RolloutState::Done
}

/// Whether a command that has waited for a revision has succeeded. It may have asked for a confirmation itself.
pub fn is_live(rollout: &Rollout, wants_confirmation: bool) -> bool {
    let has_base = rollout.subclusters.iter().any(|stage| stage.unconfirmed_base.is_some());
    rollout.state == RolloutState::Done
        || (rollout.state == RolloutState::Unconfirmed && wants_confirmation && !has_base)
}

/// Says what a person has to do about a revision that is paused or unconfirmed.
pub fn duty(rollout: &Rollout) -> Option<String> {
    let Rollout { repo, revision, .. } = rollout;
    if let (RolloutState::Paused, Some(subcluster)) = (rollout.state, rollout.paused.first()) {
        return Some(format!(
            "`eccfg rollout resume --repo {subcluster}` continues the rollout, and `eccfg rollout abort --repo \
             {subcluster}` rolls it back"
        ));
    }
    if rollout.state != RolloutState::Unconfirmed {
        return None;
    }
    Some(match rollout.subclusters.iter().find_map(|stage| stage.unconfirmed_base.as_ref()) {
        Some(base) => format!("`eccfg confirm REV` keeps {base}"),
        None => format!("`eccfg confirm {revision} --repo {repo}` keeps it"),
    })
}

/// Whether the nodes of the rings that have begun have a result. Further rings may follow.
pub fn has_ring_ended(rollout: &Rollout) -> bool {
    let is_open = |stage: &SubclusterRollout| match stage.state {
        RolloutStage::Waiting => !stage.halted,
        RolloutStage::Running => !stage.halted && stage.hold_left.is_none() && is_undecided(rollout, stage),
        _ => false,
    };
    !are_nodes_busy(rollout) && !rollout.subclusters.iter().any(is_open)
}

/// A node of a later ring may lack a revision that has stopped for as long as the rest of its rollout takes.
fn are_nodes_busy(rollout: &Rollout) -> bool {
    let stages = &rollout.subclusters;
    if stages.iter().flat_map(|stage| &stage.stop).any(|stop| stop.returning) {
        return true;
    }
    let is_lost = !stages.is_empty() && stages.iter().all(|stage| stage.state.is_lost());
    !is_lost && rollout.nodes.values().any(|node| node.state.is_pending())
}

/// Whether the leader is about to pin a failure, or to begin the next ring because no node of the first ones has tried anything.
fn is_undecided(rollout: &Rollout, stage: &SubclusterRollout) -> bool {
    let reached = stage.rings.iter().filter(|ring| ring.reached).flat_map(|ring| &ring.nodes);
    let nodes: Vec<&RolloutNode> = reached.filter_map(|name| rollout.nodes.get(name)).collect();
    let has_more = stage.rings.iter().any(|ring| !ring.reached);
    nodes.iter().any(|node| node.outcome == Some(NodeOutcome::Failed))
        || (has_more && nodes.iter().all(|node| node.state == NodeHealth::Manual))
}

/// Names the nodes that a stop has spared, for a table of results.
pub fn with_untouched(rollout: &Rollout, failed: &[(&String, &RolloutNode)]) -> Vec<String> {
    let mut groups = grouped(failed);
    let stops = rollout.subclusters.iter().flat_map(|stage| &stage.stop);
    let untouched: Vec<&String> = stops.flat_map(|stop| &stop.untouched).collect();
    if !untouched.is_empty() {
        groups.push((untouched, "untouched".to_owned()));
    }
    table(groups, OTHER_RESULTS)
}

/// Returns all that is known about a revision, for a client that prints it at once.
pub fn lines(rollout: &Rollout) -> Vec<String> {
    let Rollout { repo, revision, .. } = rollout;
    let tally = Tally::of(rollout);
    let mut lines = node_lines(&[tally.unhealthy.as_slice(), &tally.healthy, &tally.by_hand].concat());
    lines.extend(warnings(rollout).into_iter().chain(tally.note()).chain(rollout.unused_note()));
    lines.push(match tally.count() {
        0 if rollout.subclusters.iter().all(|stage| !stage.state.is_underway()) => {
            format!("no node has got r{revision} of {repo}")
        }
        0 => format!("r{revision} of {repo} waits"),
        _ => format!("r{revision} of {repo} {}", tally.predicate(rollout)),
    });
    for stage in &rollout.subclusters {
        let SubclusterRollout { subcluster, state, .. } = stage;
        lines.extend(stage.reason.as_ref().map(|reason| format!("in {subcluster} it is {state}: {reason}")));
        lines.extend(stage.stop.as_ref().map(|stop| format!("{}; {}", stop.pinned, stop.remedy)));
        lines.extend(to_come(stage).filter(|_| tally.unhealthy.is_empty()));
    }
    lines.extend(queue_notes(repo, *revision, &rollout.subclusters));
    lines
}

/// Returns a line for each result, with the nodes that have it.
pub fn node_lines(nodes: &[(&String, &RolloutNode)]) -> Vec<String> {
    table(grouped(nodes), OTHER_RESULTS)
}

/// The same before a commit, from what each node would do and the files that would override the change there.
pub fn forecast<'a>(nodes: impl IntoIterator<Item = (&'a String, Vec<String>, Vec<String>)>) -> Vec<String> {
    let mut groups: Vec<(Vec<&String>, String)> = Vec::new();
    for (name, actions, overridden_by) in nodes {
        let result = details(&actions, &overridden_by);
        match groups.iter_mut().find(|(_, known)| *known == result) {
            Some((names, _)) => names.push(name),
            None if result.is_empty() => {}
            None => groups.push((vec![name], result)),
        }
    }
    table(groups, "other results, which `--node NAME` shows")
}

fn table(mut groups: Vec<(Vec<&String>, String)>, rest: &str) -> Vec<String> {
    let others = groups.split_off(groups.len().min(MAX_LINES));
    let mut rows: Vec<_> = groups.into_iter().map(|(names, result)| (with_commas(&names), result)).collect();
    let others: Vec<&String> = others.into_iter().flat_map(|(names, _)| names).collect();
    if !others.is_empty() {
        rows.push((with_commas(&others), rest.to_owned()));
    }
    let width = rows.iter().map(|(names, _)| names.chars().count()).max().unwrap_or_default();
    rows.into_iter().map(|(names, result)| format!("{names:width$}  {result}")).collect()
}

/// Returns each result with the nodes that have it, in the order of their first nodes.
pub fn grouped<'a>(nodes: &[(&'a String, &RolloutNode)]) -> Vec<(Vec<&'a String>, String)> {
    let mut groups: Vec<(Vec<&String>, String)> = Vec::new();
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    for (name, node) in nodes {
        let position = *positions.entry(group_key(node)).or_insert(groups.len());
        match groups.get_mut(position) {
            Some((names, _)) => names.push(name),
            None => groups.push((vec![name], result(node))),
        }
    }
    groups
}

/// The output of a command may have times and process ids, so it is not compared if a revision is to blame.
fn group_key(node: &RolloutNode) -> String {
    match &node.failure {
        Some(failure) if failure.blamed.is_some() && node.state == NodeHealth::Failed => format!("{failure:?}"),
        _ => result(node),
    }
}

/// Such as `healthy: reloaded nginx`, or `failed: check of nginx failed`.
pub fn result(node: &RolloutNode) -> String {
    if !node.state.has_accepted() {
        return with_reason(node.state, node.failure.as_ref(), node.reason.as_deref(), node.heard);
    }
    let word = if is_unchanged(node) && !node.degraded { "unchanged".to_owned() } else { node.state.to_string() };
    let details = details(&node.actions, &node.overridden_by);
    if details.is_empty() { word } else { format!("{word}: {details}") }
}

/// Says what a node does, and which of its files override a change.
pub fn details(actions: &[String], overridden_by: &[String]) -> String {
    let overrides = overridden_by.iter().map(|path| format!("{} overrides the change", printable(path)));
    actions.iter().cloned().chain(overrides).collect::<Vec<_>>().join(", ")
}

/// The state of a node with the first line of its reason, such as `silent, last seen 5m ago`.
pub fn with_reason(
    state: NodeHealth,
    failure: Option<&NodeFailure>,
    reason: Option<&str>,
    heard: Option<HumanDuration>,
) -> String {
    let word = match (state, heard) {
        (NodeHealth::Silent, Some(ago)) => format!("{state}, last seen {ago} ago"),
        (NodeHealth::Silent, None) => format!("{state}, not seen since the servers started"),
        _ if needs_decision(state, failure) => WAITS_FOR_DECISION.to_owned(),
        _ => state.to_string(),
    };
    match reason {
        Some(reason) => format!("{word}: {}", printable(reason.trim().lines().next().unwrap_or_default())),
        None => word,
    }
}

/// Whether nothing is broken on a node, and it goes on once a person has adopted, discarded or accepted files.
pub fn needs_decision(state: NodeHealth, failure: Option<&NodeFailure>) -> bool {
    let is_decision = |failure: &NodeFailure| matches!(failure.cause, FailureCause::Edits | FailureCause::Unreviewed);
    state == NodeHealth::Failed && failure.is_some_and(is_decision)
}

/// Returns each warning once, after the nodes that have it.
pub fn warnings(rollout: &Rollout) -> Vec<String> {
    let mut warnings = warnings_of(&Vec::from_iter(&rollout.nodes));
    if let Some(base) = rollout.subclusters.iter().find_map(|stage| stage.unconfirmed_base.as_ref()) {
        warnings.push(format!("{base} is not confirmed yet; if it is rolled back, so is r{}", rollout.revision));
    }
    warnings
}

/// The same for some of the nodes.
pub fn warnings_of(nodes: &[(&String, &RolloutNode)]) -> Vec<String> {
    let mut groups: Vec<(&String, Vec<&String>)> = Vec::new();
    for &(name, node) in nodes {
        for warning in &node.warnings {
            match groups.iter_mut().find(|(known, _)| *known == warning) {
                Some((_, names)) => names.push(name),
                None => groups.push((warning, vec![name])),
            }
        }
    }
    let more = groups.split_off(groups.len().min(2 * MAX_LINES)).len();
    let mut lines: Vec<_> =
        groups.iter().map(|(warning, names)| format!("{}: {warning}", with_commas(names))).collect();
    lines.extend((more > 0).then(|| format!("and {more} more warnings, which `eccfg rollout --json` lists")));
    lines
}

/// Names the rings that have not begun, if there are any.
pub fn to_come(stage: &SubclusterRollout) -> Option<String> {
    let mut rings = Vec::new();
    for ring in stage.rings.iter().filter(|ring| !ring.reached) {
        let plural = if ring.nodes.len() == 1 { "" } else { "s" };
        rings.push(format!("{} ({} node{plural})", ring.name, ring.nodes.len()));
    }
    (!rings.is_empty()).then(|| format!("still to come in {}: {}", stage.subcluster, rings.join(", ")))
}

/// Says whose commits a queued revision waits for, and for how long. `None` if it waits for none.
pub fn queue(stage: &SubclusterRollout) -> Option<String> {
    let ahead: Vec<String> = stage.running.iter().map(ToString::to_string).collect();
    let hold = stage.ahead_hold_left.map(|left| format!(", whose hold lasts another {left}")).unwrap_or_default();
    let is_queued = stage.state == RolloutStage::Waiting && !(ahead.is_empty() && hold.is_empty());
    let ahead =
        if ahead.is_empty() { "a commit that is hidden from this account".to_owned() } else { with_commas(&ahead) };
    is_queued.then(|| format!("it is queued behind {ahead}{hold}"))
}

/// The same with both ways out, for the author of a revision that has to wait for a hold.
pub fn queue_notes(repo: &str, revision: u64, stages: &[SubclusterRollout]) -> Vec<String> {
    let mut notes = Vec::new();
    for stage in stages.iter().filter(|stage| stage.ahead_hold_left.is_some_and(|left| !left.get().is_zero())) {
        let at = if stage.subcluster == repo { String::new() } else { format!(" in {}", stage.subcluster) };
        notes.extend(queue(stage).map(|queue| format!("r{revision} of {repo} waits{at}: {queue}")));
        notes.push(ways_out(&stage.subcluster));
    }
    notes
}

/// Names both ways out of the queue of a subcluster.
pub fn ways_out(subcluster: &str) -> String {
    format!(
        "if it cannot wait, end the hold with `eccfg rollout promote --repo {subcluster}`, or stop what is ahead with \
         `eccfg rollout abort --repo {subcluster}`"
    )
}

/// Whether the services of a node are loading an update. The agent does not probe them then, so their states may be outdated.
pub fn is_loading<'a>(reports: impl IntoIterator<Item = &'a NodeReport>) -> bool {
    reports.into_iter().any(|report| report.program == "agent" && report.state == ReportState::Applied)
}

/// Whether a revision changes no service and no daemon on a node.
pub fn is_unchanged(node: &RolloutNode) -> bool {
    matches!(node.outcome, Some(NodeOutcome::Untouched | NodeOutcome::Overridden))
}

/// Says why a trial run has failed. `failed` includes the `silent` nodes, which have refused nothing.
pub fn trial_failure(asked: usize, failed: &[String], silent: &[String]) -> String {
    let refusing: Vec<&String> = failed.iter().filter(|node| !silent.contains(node)).collect();
    let mut clauses = Vec::new();
    if !refusing.is_empty() {
        clauses.push(format!(
            "{} of {asked} nodes do not accept the edits: {}",
            refusing.len(),
            with_commas(&refusing)
        ));
    }
    if !silent.is_empty() {
        clauses.push(format!("the edits were not checked on {}, which did not answer", with_commas(silent)));
    }
    clauses.join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn lines_of(nodes: &Value) -> Vec<String> {
        let rollout = json!({ "repo": "default", "revision": 5, "state": "done", "nodes": nodes });
        lines(&serde_json::from_value(rollout).expect("a rollout"))
    }

    #[test]
    fn only_a_live_revision_is_done() {
        let healthy = json!({ "state": "healthy", "outcome": "proven" });
        let passed = json!({ "state": "done" });
        for (node, mut stage, expected) in [
            (healthy.clone(), passed.clone(), RolloutState::Done),
            (healthy.clone(), json!({ "state": "running" }), RolloutState::Running),
            (healthy.clone(), json!({ "state": "waiting", "halted": true }), RolloutState::Paused),
            (healthy.clone(), json!({ "state": "stopped" }), RolloutState::Failed),
            (healthy, json!({ "state": "done", "unconfirmed_base": "r4" }), RolloutState::Unconfirmed),
            (json!({ "state": "pending" }), passed.clone(), RolloutState::Running),
            (json!({ "state": "pending" }), json!({ "state": "stopped" }), RolloutState::Failed),
            (json!({ "state": "failed" }), passed.clone(), RolloutState::Failed),
            (json!({ "state": "silent" }), passed.clone(), RolloutState::Failed),
            (json!({ "state": "silent", "absent": true }), passed.clone(), RolloutState::Done),
            (json!({ "state": "manual" }), passed.clone(), RolloutState::Done),
            (json!({ "state": "degraded", "outcome": NodeOutcome::WasDown }), passed.clone(), RolloutState::Failed),
            (json!({ "state": "degraded", "outcome": "proven" }), passed, RolloutState::Done),
        ] {
            stage["subcluster"] = json!("default");
            stage["rings"] = json!([]);
            let rollout = json!({ "repo": "default", "revision": 5, "state": "running", "nodes": { "a": node }, "subclusters": [stage] });
            assert_eq!(state_of(&serde_json::from_value(rollout.clone()).expect("a rollout")), expected, "{rollout}");
        }
    }

    #[test]
    fn same_failure_is_shown_once() {
        let failed = |reason: &str| json!({ "state": "failed", "reason": reason });
        let nodes = json!({ "a": failed("typo"), "b": failed("full disk"), "c": failed("typo") });
        assert_eq!(lines_of(&nodes)[..2], ["a, c  failed: typo", "b     failed: full disk"]);

        let failure = json!({ "cause": "change", "service": "web", "blamed": { "repo": "default", "revision": 5 } });
        let failed = |reason: &str| json!({ "state": "failed", "reason": reason, "failure": failure });
        assert_eq!(lines_of(&json!({ "a": failed("pid 7"), "b": failed("pid 8") }))[0], "a, b  failed: pid 7");
    }

    #[test]
    fn each_node_says_what_happened() {
        let reloaded = json!({ "state": "healthy", "outcome": "proven", "actions": ["reloaded nginx"] });
        let nodes = json!({
            "off": { "state": "silent", "outcome": "untouched" },
            "web1": reloaded,
            "web2": reloaded,
            "web3": { "state": "healthy", "outcome": "overridden", "overridden_by": ["web3/nginx/a"] },
        });
        let expected = [
            "web1, web2  healthy: reloaded nginx",
            "web3        unchanged: web3/nginx/a overrides the change",
            "off is unreachable, but the revision changes no service there",
            "r5 of default is healthy on 2 nodes",
        ];
        assert_eq!(lines_of(&nodes), expected);
    }

    #[test]
    fn hundreds_of_nodes_fit_on_a_screen() {
        let own = |number| json!({ "state": "failed", "reason": format!("port {number}"), "warnings": ["slow"] });
        let nodes: Value = (0..300).map(|number| (format!("n{number:03}"), own(number))).collect();
        let lines = lines_of(&nodes);
        assert_eq!(lines.len(), MAX_LINES + 3, "{lines:#?}");
        assert!(lines[MAX_LINES].contains("and 282 more  other results"), "{lines:#?}");
    }

    #[test]
    fn silent_nodes_have_refused_no_trial() {
        let failed = ["a".to_owned(), "b".to_owned()];
        assert_eq!(
            trial_failure(3, &failed, &failed[1..]),
            "1 of 3 nodes do not accept the edits: a; the edits were not checked on b, which did not answer"
        );
    }

    #[test]
    fn states_are_put_into_words() {
        let minutes = Some(HumanDuration::from_secs(300));
        assert_eq!(with_reason(NodeHealth::Failed, None, Some("\u{1b}[1mno\nmore"), None), "failed: [1mno");
        assert_eq!(with_reason(NodeHealth::Silent, None, None, minutes), "silent, last seen 5m ago");
        let edits = FailureCause::Edits.into();
        assert_eq!(with_reason(NodeHealth::Failed, Some(&edits), Some("own"), minutes), "waits for a decision: own");
    }
}
