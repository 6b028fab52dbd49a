//! Reads the two plans of a list, compares them, and finds out what ties their services.
//!
//! Invariant: no plan has commands of `services.toml` that the servers have not cleared, except the one that an update or
//! a trial run is about to have cleared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ec_wire::changes::NodeChanges;

use super::{Context, Step};
use crate::difference::Difference;
use crate::revisions::revision_in;
use crate::ties::{self, ServiceTies, Survey};
use crate::transition::{Course, Transition};
use crate::work::node::NodeWork;
use crate::work::queries::Query;
use crate::{Event, Footprint, Heads, NodeRevisions, Progress, Services, Work};

/// Makes the accepted plan that of the list, and has its services probed.
pub(crate) fn read_accepted(cx: &mut Context<'_>) -> Vec<Step> {
    vec![Step::of_node(accepted_plan(cx, cx.ledger.accepted())).then(|cx, plan: Arc<Services>| {
        cx.run.from = Arc::clone(&plan);
        cx.run.to = Arc::clone(&plan);
        cx.run.difference.plan = Arc::clone(&plan);
        cx.run.transition.to = cx.ledger.accepted();
        cx.memory.plan = Arc::clone(&plan);
        cx.ledger.unverified.retain(|name, _| plan.get(name).is_some());
        vec![Step::of_node(NodeWork::Watch(plan))]
    })]
}

pub(super) fn read_from(cx: &mut Context<'_>) -> Vec<Step> {
    let from = cx.run.transition.from.clone();
    let query = if cx.run.course() == Course::Rollback { cleared_plan(cx, from) } else { accepted_plan(cx, from) };
    let mut steps = vec![Step::of_node(query).found(|cx, plan| cx.run.from = plan)];
    if cx.ledger.record.pending.as_ref().is_some_and(|pending| pending.failure.is_some()) {
        steps.insert(0, Step::of_node(Work::Pass("agent.failed")));
    }
    steps
}

pub(super) fn read_to(cx: &mut Context<'_>) -> Vec<Step> {
    let revisions = cx.run.transition.to.clone();
    let query = match cx.run.course() {
        Course::Update | Course::Trial => {
            Query::Services { revisions, is_managed: cx.memory.settings.is_managed, is_strict: true }
        }
        Course::Rollback if !cx.run.transition.is_partial => accepted_plan(cx, cx.ledger.accepted()),
        Course::Resume | Course::Rollback | Course::Return => cleared_plan(cx, revisions),
        Course::Repair | Course::Restore | Course::Stay => accepted_plan(cx, revisions),
    };
    vec![Step::of_node(query).found(|cx, plan| cx.run.to = plan)]
}

/// Decides which of the services that leave are withdrawn.
pub(super) fn compare(cx: &mut Context<'_>) -> Vec<Step> {
    let footprint = &cx.ledger.footprint;
    let transition = &cx.run.transition;
    let is_withdrawn = |name: &str| match transition.course {
        Course::Update | Course::Resume => footprint.withdraws || footprint.withdrawn.iter().any(|one| one == name),
        Course::Return => transition.services.iter().any(|one| one == name),
        Course::Rollback => true,
        Course::Repair | Course::Restore | Course::Trial | Course::Stay => false,
    };
    cx.run.difference = Difference::between(&cx.run.from, &cx.run.to, is_withdrawn);
    if cx.run.course() == Course::Update {
        // The units of new packages have to start, also where no declaration has changed.
        let mut must_load = std::mem::take(&mut cx.memory.got_packages);
        must_load.extend(cx.memory.repaired.iter().cloned());
        for service in cx.run.to.services().iter().filter(|service| cx.ledger.is_guessed(&service.name)) {
            must_load.insert(service.name.clone());
        }
        for name in must_load {
            if cx.run.to.runs(&name) && !cx.run.transition.to.held.contains_key(&name) {
                cx.run.difference.redeclared.insert(name);
            }
        }
    }
    Vec::new()
}

/// Lets the services of an update fail one by one, if the servers allow that. Without their answer, all are one group.
pub(super) fn ask_for_ties(cx: &mut Context<'_>) -> Vec<Step> {
    let transition = &cx.run.transition;
    let is_one_group = cx.run.affected.len() < 2 || is_one_commit(transition) || !transition.forwarded().is_empty();
    // A failure in the hold must then not bring the reverted files back, so the service has to fail alone.
    let has_missed_stop = transition.in_rings && !transition.reverted.entries.is_empty();
    if !transition.follows_servers || (is_one_group && !has_missed_stop) {
        return Vec::new();
    }
    let from = cx.ledger.way_back.running(transition.from.clone());
    let request = ties::request(&from, &transition.to.revisions);
    vec![Step::of_node(Query::Changes(request)).found(|cx, changes: Option<NodeChanges>| {
        let Some(changes) = changes.filter(|changes| changes.partial && changes.commits.is_some()) else { return };
        let mut survey = survey_of(changes, &cx.run.from, &cx.run.to, &cx.ledger.footprint);
        for (name, others) in &cx.run.compared.shares_paths {
            survey.services.entry(name.clone()).or_default().partners.clone_from(others);
        }
        for service in &cx.run.affected {
            let others =
                cx.run.affected.iter().filter(|other| other.name != service.name && other.shares_unit(service));
            survey
                .services
                .entry(service.name.clone())
                .or_default()
                .partners
                .extend(others.map(|one| one.name.clone()));
        }
        cx.run.progress = Some(Progress {
            serial: cx.run.transition.serial,
            from,
            to: cx.run.transition.to.clone(),
            survey,
            affected: cx.run.affected.iter().map(|service| service.name.clone()).collect(),
            passed: BTreeMap::new(),
            boot_id: cx.memory.settings.boot_id.clone(),
        });
    })]
}

/// Returns the steps that find out what ties the services of the accepted plan and of a target.
pub(crate) fn survey(target: Heads) -> Vec<Step> {
    survey_up_to(target.clone(), target)
}

/// Like [`survey`], for an edit that is not committed. The list's answer names the services that the edit changes.
pub(crate) fn survey_of_edit(committed: Heads, edited: Heads) -> Vec<Step> {
    let mut steps = survey_up_to(committed.clone(), edited.clone());
    let compare = Step::of_node(Query::ChangedServices { before: committed, after: edited });
    steps.push(compare.found(|cx, changed: BTreeSet<String>| cx.run.answer = Some(Event::Names(changed))));
    steps
}

/// The servers are asked for the commits up to `committed`.
fn survey_up_to(committed: Heads, target: Heads) -> Vec<Step> {
    let ask = move |cx: &mut Context<'_>| {
        let running = cx.ledger.way_back.running(cx.ledger.accepted());
        let request = ties::request(&running, &committed);
        let revisions = NodeRevisions::whole(target);
        let plan = Query::Services { revisions, is_managed: cx.memory.settings.is_managed, is_strict: false };
        vec![
            Step::of_node(plan).found(|cx, plan| cx.run.to = plan),
            Step::of_node(Query::Changes(request)).found(|cx, changes: Option<NodeChanges>| {
                let footprint = &cx.ledger.footprint;
                cx.run.survey = changes.map(|changes| survey_of(changes, &cx.memory.plan, &cx.run.to, footprint));
            }),
        ]
    };
    vec![Step::listing("", ask)]
}

fn survey_of(changes: NodeChanges, accepted: &Services, desired: &Services, footprint: &Footprint) -> Survey {
    let mut services: BTreeMap<String, ServiceTies> = BTreeMap::new();
    for service in accepted.services().iter().chain(desired.services()) {
        let ties = services.entry(service.name.clone()).or_default();
        ties.after.extend(service.after.iter().cloned());
        ties.reads_working_copy |= !service.paths.is_empty();
        ties.is_planned = footprint.is_active || !service.is_managed();
    }
    Survey { changes, services }
}

/// Whether one commit is the cause of all changes, and so ties all affected services.
fn is_one_commit(transition: &Transition) -> bool {
    let Transition { from, to, is_limited, is_install_due, .. } = transition;
    let distances = to.revisions.iter().map(|(repo, head)| head.revision.abs_diff(revision_in(&from.revisions, repo)));
    *is_limited && !is_install_due && distances.sum::<u64>() == 1
}

fn accepted_plan(cx: &Context<'_>, revisions: NodeRevisions) -> Query {
    Query::Services { revisions, is_managed: cx.ledger.footprint.is_active, is_strict: false }
}

/// Asks for the plan of revisions that a transition has begun with.
fn cleared_plan(cx: &Context<'_>, revisions: NodeRevisions) -> Query {
    let is_managed = cx.memory.settings.is_managed && cx.ledger.footprint.is_cleared(&revisions.revisions);
    Query::Services { revisions, is_managed, is_strict: false }
}
