//! Users and groups, and what an obstacle of any prerequisite means.
//!
//! Each kind of prerequisite is provided for all services before the next kind, because it may bring what another service
//! needs for that. All come before the files, because they bring their owners.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::FailureCause;
use ec_wire::backoff::Backoff;

use super::admission::PAUSE;
use super::{Context, End, Step};
use crate::footprint::Membership;
use crate::refusal::{blame, failed_step};
use crate::transition::Course;
use crate::work::prerequisites::{AccountWork, Obstacle};
use crate::{Refusal, Service};

/// The pause after a temporary obstacle. It doubles with each further one.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

/// Returns the services whose prerequisites the list has to provide.
pub(super) fn due(cx: &Context<'_>) -> Vec<Arc<Service>> {
    let transition = &cx.run.transition;
    let is_due = |service: &&Arc<Service>| {
        let former = cx.run.from.get(&service.name);
        if transition.course == Course::Return {
            return former.is_none();
        }
        let has_other_needs = former.is_none_or(|known| !known.needs_like(service));
        let is_held = transition.to.held.contains_key(&service.name);
        !is_held && (has_other_needs || transition.is_install_due || cx.run.renewed.contains(&service.name))
    };
    cx.run.to.managed().filter(is_due).cloned().collect()
}

pub(super) fn provide_accounts(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in due(cx) {
        let name = &service.name;
        for group in &service.prerequisites.groups {
            steps.push(Step::of(name, AccountWork::Group(group.clone())));
        }
        for user in &service.prerequisites.users {
            let step = Step::of(name, AccountWork::User(user.clone()));
            steps.push(step.found(|cx, remarks: Vec<String>| cx.memory.remarks.extend(remarks)));
        }
        steps.extend(memberships_of(&service).into_iter().map(|membership| join(name.clone(), membership)));
    }
    steps
}

fn join(service: String, membership: Membership) -> Step {
    let Membership { user, group } = membership.clone();
    let step = Step::of(&service, AccountWork::IsMember { user: user.clone(), group: group.clone() });
    step.then(move |cx, is_member: bool| {
        if is_member {
            return Vec::new();
        }
        cx.ledger.footprint.memberships.entry(service.clone()).or_default().insert(membership);
        vec![Step::of(&service, AccountWork::Join { user, group })]
    })
}

/// A group is a permission, so a user loses one that the agent has given it and that no service declares any more.
pub(super) fn end_memberships(cx: &mut Context<'_>) -> Vec<Step> {
    let plan = &cx.run.to;
    let footprint = &cx.ledger.footprint;
    let declared: BTreeSet<Membership> = plan.managed().flat_map(|service| memberships_of(service)).collect();
    let mut steps = Vec::new();
    for (service, given) in footprint.memberships.iter().filter(|(service, _)| !footprint.is_kept(service, plan)) {
        steps.extend(given.difference(&declared).map(|membership| leave(service.clone(), membership.clone())));
    }
    steps
}

fn leave(service: String, membership: Membership) -> Step {
    let Membership { user, group } = membership.clone();
    Step::of(&service.clone(), AccountWork::Leave { user, group }).after(move |cx| {
        let memberships = &mut cx.ledger.footprint.memberships;
        memberships.entry(service).or_default().remove(&membership);
        memberships.retain(|_, given| !given.is_empty());
    })
}

fn memberships_of(service: &Service) -> Vec<Membership> {
    let mut all = Vec::new();
    for user in &service.prerequisites.users {
        all.extend(user.groups.iter().map(|group| Membership { user: user.name.clone(), group: group.clone() }));
    }
    all
}

/// All prerequisites are met, so no obstacle is left.
pub(super) fn conclude(cx: &mut Context<'_>) -> Vec<Step> {
    let to = &cx.run.transition.to;
    cx.memory.retry_pause.take_if(|_| to.is_whole());
    cx.memory.failing_sources.retain(|service, _| to.held.contains_key(service));
    Vec::new()
}

/// An obstacle ends an update. Any other list drops the rest of what it was doing for the service.
pub(super) fn meet_obstacle(cx: &mut Context<'_>, service: &str, obstacle: Obstacle) {
    if cx.run.course() != Course::Update {
        tracing::warn!(service, error = %obstacle, "the machine is not yet as the accepted services need it");
        cx.run.problems.push(obstacle.to_string());
        return cx.skip(service);
    }
    match &obstacle {
        Obstacle::Unreachable(why) => drop(cx.memory.failing_sources.insert(service.to_owned(), why.clone())),
        Obstacle::Temporary(_) | Obstacle::Refused { .. } => drop(cx.memory.failing_sources.remove(service)),
        // This try has not asked the sources.
        Obstacle::Busy => {}
    }
    let why = format!("the prerequisites of {service} are not met: {obstacle}");
    match obstacle {
        _ if cx.seen.is_stopping => cx.end(End::Interrupted),
        Obstacle::Busy => cx.wait("waits for the package manager".to_owned(), PAUSE),
        Obstacle::Unreachable(_) | Obstacle::Temporary(_) => try_later(cx, service, &why),
        Obstacle::Refused { output, .. } => {
            let mut refusal = Refusal::new(why, blame(service, FailureCause::Change));
            if !output.is_empty() {
                refusal.failure.steps.push(failed_step(service, "packages", output));
            }
            cx.refuse(refusal);
        }
    }
}

/// In a ring, a refusal would revert the commit. Otherwise it lets the other services go on.
fn try_later(cx: &mut Context<'_>, service: &str, why: &str) {
    let pause = BACKOFF.step_after(cx.memory.retry_pause);
    cx.memory.retry_pause = Some(pause);
    let why = format!("{why}; the agent tries again");
    if cx.run.transition.in_rings {
        cx.wait(why, pause);
    } else {
        cx.refuse(Refusal::new(why, blame(service, FailureCause::Other)).transient());
    }
}
