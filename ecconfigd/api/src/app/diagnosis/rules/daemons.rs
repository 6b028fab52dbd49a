//! Whether the daemons that have work run, and the symptoms that programs report.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::outbound::AlertEvent;
use ec_wire::NodeHealth;
use ec_wire::diagnosis::DaemonState;
use ec_wire::symptoms::Symptom;
use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::verdict::health_with_target;

use super::servers::answers;
use crate::app::diagnosis::conditions::Stored;
use crate::app::diagnosis::facts::{Facts, NodeFacts};
use crate::app::diagnosis::findings::codes::{self, Reporter};
use crate::app::diagnosis::findings::{Found, Verdicts};

/// The daemons that run somewhere in a subcluster.
type Running<'a> = BTreeSet<(&'a RepoName, &'a String)>;

/// The nodes that are heard, with their conditions.
pub(super) type Observed<'a> = BTreeMap<&'a str, (&'a NodeFacts, Option<&'a Stored>)>;

/// Runs after the rules of nodes, which find out whose agents are not heard. Only a condition whose observer is
/// heard counts.
pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    let mut observed = Observed::new();
    let mut running = Running::new();
    for node in &facts.nodes {
        let is_heard = !verdicts.unobserved.contains(node.name());
        let of_agent = node.agents_condition.as_ref().filter(|_| is_heard && node.agent.exists());
        let of_server = node.servers_condition.as_ref().filter(|_| answers(facts, node.name()));
        for (stored, is_server) in [(of_agent, false), (of_server, true)] {
            let symptoms = stored.iter().flat_map(|stored| &stored.condition.symptoms);
            // The rule for clocks decides whether the node is wrong, or its server.
            let symptoms = symptoms.filter(|symptom| symptom.code != codes::CLOCK_WRONG.code);
            verdicts.found.extend(symptoms.map(|symptom| of_symptom(node.name(), symptom, is_server)));
        }
        let stored = of_agent.or(of_server);
        let runs = |daemon: &&String| state(stored, daemon) == DaemonState::Running;
        running.extend(node.needs.iter().filter(runs).map(|daemon| (&node.record.subcluster, daemon)));
        observed.extend(is_heard.then_some((node.name(), (node, stored))));
    }
    for (node, stored) in observed.values() {
        daemons(node, *stored, &running, verdicts);
    }
    super::addresses::judge(facts, &observed, verdicts);
    super::lines::judge(facts, &observed, verdicts);
    // A silent node or a stopped daemon has a finding of its own, which hundreds of its peers would only repeat.
    verdicts.found.retain(|found| !is_repetition(found, &observed, &verdicts.unobserved));
}

/// Whether a finding only says that a daemon misses a peer whose absence is known.
fn is_repetition(found: &Found, observed: &Observed<'_>, unobserved: &BTreeSet<String>) -> bool {
    let Some(daemon) = found.kind.peer else { return false };
    let Some((peer, stored)) = observed.get(found.subject.as_str()) else {
        return unobserved.contains(&found.subject);
    };
    // Counts wait for their server even if its layers give it no work.
    let is_idle_server =
        found.kind.code == codes::COUNTS_UNDELIVERED.code && peer.needs.iter().all(|needed| needed != daemon);
    !is_idle_server && is_absence_explained(daemon, state(*stored, daemon), &peer.needs)
}

/// Whether a peer's report that it misses a daemon says nothing new. A member of DuraVIP counts for the majority even
/// if its layers give it no work, and then [`daemons`] has no finding for it.
fn is_absence_explained(daemon: &str, state: DaemonState, needs: &[String]) -> bool {
    let is_idle_member = daemon == "duravip" && needs.iter().all(|needed| needed != daemon);
    !is_idle_member && matches!(state, DaemonState::Stopped | DaemonState::Hanging)
}

pub(super) fn state(stored: Option<&Stored>, daemon: &str) -> DaemonState {
    stored.and_then(|stored| stored.condition.daemons.get(daemon).copied()).unwrap_or(DaemonState::Unknown)
}

fn daemons(node: &NodeFacts, stored: Option<&Stored>, running: &Running<'_>, verdicts: &mut Verdicts) {
    let is_updating = health_with_target(&node.agent, node.target.as_ref()).0 == NodeHealth::Pending;
    for daemon in &node.needs {
        let has_run = stored.is_some_and(|stored| stored.have_run.contains(daemon));
        let runs_elsewhere = running.contains(&(&node.record.subcluster, daemon));
        let (kind, what) = match state(stored, daemon) {
            DaemonState::Running => {
                verdicts.pass(node.name(), "daemons", format!("{daemon} answers"));
                continue;
            }
            DaemonState::Hanging => (&codes::DAEMON_DOWN, "does not answer"),
            // The update may still start it. If the update hangs, the node has a finding for that.
            DaemonState::Stopped if is_updating && !has_run => {
                verdicts.defer(node.name(), [&codes::DAEMON_DOWN, &codes::DAEMON_MISSING]);
                continue;
            }
            DaemonState::Stopped if runs_elsewhere && !has_run => (&codes::DAEMON_MISSING, "has never run"),
            DaemonState::Stopped => (&codes::DAEMON_DOWN, "does not run"),
            DaemonState::Unknown => (&codes::DAEMON_UNKNOWN, "cannot be asked"),
        };
        verdicts.defer(node.name(), codes::of_daemon(daemon));
        let message = format!("{daemon} {what}, and {daemon}.toml gives it work");
        verdicts.add(Found::new(kind, message).on(node.name()).about(daemon));
    }
}

/// A node cannot claim a code that the servers decide themselves.
fn of_symptom(node: &str, Symptom { code, subject, message }: &Symptom, is_server: bool) -> Found {
    let may_report = |reporter| is_server || reporter != Reporter::Server;
    let Some(kind) = codes::by_code(code).filter(|kind| kind.reporter.is_some_and(may_report)) else {
        return Found::new(&codes::PROGRAM_WARNING, message).on(node).about(format!("{code}:{subject}"));
    };
    if kind.reporter == Some(Reporter::Group) {
        return Found::new(kind, format!("{node} reports: {message}")).about(subject);
    }
    let found = Found::new(kind, message).on(node).about(subject);
    if kind.code == codes::CONFIGURATION_REFUSED.code {
        let message = format!("{subject} of {node}: {message}");
        return found.sent_as(AlertEvent::NodeRefused, node, &message);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_member_without_work_is_a_finding() {
        assert!(!is_absence_explained("duravip", DaemonState::Stopped, &[]));
        assert!(is_absence_explained("duravip", DaemonState::Stopped, &["duravip".to_owned()]));
        assert!(is_absence_explained("logd", DaemonState::Stopped, &[]));
    }

    #[test]
    fn node_cannot_claim_the_servers_codes() {
        let id = |code| of_symptom("web1", &Symptom::new(code, "x", "text"), false).id();
        assert_eq!(id("log-lags"), "log-lags/web1/x");
        assert_eq!(id("address-unowned"), "address-unowned//x");
        for code in ["replicas-differ", "webhook-failing", "of-a-later-release"] {
            assert_eq!(id(code), format!("program-warning/web1/{code}:x"));
        }
    }
}
