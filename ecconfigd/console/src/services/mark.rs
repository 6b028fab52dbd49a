//! The one mark of a service on a node. It puts the servers' verdict and the agent's last probe into a word.
//!
//! Invariant: only a service that runs its newest configuration and has passed its probe is green.

use std::collections::BTreeMap;

use ec_wire::changes::WORKING_COPY;
use ec_wire::verdict::{NodeOutcome, WAITS_FOR_DECISION, is_loading};
use ec_wire::{NodeHealth, NodeInfo, ServiceHealth, ServiceRevisions, ServiceState, service_word};

use crate::parts::Tone;

/// The worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Failing,
    UpdateFailed,
    NeedsDecision,
    Blocked,
    NotLoaded,
    Updating,
    NotUpToDate,
    Unknown,
    Installed,
    Healthy,
}

/// A mark, and why the service has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Marked {
    pub(super) mark: Mark,
    pub(super) reason: Option<String>,
}

impl Mark {
    pub(super) const ALL: [Self; 10] = [
        Self::Failing,
        Self::UpdateFailed,
        Self::NeedsDecision,
        Self::Blocked,
        Self::NotLoaded,
        Self::Updating,
        Self::NotUpToDate,
        Self::Unknown,
        Self::Installed,
        Self::Healthy,
    ];

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::UpdateFailed => "update failed",
            Self::NeedsDecision => WAITS_FOR_DECISION,
            Self::Blocked => "blocked",
            Self::NotLoaded => "not loaded",
            Self::Updating => "updating",
            Self::NotUpToDate => "not up to date",
            Self::Unknown => "unknown",
            Self::Installed => "installed",
            Self::Healthy => "healthy",
        }
    }

    /// Each mark has its own, so that a reader needs no colors.
    pub(super) fn symbol(self) -> char {
        match self {
            Self::Failing => '✕',
            Self::UpdateFailed => '↩',
            Self::NeedsDecision => '✎',
            Self::Blocked => '■',
            Self::NotLoaded => '!',
            Self::Updating => '…',
            Self::NotUpToDate => '○',
            Self::Unknown => '?',
            Self::Installed => '●',
            Self::Healthy => '✓',
        }
    }

    pub(super) fn tone(self) -> Tone {
        match self {
            Self::Failing | Self::UpdateFailed => Tone::Bad,
            Self::NeedsDecision | Self::Blocked | Self::NotLoaded => Tone::Warn,
            Self::Updating | Self::NotUpToDate => Tone::Busy,
            Self::Unknown | Self::Installed => Tone::Plain,
            Self::Healthy => Tone::Good,
        }
    }
}

/// Returns the mark of each service of a node.
pub(super) fn marks(node: &NodeInfo) -> BTreeMap<String, Marked> {
    let unknown = ServiceRevisions::default();
    let mut marks = BTreeMap::new();
    for (name, state) in states(node) {
        let marked = mark(node, &state, node.service_revisions.get(&name).unwrap_or(&unknown));
        marks.insert(name, marked);
    }
    marks
}

/// Returns what the probes say about each service of a node.
pub(super) fn states(node: &NodeInfo) -> BTreeMap<String, ServiceState> {
    let mut services = node.services.clone();
    // A service that waits for its first installation has no state.
    for name in node.service_revisions.keys().filter(|name| *name != WORKING_COPY) {
        services.entry(name.clone()).or_default();
    }
    if let Some(why) = why_outdated(node) {
        for service in services.values_mut().filter(|service| service.state == ServiceHealth::Healthy) {
            service.state = ServiceHealth::Unknown;
            service.reason = Some(why.to_owned());
        }
    }
    services
}

/// Returns why the last probes of a node are no evidence that its services are healthy.
fn why_outdated(node: &NodeInfo) -> Option<&'static str> {
    if node.health == Some(NodeHealth::Silent) {
        return Some("the node is silent");
    }
    is_loading(&node.reports).then_some("the update is not verified yet")
}

/// The first rule that applies decides.
fn mark(node: &NodeInfo, state: &ServiceState, runs: &ServiceRevisions) -> Marked {
    let probed = |mark| Marked { mark, reason: state.reason.clone() };
    if state.state == ServiceHealth::Failing {
        return probed(Mark::Failing);
    }
    if let Some(verdict) = &runs.verdict {
        let judged = |mark| Marked { mark, reason: verdict.reason.clone().or_else(|| state.reason.clone()) };
        match verdict.outcome {
            _ if verdict.needs_decision => return judged(Mark::NeedsDecision),
            NodeOutcome::Failed => return judged(Mark::UpdateFailed),
            NodeOutcome::Blocked => return judged(Mark::Blocked),
            NodeOutcome::Pending => return judged(Mark::Updating),
            NodeOutcome::Unknown if node.health == Some(NodeHealth::Manual) => return judged(Mark::NotUpToDate),
            NodeOutcome::Unknown => return probed(Mark::Unknown),
            _ => {}
        }
    }
    if !state.skipped.is_empty() {
        let reason = format!("its last update has skipped {}", state.skipped.join(" and "));
        return Marked { mark: Mark::NotLoaded, reason: Some(reason) };
    }
    if runs.up_to_date == Some(false) {
        return Marked { mark: Mark::NotUpToDate, reason: runs.lacks.as_ref().map(|lag| lag.reason.clone()) };
    }
    match state.state {
        ServiceHealth::Healthy => probed(Mark::Healthy),
        _ if service_word(state) == Mark::Installed.word() => Marked { mark: Mark::Installed, reason: None },
        _ => probed(Mark::Unknown),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn mark_of(report: &str, state: &str, runs: Value) -> Mark {
        let mut node = json!({
            "name": "n1", "subcluster": "default", "services": { "app": { "state": state } },
            "reports": [{ "program": ecconfigd_api::terms::AGENT, "serial": 1, "state": report }],
            "service_revisions": { "app": runs },
        });
        node["service_revisions"]["app"]["revisions"] = json!({ "default": 1 });
        marks(&serde_json::from_value(node).unwrap())["app"].mark
    }

    #[test]
    fn only_a_proven_and_probed_service_is_healthy() {
        let judged = |outcome: &str| json!({ "verdict": { "outcome": outcome } });
        let edited = json!({ "verdict": { "outcome": "blocked", "needs_decision": true } });
        let in_later_ring = json!({ "verdict": { "outcome": "proven" }, "up_to_date": false });
        for (report, state, runs, expected) in [
            ("healthy", "healthy", judged("proven"), Mark::Healthy),
            ("applied", "healthy", judged("proven"), Mark::Unknown),
            ("healthy", "healthy", judged("unknown"), Mark::Unknown),
            ("healthy", "healthy", in_later_ring, Mark::NotUpToDate),
            ("failed", "healthy", judged("failed"), Mark::UpdateFailed),
            ("failed", "healthy", edited, Mark::NeedsDecision),
            ("failed", "failing", judged("blocked"), Mark::Failing),
        ] {
            assert_eq!(mark_of(report, state, runs), expected);
        }
    }
}
