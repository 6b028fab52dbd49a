//! A node's identity, what its programs made of its target, and its services.

use config_documents::schema::outbound::AlertEvent;
use ec_wire::clock::is_of_the_future;
use ec_wire::diagnosis::DaemonState;
use ec_wire::name_lists::with_commas;
use ec_wire::remedies::{remedy_for, revert_command};
use ec_wire::spec::DeclaredBy;
use ec_wire::{BlamedRevision, FailureCause, NodeFailure, NodeHealth, NodeReport, ReportState, ServiceHealth};
use ecconfigd_replica::entry::NodeKind;
use ecconfigd_replica::verdict::evidence::AGENT;
use ecconfigd_replica::verdict::health_with_target;

use super::{DAY_MS, daemons};
use crate::app::diagnosis::facts::{Facts, NodeFacts};
use crate::app::diagnosis::findings::replacement::FAILED_UPDATES;
use crate::app::diagnosis::findings::{Found, Verdicts, codes, one_line};

/// Certificates are renewed after two thirds of their lifetime, so one that ends so soon was not renewed.
const CERTIFICATE_WARN_MS: u64 = 7 * DAY_MS;

pub(super) fn judge(facts: &Facts, node: &NodeFacts, verdicts: &mut Verdicts) {
    // The dates of a certificate say nothing once its CA has ended.
    if !facts.authority.cut_off.iter().any(|name| name == node.name()) {
        certificate(node, facts.now_ms, verdicts);
    }
    if let Some([one, other]) = node.agents_condition.as_ref().and_then(|stored| stored.twins(facts.clock_ms)) {
        let message = format!("two agents report under this name: on {one}, and on {other}");
        verdicts.add(Found::new(&codes::NODE_CLONED, message).on(node.name()));
    }
    if let Some(owed) = &node.owed_entry {
        verdicts.add(Found::new(&codes::NODE_UNLISTED, &owed.why).on(node.name()));
    }
    left_behind(node, verdicts);
    if node.left_behind.contains_key(AGENT) {
        // Nothing that it says is about the node's target.
        verdicts.unobserved.insert(node.name().to_owned());
    } else if node.agent.exists() {
        agent(facts, node, verdicts);
    } else if node.reports.is_empty() && node.left_behind.is_empty() && node.record.kind == NodeKind::Client {
        // A server may do without an agent.
        let message = "no program of this node has ever reported";
        verdicts.add(Found::new(&codes::NODE_NEVER_REPORTED, message).on(node.name()));
    }
    if !verdicts.unobserved.contains(node.name()) {
        let subscribers = node.reports.iter().filter(|report| report.program != AGENT);
        subscribers.for_each(|report| subscriber(node, report, verdicts));
    }
}

/// A daemon that was stopped finds the new subcluster at its next start.
fn left_behind(node: &NodeFacts, verdicts: &mut Verdicts) {
    for (program, former) in &node.left_behind {
        if program == AGENT || daemons::state(node.agents_condition.as_ref(), program) != DaemonState::Stopped {
            let message = format!("{program} has not followed the node from {former} to {}", node.record.subcluster);
            verdicts.add(Found::new(&codes::NODE_MOVED, message).on(node.name()).about(program));
        }
    }
}

fn certificate(node: &NodeFacts, now_ms: u64, verdicts: &mut Verdicts) {
    let name = node.name();
    // One that a clock issued while it was ahead would hide the end of the one in use.
    let issued = node.record.certificates.iter().filter(|issued| !is_of_the_future(issued.issued_time_ms, now_ms));
    let Some(until_ms) = issued.map(|issued| issued.not_after_time_ms).max() else { return };
    let (kind, state) = match until_ms.saturating_sub(now_ms) {
        0 => (&codes::CERTIFICATE_EXPIRED, "has expired".to_owned()),
        left_ms @ ..CERTIFICATE_WARN_MS => {
            (&codes::CERTIFICATE_EXPIRING, format!("expires in {} hours and was not renewed", left_ms / 3_600_000))
        }
        left_ms => return verdicts.pass(name, "certificate", format!("it is valid for {} days", left_ms / DAY_MS)),
    };
    let message = format!("the certificate of {name} {state}");
    let found = Found::new(kind, format!("it {state}")).on(name);
    verdicts.add(found.sent_as(AlertEvent::CertificateEnds, name, &message));
}

fn agent(facts: &Facts, node: &NodeFacts, verdicts: &mut Verdicts) {
    let name = node.name();
    let report = node.reports.iter().find(|report| report.program == AGENT);
    let (health, why) = health_with_target(&node.agent, node.target.as_ref());
    let why = because(why.as_deref().unwrap_or_default());
    match health {
        NodeHealth::Silent | NodeHealth::Unknown => {
            verdicts.unobserved.insert(name.to_owned());
            return verdicts.add(unheard(facts, node, health, &why));
        }
        // That has a finding of its own.
        _ if node.past.held.contains(AGENT) => {}
        NodeHealth::Healthy | NodeHealth::Degraded | NodeHealth::Pinned => {
            verdicts.pass(name, "target", "agent is at its target")
        }
        NodeHealth::Manual => verdicts.pass(name, "target", format!("agent is not at its target{why}")),
        NodeHealth::Pending => {
            // A newer target mends nothing before the node has accepted it.
            match report.filter(|report| matches!(report.state, ReportState::Failed | ReportState::Refused)) {
                Some(report) => failures(node, report, &because(&report.detail), verdicts),
                None => verdicts.defer(name, FAILED_UPDATES.iter().copied()),
            }
            behind(name, AGENT, report.map_or(0, |report| report.serial), &why, verdicts);
        }
        NodeHealth::Failed => {
            if let Some(report) = report {
                failures(node, report, &why, verdicts);
            }
        }
    }
    services(node, verdicts);
    missing_services(node, verdicts);
    let edited = node.agent.edited();
    if !edited.is_empty() {
        verdicts.add(Found::new(&codes::FILES_EDITED, format!("edited by hand: {}", edited.join(", "))).on(name));
    }
}

/// A server that has just started takes no node for silent. But one that was silent before stays so until it is heard.
fn unheard(facts: &Facts, node: &NodeFacts, health: NodeHealth, why: &str) -> Found {
    let name = node.name();
    let heard = node.agent.heard().map_or_else(|| "at least 30s".to_owned(), |ago| ago.to_string());
    // The last report does not say why the node is silent.
    let earlier = if why.is_empty() { String::new() } else { format!("; before that{why}") };
    let silent = Found::new(&codes::NODE_SILENT, format!("agent is silent for {heard}{earlier}")).on(name);
    let id = silent.id();
    if health == NodeHealth::Unknown && !facts.recorded.iter().any(|record| record.id == id) {
        return Found::new(&codes::NODE_UNKNOWN, format!("it is not known how the agent is doing{why}")).on(name);
    }
    silent.sent_as(AlertEvent::NodeSilent, name, &format!("the agent of {name} is unreachable"))
}

/// Adds a finding for each failed service. Services that fail in the same way for one revision share it.
fn failures(node: &NodeFacts, report: &NodeReport, why: &str, verdicts: &mut Verdicts) {
    let first = node.failure.clone().unwrap_or_else(|| FailureCause::Other.into());
    let mut found = vec![refusal(failed_update(node, report, &first, why), node.name(), report)];
    for (failure, reason) in &node.other_failures {
        let other = failed_update(node, report, failure, &because(reason)).on(node.name());
        if found.iter().all(|known| known.id() != other.id()) {
            found.push(other);
        }
    }
    verdicts.found.extend(found);
}

/// One finding for as long as the same revision is to blame, whatever is committed behind it.
fn failed_update(node: &NodeFacts, report: &NodeReport, failure: &NodeFailure, why: &str) -> Found {
    let kind = match failure.cause {
        FailureCause::Edits => &codes::UPDATE_BLOCKED_BY_EDITS,
        FailureCause::RollbackFailed => &codes::ROLLBACK_FAILED,
        FailureCause::Unreviewed => &codes::UPDATE_FAILED,
        FailureCause::MissingProgram => &codes::PROGRAM_MISSING,
        FailureCause::ImmutableFile | FailureCause::DiskFull | FailureCause::DiskReadOnly => &codes::UPDATE_UNWRITABLE,
        FailureCause::Change | FailureCause::WentBack | FailureCause::ServersWentBack | FailureCause::Other => {
            &codes::UPDATE_FAILED
        }
    };
    let what = failure.blamed.as_ref().map_or_else(|| "its target".to_owned(), ToString::to_string);
    let mut found = Found::new(kind, format!("agent could not apply {what}{why}"));
    let mut remedy = sentence(&remedy_for(failure, node.name(), Some(why)));
    let suspects = failure.service.as_ref().and_then(|service| node.failed_by.get(service)).map(Vec::as_slice);
    if let Some(all @ [_, _, ..]) = suspects
        && matches!(failure.cause, FailureCause::Change | FailureCause::WentBack)
    {
        let names = with_commas(&all.iter().map(ToString::to_string).collect::<Vec<_>>());
        remedy = format!("Any of {names} can be the cause, so read `eccfg log` first. {remedy}");
    }
    found.own_remedy = Some(remedy);
    match (&failure.blamed, &failure.service) {
        (Some(blamed), _) => found.about_revision(&blamed.repo, blamed.revision),
        (None, Some(service)) => found.about(service),
        (None, None) => found.about(format!("{AGENT}@{}", report.serial)),
    }
}

fn sentence(hint: &str) -> String {
    let mut sentence = one_line(hint) + ".";
    if let Some(first) = sentence.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    sentence
}

fn services(node: &NodeFacts, verdicts: &mut Verdicts) {
    // The agent does not probe services that load an update.
    let is_loading = ec_wire::verdict::is_loading(&node.reports);
    for (name, service) in node.agent.services() {
        let found = |kind| Found::new(kind, format!("{name} is {service}")).on(node.name()).about(&name);
        match service.state {
            ServiceHealth::Failing => {
                let suspects = node.broken_by.get(&name).map(Vec::as_slice).unwrap_or_default();
                let mut found = after_change(found(&codes::SERVICE_FAILING), suspects);
                if let Some(change) = node.last_changes.get(&name).filter(|_| suspects.is_empty()) {
                    found.message = format!("{}; its last commit is {change}", found.message);
                }
                verdicts.add(found);
            }
            _ if !service.skipped.is_empty() => verdicts.add(found(&codes::SERVICE_SKIPPED)),
            ServiceHealth::Healthy if is_loading => {}
            ServiceHealth::Healthy => verdicts.pass(node.name(), "services", format!("{} is healthy", one_line(&name))),
            ServiceHealth::Unknown => {}
        }
    }
}

fn missing_services(node: &NodeFacts, verdicts: &mut Verdicts) {
    for (service, origin) in &node.missing_services {
        let service = one_line(service);
        let why = if *origin == DeclaredBy::Repository { "is not managed" } else { "lacks it in agent.toml" };
        let message = format!("the replaced machine had the service {service}, but the new one {why}");
        verdicts.add(Found::new(&codes::SERVICE_NOT_RESTORED, message).on(node.name()).about(service));
    }
}

/// Names the revisions that can have broken a service. The subject stays, so silences and the time hold.
fn after_change(found: Found, suspects: &[BlamedRevision]) -> Found {
    const NAMED: usize = 5;
    let Some(first) = suspects.first() else { return found };
    let revert = revert_command(first);
    let advice = match suspects.len() {
        1 => format!("Correct {first}, or undo it with {revert}"),
        count => format!(
            "Any of these {count} revisions can be the cause, so read `eccfg log` first. Correct the faulty one or undo it, as in {revert}"
        ),
    };
    let mut names: Vec<String> = suspects.iter().take(NAMED).map(ToString::to_string).collect();
    if suspects.len() > NAMED {
        names.push(format!("{} more", suspects.len() - NAMED));
    }
    let remedy = format!("{advice}. If the cause is on the node: {}", found.remedy());
    Found { message: format!("after {}, {}", names.join(" and "), found.message), own_remedy: Some(remedy), ..found }
}

/// A program that follows the servers itself.
fn subscriber(node: &NodeFacts, report: &NodeReport, verdicts: &mut Verdicts) {
    let (name, NodeReport { program, serial, .. }) = (node.name(), report);
    let target = node.target.as_ref().map_or(0, |target| target.serial);
    match report.state {
        _ if node.past.held.contains(program) => {}
        ReportState::Failed | ReportState::Refused => {
            let message = format!("{program} could not apply target {serial}{}", because(&report.detail));
            verdicts.add(refusal(Found::new(&codes::CONFIGURATION_REFUSED, message).about(program), name, report));
        }
        _ if *serial < target => behind(name, program, *serial, &format!(": it is at {serial} of {target}"), verdicts),
        _ => verdicts.pass(name, "target", format!("{program} is at its target")),
    }
}

/// The subject changes with every step forward, so that a stream of commits is no finding.
fn behind(node: &str, program: &str, serial: u64, why: &str, verdicts: &mut Verdicts) {
    let message = format!("{program} has not reached its target{why}");
    verdicts.add(Found::new(&codes::NODE_BEHIND, message).on(node).about(format!("{program}@{serial}")));
}

/// Makes a finding the event `node_refused`.
fn refusal(found: Found, node: &str, report: &NodeReport) -> Found {
    let NodeReport { program, serial, repos, .. } = report;
    let revisions: Vec<String> = repos.iter().map(|(repo, head)| format!("r{} of {repo}", head.revision)).collect();
    let revisions = match &found.revision {
        Some((repo, blamed)) => format!("r{blamed} of {repo}"),
        None if revisions.is_empty() => format!("target {serial}"),
        None => revisions.join(", "),
    };
    let verb = if report.state == ReportState::Refused { "refuses" } else { "could not apply" };
    let message = format!("{program} of {node} {verb} {revisions}{}", because(&report.detail));
    found.on(node).sent_as(AlertEvent::NodeRefused, node, &message)
}

/// The first line of a reason, to be appended to a sentence.
fn because(reason: &str) -> String {
    let line = one_line(reason);
    if line.is_empty() { line } else { format!(": {line}") }
}
