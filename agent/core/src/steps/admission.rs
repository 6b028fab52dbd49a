//! What a node settles with the servers before it uses the services of a target.

use std::collections::BTreeSet;
use std::time::Duration;

use ec_wire::managed::Clearance;
use ec_wire::{FailureCause, ReportState, epoch};

use super::{Context, End, Step, upkeep};
use crate::Refusal;
use crate::work::files::FileWork;
use crate::work::queries::Query;

/// Between attempts while the node waits for the servers, for another program or for an operator.
pub(super) const PAUSE: Duration = Duration::from_secs(3);
/// Files that a message names.
const NAMED: usize = 5;

/// In a ring, nothing changes before the servers know that the node has the target. If it falls silent afterwards, that
/// counts against the change. Otherwise it does not.
pub(super) fn report_fetch(cx: &mut Context<'_>) -> Vec<Step> {
    let serial = cx.run.transition.serial;
    let has_result = cx.ledger.record.report.as_ref().is_some_and(|report| report.serial == serial);
    if !cx.run.transition.in_rings || has_result || cx.memory.acknowledged == Some(serial) {
        return Vec::new();
    }
    cx.announce(ReportState::Fetched, String::new());
    vec![Step::of_node(Query::Acknowledgement(serial)).found(move |cx, is_stored: bool| {
        if is_stored {
            cx.memory.acknowledged = Some(serial);
        } else {
            cx.end(End::Postponed(PAUSE));
        }
    })]
}

/// Gives a new node its working copy before its services have accepted it, so that DuraVIP votes and logs are kept
/// whatever becomes of them.
pub(super) fn check_out_early(cx: &mut Context<'_>) -> Vec<Step> {
    let is_read = cx.run.from.services().iter().any(|service| !service.paths.is_empty());
    let heads = cx.run.transition.to.revisions.clone();
    if !cx.memory.settings.is_managed || !cx.run.transition.from.is_empty() || is_read || cx.seen.tree == heads {
        return Vec::new();
    }
    vec![Step::of_node(FileWork::CheckOut(heads)), Step::listing("", upkeep::start_daemons)]
}

/// Asks whether the services would use files that were changed without `control`, unless the servers have judged each
/// commit for these services.
pub(super) fn ask_for_clearance(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed {
        return Vec::new();
    }
    if !cx.ledger.footprint.is_active {
        // From this report the servers learn that the node is managed.
        cx.announce(ReportState::Fetched, String::new());
    }
    let footprint = &cx.ledger.footprint;
    let heads = cx.run.transition.to.revisions.clone();
    let has_unjudged_commits = !footprint.is_final && footprint.cleared != heads;
    let is_all_new = !footprint.is_active || cx.run.from.layers != cx.run.to.layers || has_unjudged_commits;
    if !is_all_new && cx.run.from.is_declared_like(&cx.run.to) {
        return Vec::new();
    }
    if cx.run.to.is_all_local() {
        cx.run.clearance = Some(true);
        return Vec::new();
    }
    vec![Step::of_node(Query::Clearance(heads)).found(move |cx, clearance| judge(cx, &clearance, is_all_new))]
}

fn judge(cx: &mut Context<'_>, clearance: &Clearance, is_all_new: bool) {
    let counts = |service: &String| uses_new_files(cx, service, is_all_new);
    let files = clearance.unreviewed.iter().filter(|file| file.service.as_ref().is_none_or(counts));
    let paths: BTreeSet<&str> = files.map(|file| file.path.as_str()).collect();
    if paths.is_empty() {
        cx.run.clearance = Some(clearance.is_final || !is_all_new);
        return;
    }

    let named = paths.iter().take(NAMED).copied().collect::<Vec<_>>().join(", ");
    let more = if paths.len() > NAMED { format!(" and {} more", paths.len() - NAMED) } else { String::new() };
    let why = format!(
        "waits for `eccfg service accept {}`: its services would use files that were last changed without control: \
         {named}{more}",
        cx.memory.settings.node
    );
    if cx.run.transition.in_rings {
        // A refusal would revert the commit.
        cx.wait(why, PAUSE);
    } else {
        cx.refuse(Refusal::new(why, FailureCause::Unreviewed.into()).transient());
    }
}

fn uses_new_files(cx: &Context<'_>, name: &str, is_all_new: bool) -> bool {
    if cx.memory.settings.local.contains(name) {
        return false;
    }
    let Some((before, after)) = cx.run.from.get(name).zip(cx.run.to.get(name)) else { return true };
    let has_same_blocks = before.declared_files.blocks().eq(after.declared_files.blocks());
    is_all_new || before.declaration != after.declaration || before.sources != after.sources || !has_same_blocks
}

/// A `services.toml` that uses facts has no plan without them, so a new node cannot install its prerequisites first.
pub(super) fn send_facts_for_variables(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed || cx.ledger.footprint.has_sent_facts {
        return Vec::new();
    }
    let query = Query::LacksFacts(cx.run.transition.to.revisions.clone());
    vec![Step::of_node(query).then(|cx, lacks_facts: bool| if lacks_facts { send_facts(cx) } else { Vec::new() })]
}

/// It follows the prerequisites, which may add facts.
pub(super) fn send_facts(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed || cx.ledger.footprint.has_sent_facts {
        return Vec::new();
    }
    vec![Step::of_node(Query::SendFacts).found(|cx, is_committed: bool| {
        cx.ledger.footprint.has_sent_facts = true;
        if is_committed {
            // The target that has them is about to arrive, and templates may need it.
            cx.end(End::Postponed(PAUSE));
        }
    })]
}

/// Records the clearance, and which services the update withdraws and retires.
pub(super) fn choose_removals(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed {
        return Vec::new();
    }
    let transition = &cx.run.transition;
    let footprint = &mut cx.ledger.footprint;
    if let Some(is_final) = cx.run.clearance {
        footprint.cleared.clone_from(&transition.to.revisions);
        footprint.is_final = is_final;
    }
    let reverts = transition.reverted.services.iter().filter(|(_, revert)| revert.withdraws);
    footprint.withdrawn = reverts.map(|(name, _)| name.clone()).collect();
    footprint.withdraws = false;
    footprint.retired.clear();

    let mut steps = Vec::new();
    for old in cx.run.from.managed().filter(|old| old.retires && cx.run.to.get(&old.name).is_none()) {
        let name = old.name.clone();
        let query = Query::Continues { from: transition.from.of(&name).clone(), to: transition.to.revisions.clone() };
        steps.push(Step::of(&old.name, query).found(|cx, continues| retire(cx, name, continues)));
    }
    steps
}

/// A history that has lost the declaration has not removed it.
fn retire(cx: &mut Context<'_>, name: String, continues: bool) {
    let is_restored = epoch::of_serial(cx.run.transition.serial) != epoch::of_serial(cx.ledger.record.applied_serial);
    let footprint = &mut cx.ledger.footprint;
    if continues && !footprint.withdrawn.contains(&name) {
        footprint.withdrawn.push(name.clone());
        footprint.retired.push(name);
    } else if !continues && is_restored {
        footprint.withdrawn.retain(|other| *other != name);
    }
}
