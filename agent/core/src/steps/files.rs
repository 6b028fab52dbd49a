//! Compares the files of two plans, and puts the working copy and the installed files in place.
//!
//! On the way forward the working copy comes first, so that it tells a restarted agent whether anything has changed. On
//! the way back the installed files come first, because local edits may keep the working copy from moving.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::ReportState;

use super::{Change, Plans, units};
use crate::machine::Context;
use crate::transition::{Course, Transition};
use crate::work::files::{Comparison, Desired, FileWork, Layers, Share, Undone};
use crate::work::units::FirewallWork;
use crate::{Entry, Failure, Halt, Heads, PendingUpdate, Progress, Refusal, Setback};

/// What a rollback has achieved.
#[derive(Default)]
pub(crate) struct Restored {
    /// It has found installed files to restore.
    pub(crate) has_files: bool,
    /// Why local edits keep it from moving the working copy.
    pub(crate) conflict: Option<String>,
}

impl Restored {
    /// Whether it has given the services anything earlier to load.
    pub(crate) fn has_gone_back(&self, rollback: &Transition) -> bool {
        self.has_files || (rollback.has_earlier_revision() && self.conflict.is_none())
    }
}

/// Finds the files that change, and the services that this affects.
pub(super) async fn compare<'p>(cx: &mut Context<'_>, mut change: Change<'p>) -> Result<Change<'p>, Setback> {
    let transition = change.transition();
    let desired = match (transition.course, transition.way_back) {
        (Course::Resume, _) => Desired::Journal { fallback: Some(resumed_layers(cx, &change)) },
        (Course::Rollback, _) => Desired::Journal { fallback: None },
        (Course::Return, Some(number)) => way_back(cx, &change, number),
        _ => Desired::Layers(changed_layers(cx, &change)),
    };
    let comparison = Comparison {
        from: transition.from.clone(),
        to: transition.to.clone(),
        former: Arc::clone(&change.plans.from),
        plan: Arc::clone(change.plan()),
        withdrawn: change.difference.withdrawn.clone(),
        desired,
        listed: transition.services.iter().chain(&change.difference.redeclared).cloned().collect(),
    };
    change.compared = cx.compare(comparison).await?;
    change.affected = change.plan().services().iter().filter(|one| is_affected(&change, &one.name)).cloned().collect();

    cx.account.affected = change.affected_names();
    cx.account.problems.extend(change.compared.problem.clone());
    if transition.course == Course::Return
        && let Some(returning) = cx.ledger.way_back.returning_mut()
    {
        returning.note_compared(&change.compared);
    }
    if transition.course != Course::Trial {
        cx.machine.end_runs(cx.account.affected.iter().chain(&change.difference.redeclared).cloned().collect()).await;
    }
    Ok(change)
}

fn is_affected(change: &Change<'_>, service: &String) -> bool {
    let is_listed = change.transition().services.contains(service);
    let is_reader = change.compared.readers.contains(service);
    match change.course() {
        Course::Resume | Course::Rollback => is_listed,
        Course::Return => is_listed || is_reader,
        _ => is_reader || change.compared.installed.contains(service) || change.difference.redeclared.contains(service),
    }
}

/// Leaves the services alone that would have to load their files, and that the update does not load.
fn resumed_layers(cx: &Context<'_>, change: &Change<'_>) -> Layers {
    let mut layers = changed_layers(cx, change);
    for service in change.plan().services() {
        if service.loads() && !change.transition().services.contains(&service.name) {
            layers.untouched.insert(service.name.clone());
        }
    }
    layers
}

fn way_back(cx: &Context<'_>, change: &Change<'_>, number: u64) -> Desired {
    let Transition { reverted, services, spared, .. } = change.transition();
    let returning = cx.ledger.way_back.returning().expect("a return lasts until the end of its list");
    let others = change.plan().services().iter().filter(|service| !services.contains(&service.name));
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

fn changed_layers(cx: &Context<'_>, change: &Change<'_>) -> Layers {
    let mut layers = layers(cx, change.transition());
    layers.is_limited &= !change.difference.is_redeclared;
    for service in change.plans.from.services() {
        if service.runs_containers() && units::is_retired(cx, change, &service.name) {
            layers.undone.retired_containers.insert(service.name.clone());
        }
    }
    layers
}

/// Returns how the files of the layers are planned, as far as that is known before the declarations are compared.
pub(super) fn layers(cx: &Context<'_>, transition: &Transition) -> Layers {
    let Transition { course, to, reverted, .. } = transition;
    let mut undone = Undone { after: reverted.after.clone(), ..Undone::default() };
    for (name, revert) in reverted.services.iter().filter(|(name, _)| !to.held.contains_key(*name)) {
        undone.paths.extend(revert.files.iter().cloned());
        undone.services.insert(name.clone());
    }
    let is_untouched = |name: &str, runs: &Heads| match course {
        // A service that is held at the target's revisions has failed with the machine's own declaration.
        Course::Repair => runs.is_empty() || runs == to.due(name),
        Course::Restore => runs.is_empty(),
        _ => true,
    };
    let untouched = to.held.iter().filter(|(name, held)| is_untouched(name, &held.runs));
    Layers {
        untouched: untouched.map(|(name, _)| name.clone()).collect(),
        is_limited: transition.is_limited,
        only_lost: *course == Course::Restore,
        is_hypothetical: *course == Course::Trial,
        keeps_own_files: cx.memory.settings.keeps_own_files,
        undone,
        keep_as: transition.way_back,
    }
}

/// Whether the list would change nothing.
pub(super) fn is_needless(cx: &Context<'_>, change: &Change<'_>) -> bool {
    let Transition { course, from, to, .. } = change.transition();
    let is_there = *course == Course::Restore || (from.runs_like(to) && cx.seen.tree == *to.tree());
    is_there && change.affected.is_empty() && !change.compared.has_journal
}

pub(super) async fn end_needless(cx: &mut Context<'_>) -> Result<(), Halt> {
    cx.finish().await?;
    cx.change_files(FileWork::Abandon).await
}

/// Postpones a list that comes too soon after the last reload of an affected service.
pub(super) fn debounce(cx: &Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    let mut remaining = Duration::ZERO;
    for service in &change.affected {
        if let Some(last) = cx.memory.switched.get(&service.name) {
            remaining = remaining.max((*last + service.debounce).saturating_duration_since(cx.seen.now.instant));
        }
    }
    if remaining.is_zero() || change.transition().skips_debounce { Ok(()) } else { Err(Halt::Postponed(remaining)) }
}

pub(super) async fn stage(cx: &mut Context<'_>, transition: &Transition) -> Result<(), Setback> {
    let reason = if transition.course == Course::Trial { "trial run" } else { "update" };
    cx.stage(transition.to.tree(), &transition.reverted.paths, reason).await
}

/// Discards what a list has compared and staged. After a failure, its rollback needs that, and after an error the attempt
/// discards it.
pub(crate) async fn abandon(cx: &mut Context<'_>, setback: &Setback) -> Result<(), Halt> {
    match setback {
        Setback::Failed(_) | Setback::Halt(Halt::Error(_)) => Ok(()),
        Setback::Refused(_) | Setback::Halt(_) => cx.change_files(FileWork::Abandon).await,
    }
}

/// Returns what a refusal is once files may have changed.
pub(crate) fn failed_after(cx: &Context<'_>, refusal: Refusal) -> Failure {
    let mut failure = refusal.failure;
    failure.steps.splice(..0, cx.account.reports.clone());
    failure
}

/// Records all that an agent needs which is killed from now on, and then makes the installer's journal durable. `broken`
/// are the services that failed their probes just before the update.
pub(super) async fn begin_update(
    cx: &mut Context<'_>,
    change: &Change<'_>,
    progress: Option<Progress>,
    broken: &BTreeSet<String>,
) -> Result<(), Halt> {
    note_former(cx, change).await?;
    record_beginning(cx, change, progress, broken);
    let begun = begin_recorded(cx).await;
    if begun.is_err() {
        cx.ledger.forget_unbegun();
    }
    begun?;
    cx.pass("agent.install-begun").await
}

async fn begin_recorded(cx: &mut Context<'_>) -> Result<(), Halt> {
    cx.pass("agent.begun").await?;
    begin_journal(cx).await
}

/// Begins an installation that no rollback follows.
pub(super) async fn begin(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    note_former(cx, change).await?;
    begin_journal(cx).await
}

/// Makes the journal durable that the comparison has made in the place of a lost one.
pub(super) async fn begin_again(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    if change.compared.has_journal { begin_journal(cx).await } else { Ok(()) }
}

async fn begin_journal(cx: &mut Context<'_>) -> Result<(), Halt> {
    cx.make_durable_unless_returning()?;
    cx.change_files(FileWork::Begin).await
}

/// Notes what only the files that are about to be replaced can say.
async fn note_former(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    for unit in change.affected.iter().flat_map(|service| &service.reloaded_units) {
        units::keep_rules(cx, unit, FirewallWork::NoteDeclared).await?;
    }
    // A service that the update forgets loses its files with secrets, and its units run on.
    for service in &change.difference.forgotten {
        let has_secrets = cx.has_secrets(&service.install).await?;
        let footprint = &mut cx.ledger.footprint;
        footprint.abandoned.remove(&service.name);
        if has_secrets {
            footprint.abandoned.insert(service.name.clone(), footprint.units_of(service));
        }
    }
    Ok(())
}

fn record_beginning(cx: &mut Context<'_>, change: &Change<'_>, progress: Option<Progress>, broken: &BTreeSet<String>) {
    let transition = change.transition();
    cx.announce(transition, ReportState::Checked, String::new());
    cx.memory.unloaded.clear();
    for service in &change.affected {
        // Other services may be set up or stopped before their turn.
        if service.prerequisites.setup.is_empty() && !change.difference.redeclared.contains(&service.name) {
            cx.memory.unloaded.insert(service.name.clone());
        }
    }
    if let Some(mut entry) = transition.entry.clone() {
        complete_entry(cx, change, &mut entry, &(&cx.seen.working - broken));
        let is_probed = change.affected.iter().any(|one| one.health().is_some() && entry.worked.contains(&one.name));
        if entry.in_rings || is_probed {
            entry.ties = progress.clone().map(Box::new);
        }
        if entry.in_rings || is_probed || !entry.unconfirmed.is_empty() {
            cx.ledger.way_back.add(entry);
        }
    }
    let loading = change.affected.iter().filter(|service| service.loads());
    let services: Vec<String> = loading.map(|service| service.name.clone()).collect();
    if !services.is_empty() || change.compared.has_journal {
        cx.ledger.record.pending = Some(pending_update(transition, services, &cx.seen.tree));
        cx.ledger.progress = progress;
    }
}

/// Adds to the entry of the way back what the update is going to change.
fn complete_entry(cx: &Context<'_>, change: &Change<'_>, entry: &mut Entry, working: &BTreeSet<String>) {
    let Change { difference, compared, .. } = change;
    entry.services = change.affected_names();
    entry.stopped = difference.stopping.iter().cloned().collect();
    let reverted = &change.transition().reverted;
    for earlier in cx.ledger.way_back.entries().iter().filter(|earlier| reverted.entries.contains(&earlier.number)) {
        entry.reverted.extend(earlier.services.iter().filter(|name| reverted.services.contains_key(*name)).cloned());
    }
    let judged: Vec<String> = entry.services.iter().chain(entry.inherited()).cloned().collect();
    entry.worked = judged.iter().filter(|name| working.contains(*name)).cloned().collect();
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
}

/// Returns the record of a transition. `tree` is where the working copy is.
pub(crate) fn pending_update(transition: &Transition, services: Vec<String>, tree: &Heads) -> PendingUpdate {
    let Transition { serial, from, to, .. } = transition;
    PendingUpdate {
        serial: *serial,
        to: to.revisions.clone(),
        partial: (!to.is_uniform()).then(|| to.clone()),
        from: if from.is_empty() { tree.clone() } else { from.tree().clone() },
        services,
        failure: None,
    }
}

pub(super) async fn install(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Setback> {
    cx.change_files(FileWork::Exchange).await?;
    let refusal = match cx.install().await {
        Ok(()) => {
            note_switch(cx, change);
            return Ok(end_switch(cx, change).await?);
        }
        Err(Setback::Refused(refusal)) => *refusal,
        Err(other) => return Err(other),
    };
    cx.change_files(FileWork::AwaitExchange).await?;
    if !change.course().can_fail() {
        // No rollback follows.
        cx.restore(Share::All).await?;
        cx.change_files(FileWork::Forget(Share::All)).await?;
    }
    Err(failed_after(cx, refusal).into())
}

/// Installs the files from before an accepted update.
pub(super) async fn install_former(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    cx.change_files(FileWork::InstallFormer).await?;
    if let Some(heads) = change.transition().tree.clone().filter(|heads| *heads != cx.seen.tree) {
        cx.change_files(FileWork::MoveBackOverEdits(heads)).await?;
    }
    note_switch(cx, change);
    end_switch(cx, change).await
}

/// Puts the files back that the pending update has replaced.
pub(super) async fn restore(cx: &mut Context<'_>, plans: &Plans) -> Result<Restored, Setback> {
    let has_files = cx.restore(share(plans)).await?;
    let Some(heads) = &plans.transition.tree else { return Ok(Restored { has_files, conflict: None }) };
    match cx.move_back(heads).await {
        Ok(()) => Ok(Restored { has_files, conflict: None }),
        Err(Setback::Refused(refusal)) => Ok(Restored { has_files, conflict: Some(refusal.failure.message) }),
        Err(other) => Err(other),
    }
}

/// Returns the part of the installation that a rollback takes back.
fn share(plans: &Plans) -> Share {
    let Transition { from, to, is_partial, .. } = &plans.transition;
    if !is_partial {
        return Share::All;
    }
    let mut entries = [plans.from.entries(), plans.to.entries()].concat();
    entries.retain(|entry| to.held.contains_key(&entry.service) && !from.held.contains_key(&entry.service));
    Share::Of(entries)
}

pub(super) fn note_switch(cx: &mut Context<'_>, change: &Change<'_>) {
    for service in &change.affected {
        cx.memory.switched.insert(service.name.clone(), cx.seen.now.instant);
    }
}

/// Makes systemd and the readers of the working copy see the files.
pub(super) async fn end_switch(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    cx.announce(change.transition(), ReportState::Applied, String::new());
    if cx.memory.settings.reloads {
        units::read_files(cx, change).await?;
    }
    cx.change_files(FileWork::AwaitExchange).await
}

/// Ends an installation whose files stay. Returns remarks for the operator.
pub(super) async fn finish(cx: &mut Context<'_>) -> Result<Vec<String>, Halt> {
    let mut remarks = cx.finish().await?;
    remarks.append(&mut cx.memory.remarks);
    cx.pass("agent.install-recorded").await?;
    Ok(remarks)
}

/// Ends the installation of the files that a rollback has restored.
pub(super) async fn forget(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Halt> {
    cx.change_files(FileWork::Forget(share(plans))).await
}
