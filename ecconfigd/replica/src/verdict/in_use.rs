//! The rules for a subject that has accepted a change: whether it works with it.

use std::time::Duration;

use ec_wire::daemon_report::Uptake;
use ec_wire::report::Probation;
use ec_wire::{FailureCause, NodeFailure};

use super::arrival::absences;
use super::{Awaited, Change, Failure, Obstacle, Outcome, Subject, revision_in};
use crate::verdict::evidence::NodeEvidence;

/// How long after its report an agent may take to start a daemon.
const STARTING_FOR: Duration = Duration::from_secs(10);

pub(super) fn judge(node: &NodeEvidence, change: &Change, subject: &Subject) -> Outcome {
    match subject {
        Subject::Service(name) => of_service(node, change, name),
        Subject::WorkingCopy => Outcome::Proven,
        Subject::Daemon(name) if change.idle_daemons.contains(name) && !node.daemons().contains_key(name) => {
            Outcome::Proven
        }
        Subject::Daemon(name) => of_daemon(node, name),
    }
}

fn of_service(node: &NodeEvidence, change: &Change, name: &str) -> Outcome {
    let probation = node.probations().get(name).filter(|probation| change.includes_all || covers(probation, change));
    if let Some(why) = probation.and_then(|probation| probation.failure.as_ref()) {
        return Outcome::Failed(Failure {
            service: Some(name.to_owned()),
            cause: Some(NodeFailure { service: Some(name.to_owned()), ..FailureCause::Change.into() }),
            reason: format!("health of {name} failed: {why}"),
            summary: format!("health of {name} failed"),
        });
    }
    let is_back = change.is_tested && absences(node, change).next().is_some();
    if probation.is_some() || (is_back && node.is_unprobed(name)) {
        return Outcome::Pending(Awaited::Probe(name.to_owned()));
    }
    if node.down().any(|(other, _)| other == name) { Outcome::WasDown } else { Outcome::Proven }
}

/// Whether a part of the change has reached the service with the updates that it is on probation for.
fn covers(probation: &Probation, change: &Change) -> bool {
    change.ranges.iter().any(|(repo, (after, upto))| {
        revision_in(&probation.from, repo).max(*after) < revision_in(&probation.to, repo).min(*upto)
    })
}

fn of_daemon(node: &NodeEvidence, name: &str) -> Outcome {
    let Some(report) = node.daemons().get(name) else {
        let may_start = node.report_age().is_some_and(|age| age < STARTING_FOR);
        return if may_start {
            Outcome::Pending(Awaited::Update(format!("{name} has not started")))
        } else {
            Outcome::Blocked(Obstacle::Service, Failure::concluded(None, format!("{name} does not run")))
        };
    };
    let reason = format!("{name}: {}", report.reason);
    match report.state {
        Uptake::Pending => Outcome::Pending(Awaited::Update(reason)),
        Uptake::InEffect => Outcome::Proven,
        Uptake::Failed => Outcome::Failed(Failure { reason, ..Failure::concluded(None, format!("{name} has failed")) }),
    }
}
