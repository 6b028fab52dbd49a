//! Reads the two plans of a list, and compares them.
//!
//! Invariant: no plan has commands of `services.toml` that the servers have not cleared, except the one that an update or
//! a trial run is about to have cleared.

use std::sync::Arc;

use ec_wire::GLOBAL;

use crate::claims::Departure;
use crate::difference::Difference;
use crate::machine::{Account, Context};
use crate::transition::{Course, Transition};
use crate::work::commands::{Command, CommandKind};
use crate::work::files::Compared;
use crate::work::node::NodeWork;
use crate::{Halt, NodeRevisions, Service, Services, Setback};

/// A transition, and the plans of its two sides. They are empty until its list has read them.
pub(crate) struct Plans {
    pub(crate) transition: Transition,
    pub(crate) from: Arc<Services>,
    pub(crate) to: Arc<Services>,
}

/// What the way from one plan to another changes.
pub(super) struct Change<'a> {
    pub(super) plans: &'a Plans,
    pub(super) difference: Difference,
    /// Empty until `files::compare`, like `affected`.
    pub(super) compared: Compared,
    /// In the order of their reloads.
    pub(super) affected: Vec<Arc<Service>>,
}

impl Plans {
    pub(crate) fn unread(transition: Transition) -> Self {
        Self { transition, from: Arc::default(), to: Arc::default() }
    }

    pub(crate) fn course(&self) -> Course {
        self.transition.course
    }

    /// Whether the list leaves a service at other revisions than the rest.
    pub(super) fn holds(&self, service: &str) -> bool {
        self.transition.to.held.contains_key(service)
    }

    /// Whether the target has a revert that changes a service.
    pub(super) fn reverts(&self, service: &str) -> bool {
        self.transition.reverted.services.contains_key(service)
    }

    /// Says why the list takes something of a service out of the plan.
    pub(super) fn departure(&self, service: &str) -> Departure {
        if self.course() == Course::Rollback {
            Departure::Failed
        } else if self.course() == Course::Return || self.reverts(service) {
            Departure::Reverted
        } else {
            self.departure_by_commit(service)
        }
    }

    /// The same, if the cause is an ordinary commit.
    pub(super) fn departure_by_commit(&self, service: &str) -> Departure {
        if self.to.get(service).is_some() {
            Departure::KeyDropped
        } else if self.from.get(service).is_some_and(|former| former.retires) {
            Departure::Retired
        } else {
            Departure::ServiceDropped
        }
    }
}

/// Begins a list that leaves the accepted plan as it is, and has its services probed. `serial` is that of the target
/// which commands are told about.
pub(crate) async fn read_accepted(cx: &mut Context<'_>, serial: u64) -> Result<Plans, Halt> {
    cx.account = Account::default();
    let accepted = cx.ledger.accepted();
    let plan = accepted_plan(cx, &accepted).await?;
    cx.memory.plan = Arc::clone(&plan);
    cx.ledger.unverified.retain(|name, _| plan.get(name).is_some());
    cx.change_node(NodeWork::Watch(Arc::clone(&plan))).await?;
    let transition = Transition { serial, to: accepted, ..Transition::default() };
    Ok(Plans { transition, from: Arc::clone(&plan), to: plan })
}

pub(super) async fn read(cx: &mut Context<'_>, plans: &mut Plans) -> Result<(), Setback> {
    plans.from = read_from(cx, &plans.transition).await?;
    plans.to = read_to(cx, &plans.transition).await?;
    Ok(())
}

pub(super) async fn read_from(cx: &mut Context<'_>, transition: &Transition) -> Result<Arc<Services>, Halt> {
    if cx.ledger.record.pending.as_ref().is_some_and(|pending| pending.failure.is_some()) {
        cx.pass("agent.failed").await?;
    }
    match transition.course {
        Course::Rollback => cleared_plan(cx, &transition.from).await,
        _ => accepted_plan(cx, &transition.from).await,
    }
}

pub(super) async fn read_to(cx: &mut Context<'_>, transition: &Transition) -> Result<Arc<Services>, Setback> {
    let revisions = &transition.to;
    Ok(match transition.course {
        Course::Update | Course::Trial => cx.read_desired_plan(revisions, cx.memory.settings.is_managed).await?,
        Course::Rollback if !transition.is_partial => accepted_plan(cx, &cx.ledger.accepted()).await?,
        Course::Resume | Course::Rollback | Course::Return => cleared_plan(cx, revisions).await?,
        Course::Repair | Course::Restore | Course::Stay => accepted_plan(cx, revisions).await?,
    })
}

async fn accepted_plan(cx: &mut Context<'_>, revisions: &NodeRevisions) -> Result<Arc<Services>, Halt> {
    cx.read_plan(revisions, cx.ledger.footprint.is_active).await
}

/// Reads the plan of revisions that a transition has begun with.
async fn cleared_plan(cx: &mut Context<'_>, revisions: &NodeRevisions) -> Result<Arc<Services>, Halt> {
    let is_managed = cx.memory.settings.is_managed && cx.ledger.footprint.is_cleared(&revisions.revisions);
    cx.read_plan(revisions, is_managed).await
}

/// Compares the declarations, and decides which of the services that leave are withdrawn.
pub(super) fn compare<'p>(cx: &mut Context<'_>, plans: &'p Plans) -> Change<'p> {
    let footprint = &cx.ledger.footprint;
    let is_withdrawn = |name: &str| match plans.course() {
        Course::Update | Course::Resume => footprint.withdraws || footprint.withdrawn.iter().any(|one| one == name),
        Course::Return => plans.transition.services.iter().any(|one| one == name),
        Course::Rollback => true,
        Course::Repair | Course::Restore | Course::Trial | Course::Stay => false,
    };
    let mut difference = Difference::between(&plans.from, &plans.to, is_withdrawn);
    if plans.course() == Course::Update {
        // The units of new packages have to start, also where no declaration has changed.
        let mut must_load = std::mem::take(&mut cx.memory.got_packages);
        must_load.extend(cx.memory.repaired.iter().cloned());
        for service in plans.to.running().filter(|service| !plans.holds(&service.name)) {
            if must_load.contains(&service.name) || cx.ledger.is_guessed(&service.name) {
                difference.redeclared.insert(service.name.clone());
            }
        }
    }
    Change { plans, difference, compared: Compared::default(), affected: Vec::new() }
}

impl<'a> Change<'a> {
    /// Returns the change of a list that leaves the accepted plan as it is.
    pub(super) fn none(accepted: &'a Plans) -> Self {
        let difference = Difference { plan: Arc::clone(&accepted.to), ..Difference::default() };
        Self { plans: accepted, difference, compared: Compared::default(), affected: Vec::new() }
    }

    pub(super) fn transition(&self) -> &'a Transition {
        &self.plans.transition
    }

    pub(super) fn course(&self) -> Course {
        self.plans.course()
    }

    /// Returns the services that count while the list runs.
    pub(super) fn plan(&self) -> &Arc<Services> {
        &self.difference.plan
    }

    pub(super) fn affected_names(&self) -> Vec<String> {
        self.affected.iter().map(|service| service.name.clone()).collect()
    }

    pub(super) fn has_files(&self, service: &Service) -> bool {
        !service.is_idle && !self.compared.emptied.contains(&service.name)
    }

    /// Returns the affected services, without those that have no file to check.
    pub(super) fn with_files(&self) -> Vec<&Arc<Service>> {
        self.affected.iter().filter(|service| self.has_files(service) || self.relies_on_guests(&service.name)).collect()
    }

    /// Whether guests change the files of a program that had none of its own. If it runs, it has to accept them.
    pub(super) fn relies_on_guests(&self, service: &str) -> bool {
        let Plans { from, to, .. } = self.plans;
        self.compared.with_guests.contains(service) && !from.runs(service) && to.get(service).is_some()
    }

    pub(super) fn loads_nothing(&self, service: &Service) -> bool {
        service.is_idle && !self.relies_on_guests(&service.name)
    }

    /// Returns the revision after which the list takes changes of a service back, or 0 for all that it changes.
    pub(super) fn undoes(&self, service: &Service) -> Option<u64> {
        if self.loads_nothing(service) || self.course().leads_back() {
            return Some(0);
        }
        let after = self.transition().reverted.after.iter().find(|(repo, _)| *repo != GLOBAL);
        self.plans.reverts(&service.name).then_some(after.map_or(0, |(_, revision)| *revision))
    }

    pub(super) fn command(&self, service: &Arc<Service>, kind: CommandKind) -> Command {
        let target = self.transition().target_of(&service.name);
        Command { service: Arc::clone(service), target, undoes: self.undoes(service), kind }
    }
}
