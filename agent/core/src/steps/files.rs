//! Compares the files of two plans, and puts the working copy and the installed files in place.
//!
//! On the way forward the working copy comes first, so that it tells a restarted agent whether anything has changed. On
//! the way back the installed files come first, because local edits may keep the working copy from moving.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::ReportState;

use super::{Context, End, Run, Step, units};
use crate::transition::{Course, Transition};
use crate::work::files::{Compared, Comparison, Desired, FileWork, Layers, Share, Undone};
use crate::work::node::{NewProbation, NodeWork};
use crate::work::units::FirewallWork;
use crate::{Entry, Event, Heads, PendingUpdate, Service, Work};

/// Finds the files that change, and the services that this affects.
pub(super) fn compare(cx: &mut Context<'_>) -> Vec<Step> {
    let transition = &cx.run.transition;
    let desired = match (transition.course, transition.way_back) {
        (Course::Resume, _) => Desired::Journal { fallback: Some(resumed_layers(cx)) },
        (Course::Rollback, _) => Desired::Journal { fallback: None },
        (Course::Return, Some(number)) => way_back(cx, number),
        _ => Desired::Layers(layers(cx)),
    };
    let comparison = Comparison {
        from: transition.from.clone(),
        to: transition.to.clone(),
        former: Arc::clone(&cx.run.from),
        plan: cx.plan(),
        withdrawn: cx.run.difference.withdrawn.clone(),
        desired,
        listed: transition.services.iter().chain(&cx.run.difference.redeclared).cloned().collect(),
    };
    vec![Step::of_node(FileWork::Compare(Box::new(comparison))).found(note_changes)]
}

/// Leaves the services alone that would have to load their files, and that the update does not load.
fn resumed_layers(cx: &Context<'_>) -> Layers {
    let mut layers = layers(cx);
    for service in cx.plan().services() {
        if service.loads() && !cx.run.transition.services.contains(&service.name) {
            layers.untouched.insert(service.name.clone());
        }
    }
    layers
}

fn way_back(cx: &Context<'_>, number: u64) -> Desired {
    let Transition { reverted, services, spared, .. } = &cx.run.transition;
    let returning = cx.ledger.way_back.returning().expect("a return lasts until the end of its list");
    let plan = cx.plan();
    let others = plan.services().iter().filter(|service| !services.contains(&service.name));
    let fallback = Layers {
        untouched: others.map(|service| service.name.clone()).collect(),
        keeps_own_files: cx.memory.settings.keeps_own_files,
        undone: Undone { is_everything: true, after: reverted.after.clone(), ..Undone::default() },
        ..Layers::default()
    };
    Desired::WayBack {
        number,
        has_journal: returning.entry.has_journal && !services.is_empty(),
        is_new: returning.is_new,
        after: reverted.after.clone(),
        spared: spared.clone(),
        fallback: (!returning.is_unrecorded()).then_some(fallback),
    }
}

pub(super) fn layers(cx: &Context<'_>) -> Layers {
    let run = &*cx.run;
    let Transition { course, to, reverted, .. } = &run.transition;
    let mut undone = Undone { after: reverted.after.clone(), ..Undone::default() };
    for (name, revert) in reverted.services.iter().filter(|(name, _)| !to.held.contains_key(*name)) {
        undone.paths.extend(revert.files.iter().cloned());
        undone.services.insert(name.clone());
    }
    for service in run.from.services().iter().filter(|one| one.runs_containers() && units::is_retired(cx, &one.name)) {
        undone.retired_containers.insert(service.name.clone());
    }
    let is_untouched = |runs: &Heads| match course {
        // A service that is held at the target's revisions has failed with the machine's own declaration.
        Course::Repair => runs.is_empty() || *runs == to.revisions,
        Course::Restore => runs.is_empty(),
        _ => true,
    };
    let forwarded = run.transition.forwarded();
    let held = to.held.iter().filter(|(name, _)| !forwarded.contains(name));
    Layers {
        untouched: held.filter(|(_, held)| is_untouched(&held.runs)).map(|(name, _)| name.clone()).collect(),
        is_limited: run.transition.is_limited && !run.difference.is_redeclared,
        only_lost: *course == Course::Restore,
        is_hypothetical: *course == Course::Trial,
        keeps_own_files: cx.memory.settings.keeps_own_files,
        undone,
        keep_as: run.transition.way_back,
    }
}

fn note_changes(cx: &mut Context<'_>, compared: Compared) {
    let Transition { course, services, .. } = &cx.run.transition;
    let is_affected = |name: &String| match course {
        Course::Resume | Course::Rollback => services.contains(name),
        Course::Return => services.contains(name) || compared.readers.contains(name),
        _ => {
            [&compared.installed, &compared.readers, &cx.run.difference.redeclared].iter().any(|set| set.contains(name))
        }
    };
    cx.run.affected = cx.plan().services().iter().filter(|service| is_affected(&service.name)).cloned().collect();
    if *course == Course::Return
        && let Some(returning) = cx.ledger.way_back.returning_mut()
    {
        returning.note_compared(&compared);
    }
    cx.run.problems.extend(compared.problem.clone());
    cx.run.compared = compared;
}

/// Ends a list that would change nothing, or comes too soon after the last one.
pub(super) fn end_if_needless(cx: &mut Context<'_>) -> Vec<Step> {
    let Transition { course, from, to, .. } = &cx.run.transition;
    let is_there = *course == Course::Restore || (from.runs_like(to) && cx.seen.tree == *to.tree());
    if is_there && cx.run.affected.is_empty() && !cx.run.compared.has_journal {
        cx.end(End::Unchanged);
        return vec![Step::of_node(FileWork::Finish)];
    }
    if *course == Course::Restore {
        return Vec::new();
    }
    if let Some(remaining) = debounce(cx) {
        cx.end(End::Postponed(remaining));
    }
    Vec::new()
}

/// Returns how long the affected services have to be spared another reload.
fn debounce(cx: &Context<'_>) -> Option<Duration> {
    let mut remaining = Duration::ZERO;
    for service in &cx.run.affected {
        if let Some(last) = cx.memory.switched.get(&service.name) {
            remaining = remaining.max((*last + service.debounce).saturating_duration_since(cx.seen.now.instant));
        }
    }
    (!remaining.is_zero() && !cx.run.transition.skips_debounce).then_some(remaining)
}

pub(super) fn stage(cx: &mut Context<'_>) -> Vec<Step> {
    let Transition { course, to, reverted, .. } = &cx.run.transition;
    let reason = if *course == Course::Trial { "trial run" } else { "update" };
    vec![Step::of_node(FileWork::Stage { heads: to.tree().clone(), reverted: reverted.paths.clone(), reason })]
}

/// Records all that an agent needs which is killed from now on, and then makes the installer's journal durable.
pub(super) fn begin(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in &cx.run.affected {
        for unit in &service.reloaded_units {
            steps.extend(units::for_firewall(cx, &service.name, unit, FirewallWork::NoteDeclared));
        }
    }
    steps.extend(cx.run.difference.forgotten.iter().cloned().map(note_abandoned));
    let begin = Step::of_node(FileWork::Begin).after(|cx| cx.run.has_begun = true);
    if !cx.run.course().can_fail() {
        steps.push(begin);
        return steps;
    }
    steps.push(Step::deciding("", record_beginning));
    steps.extend([Step::of_node(Work::Pass("agent.begun")), begin, Step::of_node(Work::Pass("agent.install-begun"))]);
    steps
}

/// Makes the journal durable that the comparison has made in the place of a lost one.
pub(super) fn begin_again(cx: &mut Context<'_>) -> Vec<Step> {
    if cx.run.compared.has_journal { vec![Step::of_node(FileWork::Begin)] } else { Vec::new() }
}

/// Records the units of a service that the update forgets, if it loses files with secrets.
fn note_abandoned(service: Arc<Service>) -> Step {
    Step::of(&service.name, FileWork::HasSecrets(service.install.clone())).found(move |cx, has_secrets: bool| {
        let footprint = &mut cx.ledger.footprint;
        footprint.abandoned.remove(&service.name);
        if has_secrets {
            footprint.abandoned.insert(service.name.clone(), footprint.units_of(&service));
        }
    })
}

fn record_beginning(cx: &mut Context<'_>) {
    cx.announce(ReportState::Checked, String::new());
    // Other services may be set up or stopped before their turn.
    let gets_only_files = |service: &&Arc<Service>| {
        service.prerequisites.setup.is_empty() && !cx.run.difference.redeclared.contains(&service.name)
    };
    cx.memory.unloaded = cx.run.affected.iter().filter(gets_only_files).map(|service| service.name.clone()).collect();
    if let Some(entry) = cx.run.entry.take() {
        let entry = completed(entry, cx);
        cx.ledger.way_back.add(entry);
    }
    let loading = cx.run.affected.iter().filter(|service| service.loads());
    let services: Vec<String> = loading.map(|service| service.name.clone()).collect();
    if !services.is_empty() || cx.run.compared.has_journal {
        cx.ledger.record.pending = Some(pending_update(&cx.run.transition, services, &cx.seen.tree));
        cx.ledger.progress = cx.run.progress.take();
    }
}

/// Returns the entry of the way back with what the update is going to change.
fn completed(mut entry: Entry, cx: &Context<'_>) -> Entry {
    let Run { affected, difference, compared, broken, .. } = &*cx.run;
    entry.services = affected.iter().map(|service| service.name.clone()).collect();
    entry.stopped = difference.stopping.iter().cloned().collect();
    let reverted = &cx.run.transition.reverted;
    for earlier in cx.ledger.way_back.entries().iter().filter(|earlier| reverted.entries.contains(&earlier.number)) {
        entry.reverted.extend(earlier.services.iter().filter(|name| reverted.services.contains_key(*name)).cloned());
    }
    let judged: Vec<String> = entry.services.iter().chain(entry.inherited()).cloned().collect();
    let working = &cx.seen.working - broken;
    entry.worked = judged.iter().filter(|name| working.contains(*name)).cloned().collect();
    entry.ties = cx.run.progress.clone().filter(|_| entry.in_rings).map(Box::new);
    // Each service is listed after those that it names.
    for service in difference.plan.services().iter().filter(|service| !judged.contains(&service.name)) {
        let cause_of = |name| judged.iter().find(|changed| *changed == name).or(entry.dependants.get(name));
        if let Some(cause) = service.after.iter().find_map(cause_of).cloned() {
            entry.dependants.insert(service.name.clone(), cause);
        }
    }
    entry.dependants.retain(|name, _| working.contains(name));
    entry.services.extend(difference.redeclared.iter().filter(|name| difference.plan.get(name).is_none()).cloned());
    entry.has_journal = compared.has_journal;
    entry.needs_tree = difference.is_redeclared || !compared.readers.is_empty() || compared.changes_documents;
    entry
}

/// Returns the record of a transition. `tree` is where the working copy is.
pub(crate) fn pending_update(transition: &Transition, services: Vec<String>, tree: &Heads) -> PendingUpdate {
    let Transition { serial, from, to, .. } = transition;
    PendingUpdate {
        serial: *serial,
        to: to.revisions.clone(),
        partial: (!to.is_whole()).then(|| to.clone()),
        from: if from.is_empty() { tree.clone() } else { from.tree().clone() },
        services,
        failure: None,
    }
}

pub(super) fn install(_: &mut Context<'_>) -> Vec<Step> {
    let install = Step::of_node(FileWork::Install { is_repeated: false }).on_any_answer(|cx, event| {
        let Event::Refused(refusal) = event else { return };
        cx.refuse(refusal);
        if !cx.run.course().can_fail() {
            // No rollback follows.
            cx.next(vec![Step::of_node(FileWork::Restore(Share::All)), Step::of_node(FileWork::Forget(Share::All))]);
        }
        cx.next(vec![Step::of_node(FileWork::AwaitExchange)]);
    });
    vec![Step::of_node(FileWork::Exchange), install, Step::listing("", end_switch)]
}

/// Installs the files from before an accepted update.
pub(super) fn install_former(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = vec![Step::of_node(FileWork::Install { is_repeated: true })];
    if let Some(heads) = cx.run.transition.tree.clone().filter(|heads| *heads != cx.seen.tree) {
        steps.push(Step::of_node(FileWork::MoveBack { heads, drops_edits: true }));
    }
    steps.push(Step::listing("", end_switch));
    steps
}

/// Puts the files back that the pending update has replaced.
pub(super) fn restore(cx: &mut Context<'_>) -> Vec<Step> {
    let restore = Step::of_node(FileWork::Restore(share(cx.run)));
    let mut steps = vec![restore.found(|cx, has_restored| cx.run.has_restored = has_restored)];
    if let Some(heads) = cx.run.transition.tree.clone() {
        steps.push(Step::of_node(FileWork::MoveBack { heads, drops_edits: false }).on_any_answer(|cx, event| {
            let Event::Refused(refusal) = event else { return };
            cx.run.conflict = Some(refusal.failure.message);
            if cx.run.transition.is_partial {
                // The services that stay would run beside a working copy that belongs to no plan.
                cx.end(End::Reached);
            }
        }));
    }
    steps.push(Step::listing("", end_switch));
    steps
}

/// Returns the part of the installation that a rollback takes back.
fn share(run: &Run) -> Share {
    let Transition { from, to, is_partial, .. } = &run.transition;
    if !is_partial {
        return Share::All;
    }
    let mut entries = [run.from.entries(), run.to.entries()].concat();
    entries.retain(|entry| to.held.contains_key(&entry.service) && !from.held.contains_key(&entry.service));
    Share::Of(entries)
}

/// Makes systemd and the readers of the working copy see the files.
fn end_switch(cx: &mut Context<'_>) -> Vec<Step> {
    for service in &cx.run.affected {
        cx.memory.switched.insert(service.name.clone(), cx.seen.now.instant);
    }
    if cx.run.course() == Course::Rollback && !cx.run.has_gone_back() {
        cx.run.affected.clear();
    }
    cx.announce(ReportState::Applied, String::new());
    let mut steps = Vec::new();
    if cx.memory.settings.reloads {
        steps.push(units::read_files(cx));
    }
    steps.push(Step::of_node(FileWork::AwaitExchange));
    steps
}

/// Ends an installation whose files stay.
pub(super) fn finish(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = vec![
        Step::of_node(FileWork::Finish).found(|cx, remarks: Vec<String>| {
            cx.run.remarks = [remarks, std::mem::take(&mut cx.memory.remarks)].concat();
        }),
        Step::of_node(Work::Pass("agent.install-recorded")),
    ];
    // Before the update is accepted, so that no report about it lacks them.
    if cx.memory.settings.reloads && matches!(cx.run.course(), Course::Update | Course::Resume) {
        steps.push(Step::of_node(NodeWork::Probations(probations(cx.run))));
    }
    steps
}

/// A change of `health` needs no reload, so it does not make a service affected. It needs a probe all the same.
fn probations(run: &Run) -> BTreeMap<String, Option<NewProbation>> {
    let has_other_health =
        |service: &&Arc<Service>| run.from.get(&service.name).is_some_and(|former| former.health() != service.health());
    let mut probations = BTreeMap::new();
    for service in run.affected.iter().chain(run.to.services().iter().filter(has_other_health)) {
        let is_testable = service.health().is_some() && !service.is_idle && !service.health_depends_on_users;
        let from = run.transition.from.of(&service.name).clone();
        let has_worked = !from.is_empty() && run.healthy.contains(&service.name) && !run.broken.contains(&service.name);
        let probation = NewProbation { from, to: run.transition.to.of(&service.name).clone(), has_worked };
        probations.insert(service.name.clone(), is_testable.then_some(probation));
    }
    probations
}

/// Ends the installation of the files that a rollback has restored.
pub(super) fn forget(cx: &mut Context<'_>) -> Vec<Step> {
    vec![Step::of_node(FileWork::Forget(share(cx.run)))]
}
