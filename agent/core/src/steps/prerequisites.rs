//! Which services need prerequisites, and what an obstacle of any prerequisite means.
//!
//! All prerequisites come before the files, because they bring their owners.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::FailureCause;
use ec_wire::backoff::Backoff;

use super::Plans;
use super::admission::PAUSE;
use crate::machine::Context;
use crate::refusal::{blame, failed_step};
use crate::transition::{Course, Transition};
use crate::work::prerequisites::Obstacle;
use crate::{Halt, NodeRevisions, Refusal, Service, Setback, Unmet};

/// The pause after a temporary obstacle. It doubles with each further one.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), LONGEST_PAUSE);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Due {
    /// The services whose prerequisites the list has to provide.
    pub(super) services: Vec<Arc<Service>>,
    /// The services whose `sources` have changed.
    pub(super) renewed: BTreeSet<String>,
}

pub(super) fn due(plans: &Plans, renewed: BTreeSet<String>) -> Due {
    let services = plans.to.managed().filter(|service| is_due(plans, service, &renewed)).cloned().collect();
    Due { services, renewed }
}

fn is_due(plans: &Plans, service: &Service, renewed: &BTreeSet<String>) -> bool {
    let former = plans.from.get(&service.name);
    if plans.course() == Course::Return {
        return former.is_none();
    }
    let has_other_needs = former.is_none_or(|known| !known.needs_like(service));
    !plans.holds(&service.name)
        && (has_other_needs || plans.transition.is_install_due || renewed.contains(&service.name))
}

/// All prerequisites are met, so no obstacle is left.
pub(super) fn conclude(cx: &mut Context<'_>, to: &NodeRevisions) {
    if to.is_whole() {
        cx.memory.retry_pause = None;
    }
    cx.memory.failing_sources.retain(|service, _| to.held.contains_key(service));
}

/// Takes the result of the work for one service. An obstacle ends an update. Any other list notes it, and goes on.
pub(super) fn judge(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &str,
    result: Result<(), Unmet>,
) -> Result<(), Setback> {
    let obstacle = match result {
        Ok(()) => return Ok(()),
        Err(Unmet::Halt(halt)) => return Err(halt.into()),
        Err(Unmet::Obstacle(obstacle)) => obstacle,
    };
    if plans.course() == Course::Update {
        return Err(end_update(cx, &plans.transition, service, obstacle));
    }
    tracing::warn!(service, error = %obstacle, "the machine is not yet as the accepted services need it");
    cx.account.problems.push(obstacle.to_string());
    Ok(())
}

pub(super) fn end_update(cx: &mut Context<'_>, transition: &Transition, service: &str, obstacle: Obstacle) -> Setback {
    match &obstacle {
        Obstacle::Unreachable(why) => drop(cx.memory.failing_sources.insert(service.to_owned(), why.clone())),
        Obstacle::Temporary(_) | Obstacle::Refused { .. } => drop(cx.memory.failing_sources.remove(service)),
        // This try has not asked the sources.
        Obstacle::Busy => {}
    }
    let why = format!("the prerequisites of {service} are not met: {obstacle}");
    match obstacle {
        _ if cx.seen.is_stopping => Halt::Interrupted.into(),
        Obstacle::Busy => cx.wait(transition, "waits for the package manager".to_owned(), PAUSE).into(),
        Obstacle::Unreachable(_) | Obstacle::Temporary(_) => try_later(cx, transition, service, &why),
        Obstacle::Refused { output, .. } => {
            let mut refusal = Refusal::new(why, blame(service, FailureCause::Change));
            if !output.is_empty() {
                refusal.failure.steps.push(failed_step(service, "packages", output));
            }
            refusal.into()
        }
    }
}

/// A refusal lets the other services go on. In a ring it also pins the service, so the node first tries for about a minute.
fn try_later(cx: &mut Context<'_>, transition: &Transition, service: &str, why: &str) -> Setback {
    let pause = BACKOFF.step_after(cx.memory.retry_pause);
    cx.memory.retry_pause = Some(pause);
    let continuing = format!("{why}; the agent tries again");
    if transition.in_rings && pause < LONGEST_PAUSE {
        return cx.wait(transition, continuing, pause).into();
    }
    let why = if transition.in_rings { why.to_owned() } else { continuing };
    Refusal::new(why, blame(service, FailureCause::Other)).transient().into()
}
