//! What a node settles with the servers before it uses the services of a target.

use std::collections::BTreeSet;
use std::time::Duration;

use ec_wire::changes::WORKING_COPY;
use ec_wire::{FailureCause, ReportState, epoch};

use super::{Plans, plans, upkeep};
use crate::machine::Context;
use crate::transition::Transition;
use crate::work::files::FileWork;
use crate::{Goal, Halt, Refusal, Setback};

/// Between attempts while the node waits for the servers, for another program or for an operator.
pub(super) const PAUSE: Duration = Duration::from_secs(3);
/// Files that a message names.
const NAMED: usize = 5;

/// Reads the two plans of an update, and does what has to precede each.
pub(super) async fn read_plans(cx: &mut Context<'_>, plans: &mut Plans) -> Result<(), Setback> {
    report_fetch(cx, &plans.transition).await?;
    plans.from = plans::read_from(cx, &plans.transition).await?;
    check_out_early(cx, plans).await?;
    // A `services.toml` that uses facts has no plan without them, so a new node cannot install its prerequisites first.
    if owes_facts(cx) && cx.lacks_facts(&plans.transition.to.revisions).await? {
        send_facts(cx).await?;
    }
    plans.to = plans::read_to(cx, &plans.transition).await?;
    Ok(())
}

/// In a ring, nothing changes before the servers know that the node has the target. If it falls silent afterwards, that
/// counts against the change. Otherwise it does not.
async fn report_fetch(cx: &mut Context<'_>, transition: &Transition) -> Result<(), Halt> {
    let serial = transition.serial;
    let has_result = cx.ledger.record.report.as_ref().is_some_and(|report| report.serial == serial);
    if !transition.in_rings || has_result || cx.memory.acknowledged == Some(serial) {
        return Ok(());
    }
    cx.announce(transition, ReportState::Fetched, String::new());
    if !cx.acknowledgement(serial).await? {
        return Err(Halt::Postponed(PAUSE));
    }
    cx.memory.acknowledged = Some(serial);
    Ok(())
}

/// Gives a new node its working copy before its services have accepted it, so that DuraVIP votes and logs are kept
/// whatever becomes of them.
async fn check_out_early(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Halt> {
    let is_read = plans.from.services().iter().any(|service| !service.paths.is_empty());
    let heads = plans.transition.to.due(WORKING_COPY);
    if !cx.memory.settings.is_managed || !plans.transition.from.is_empty() || is_read || cx.seen.tree == *heads {
        return Ok(());
    }
    cx.change_files(FileWork::CheckOut(heads.clone())).await?;
    upkeep::start_daemons(cx).await
}

/// What the servers have said about the desired plan.
#[derive(Clone, Copy)]
pub(super) enum Cleared {
    /// They were not asked, because their last answer holds.
    AsBefore,
    /// With `is_final`, they judge all later commits with its services.
    Anew { is_final: bool },
}

/// Asks whether the services would use files that were changed without `control`, unless the servers have judged each
/// commit for these services.
pub(super) async fn ask_for_clearance(cx: &mut Context<'_>, plans: &Plans) -> Result<Cleared, Setback> {
    let Plans { transition, from, to } = plans;
    if !cx.memory.settings.is_managed {
        return Ok(Cleared::AsBefore);
    }
    if !cx.ledger.footprint.is_active {
        // From this report the servers learn that the node is managed.
        cx.announce(transition, ReportState::Fetched, String::new());
    }
    let footprint = &cx.ledger.footprint;
    let heads = &transition.to.revisions;
    let has_unjudged_commits = !footprint.is_final && footprint.cleared != *heads;
    let is_all_new = !footprint.is_active || from.layers != to.layers || has_unjudged_commits;
    if !is_all_new && from.is_declared_like(to) && transition.from.pins == transition.to.pins {
        return Ok(Cleared::AsBefore);
    }
    if to.is_all_local() {
        return Ok(Cleared::Anew { is_final: true });
    }

    // Each service is judged at the revisions that it gets.
    let mut paths = BTreeSet::new();
    let mut is_final = true;
    for heads in Goal::of_revisions(transition.serial, &transition.to).revisions().distinct() {
        let clearance = cx.clearance(heads).await?;
        is_final &= clearance.is_final;
        for file in clearance.unreviewed {
            let is_used =
                |name: &String| transition.to.due(name) == heads && uses_new_files(cx, plans, name, is_all_new);
            if file.service.as_ref().is_none_or(is_used) {
                paths.insert(file.path);
            }
        }
    }
    if !paths.is_empty() {
        return Err(await_review(cx, &paths));
    }
    Ok(Cleared::Anew { is_final: is_final || !is_all_new })
}

fn await_review(cx: &Context<'_>, paths: &BTreeSet<String>) -> Setback {
    let named = paths.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
    let more = if paths.len() > NAMED { format!(" and {} more", paths.len() - NAMED) } else { String::new() };
    let why = format!(
        "waits for `eccfg service accept {}`: its services would use files that were last changed without control: \
         {named}{more}",
        cx.memory.settings.node
    );
    Refusal::new(why, FailureCause::Unreviewed.into()).transient().into()
}

fn uses_new_files(cx: &Context<'_>, plans: &Plans, name: &str, is_all_new: bool) -> bool {
    if cx.memory.settings.local.contains(name) {
        return false;
    }
    let Some((before, after)) = plans.from.get(name).zip(plans.to.get(name)) else { return true };
    // What lies beyond its pin was not judged for it.
    if plans.transition.from.pins.get(name) != plans.transition.to.pins.get(name) {
        return true;
    }
    let has_same_blocks = before.declared_files.blocks().eq(after.declared_files.blocks());
    is_all_new || before.declaration != after.declaration || before.sources != after.sources || !has_same_blocks
}

fn owes_facts(cx: &Context<'_>) -> bool {
    cx.memory.settings.is_managed && !cx.ledger.footprint.has_sent_facts
}

/// It follows the prerequisites, which may add facts.
pub(super) async fn send_facts(cx: &mut Context<'_>) -> Result<(), Halt> {
    if !owes_facts(cx) {
        return Ok(());
    }
    let is_committed = cx.send_facts().await?;
    cx.ledger.footprint.has_sent_facts = true;
    // The target that has them is about to arrive, and templates may need it.
    if is_committed { Err(Halt::Postponed(PAUSE)) } else { Ok(()) }
}

/// Records the clearance, and which services the update withdraws and retires.
pub(super) async fn choose_removals(cx: &mut Context<'_>, plans: &Plans, cleared: Cleared) -> Result<(), Halt> {
    if !cx.memory.settings.is_managed {
        return Ok(());
    }
    let transition = &plans.transition;
    let footprint = &mut cx.ledger.footprint;
    if let Cleared::Anew { is_final } = cleared {
        footprint.cleared.clone_from(&transition.to.revisions);
        footprint.is_final = is_final;
    }
    let reverts = transition.reverted.services.iter().filter(|(_, revert)| revert.withdraws);
    footprint.withdrawn = reverts.map(|(name, _)| name.clone()).collect();
    footprint.withdraws = false;
    footprint.retired.clear();

    for old in plans.from.managed().filter(|old| old.retires && plans.to.get(&old.name).is_none()) {
        let continues = cx.continues(transition.from.of(&old.name), transition.to.due(&old.name)).await?;
        retire(cx, transition, old.name.clone(), continues);
    }
    Ok(())
}

/// A history that has lost the declaration has not removed it.
fn retire(cx: &mut Context<'_>, transition: &Transition, name: String, continues: bool) {
    let is_restored = epoch::of_serial(transition.serial) != epoch::of_serial(cx.ledger.record.applied_serial);
    let footprint = &mut cx.ledger.footprint;
    if continues && !footprint.withdrawn.contains(&name) {
        footprint.withdrawn.push(name.clone());
        footprint.retired.push(name);
    } else if !continues && is_restored {
        footprint.withdrawn.retain(|other| *other != name);
    }
}
