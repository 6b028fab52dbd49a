//! Judges whether the files of a service are in effect. A proof asks systemd or the service's program, and returns
//! [discrepancies](Discrepancy).
//!
//! Invariants: a proof fails only the update that has caused a refusal, and never a revert. Every other discrepancy of a
//! changed file is a warning. Between updates, proofs raise only findings.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Change;
use super::loading::{Cut, Loader};
use crate::machine::Context;
use crate::work::commands::{CommandKind, Proof, Ran};
use crate::{Cause, Discrepancy, Halt, InstallEntry, Prover, Service, Services};

/// Finds what is wrong already, while the former files are in place.
pub(super) async fn take_baselines(cx: &mut Context<'_>, change: &Change<'_>) -> Result<(), Halt> {
    let services = change.with_files();
    if services.is_empty() || !cx.memory.settings.reloads {
        return Ok(());
    }
    // That proof notes by itself what the units have loaded, for all services at once.
    let proof = of_units(cx, change.plan(), Vec::new());
    cx.run(change.command(services[0], CommandKind::Prove { proof, is_loaded: false })).await?;
    for service in services {
        if let Some(proof) = of_recipe(service) {
            let ran = cx.run(change.command(service, CommandKind::Prove { proof, is_loaded: false })).await?;
            note_baseline(cx, change, service, ran);
        }
    }
    Ok(())
}

fn note_baseline(cx: &mut Context<'_>, change: &Change<'_>, service: &Service, ran: Ran) {
    let is_known = ran.failure.is_none();
    if is_known && change.undoes(service).is_none() && new_refusals(&ran.discrepancies, &[]).is_empty() {
        cx.ledger.footprint.excused.remove(&service.name);
    } else {
        cx.ledger.footprint.excused.insert(service.name.clone());
    }
    if is_known {
        cx.memory.baselines.insert(service.name.clone(), ran.discrepancies);
    } else {
        cx.memory.baselines.remove(&service.name);
    }
}

/// Restarts the service's units that load a changed file at their start, unless `reload` has done so. Returns those units.
///
/// The unit of another service gets a warning. Nothing would verify it, and this service's files may need no `control`.
pub(super) async fn prove_units(cx: &mut Context<'_>, loader: &mut Loader<'_>) -> Result<Vec<String>, Cut> {
    let Loader { change, service, .. } = *loader;
    let of_all = of_units(cx, change.plan(), service.install.clone());
    let mut ran = prove(cx, change, service, of_all.clone()).await?;
    let mut restarted = Vec::new();
    if !outdated_units(&ran).is_empty() && !service.is_idle && service.loads() {
        let units = cx.ledger.footprint.known_units(service);
        let of_own = Proof { includes_others: false, units, ..of_all.clone() };
        restarted.extend(outdated_units(&prove(cx, change, service, of_own).await?));
        if !restarted.is_empty() {
            loader.load(cx, CommandKind::Restart(restarted.clone())).await?;
        }
        ran = prove(cx, change, service, of_all).await?;
    }
    warn(cx, service, &ran);
    Ok(restarted)
}

async fn prove(cx: &mut Context<'_>, change: &Change<'_>, service: &Arc<Service>, proof: Proof) -> Result<Ran, Halt> {
    cx.run(change.command(service, CommandKind::Prove { proof, is_loaded: true })).await
}

fn outdated_units(ran: &Ran) -> BTreeSet<String> {
    let outdated = ran.discrepancies.iter().filter(|found| found.cause == Cause::NeedsRestart);
    outdated.map(|found| found.subject.clone()).collect()
}

/// Follows `verify`.
pub(super) async fn prove_recipe(cx: &mut Context<'_>, change: &Change<'_>, service: &Arc<Service>) -> Result<(), Cut> {
    if !change.course().can_fail() {
        return Ok(());
    }
    let Some(proof) = of_recipe(service) else { return Ok(()) };
    let ran = prove(cx, change, service, proof).await?;
    let baseline = match cx.memory.baselines.get(&service.name) {
        Some(baseline) => baseline.as_slice(),
        // The baseline has failed, or the agent was restarted. A baseline may have secrets, so it is not stored.
        None if cx.ledger.footprint.excused.contains(&service.name) => &ran.discrepancies,
        None => &[],
    };
    let refusals = new_refusals(&ran.discrepancies, baseline);
    let is_going_back = change.undoes(service).is_some() || change.compared.emptied.contains(&service.name);
    if !refusals.is_empty() && !is_going_back {
        return Err(Cut::Failed { step: "verify", output: refusals.join("\n") });
    }
    warn(cx, service, &ran);
    Ok(())
}

/// Returns their messages.
fn new_refusals<'a>(found: &'a [Discrepancy], baseline: &[Discrepancy]) -> Vec<&'a str> {
    let mut messages = Vec::new();
    for discrepancy in found {
        if discrepancy.cause == Cause::Refused && !baseline.iter().any(|known| known.is_same(discrepancy)) {
            messages.push(discrepancy.message.as_str());
        }
    }
    messages
}

fn warn(cx: &mut Context<'_>, service: &Service, ran: &Ran) {
    let mut warnings: Vec<String> = ran.discrepancies.iter().map(Discrepancy::to_string).collect();
    warnings.extend(ran.failure.iter().map(|why| format!("it is unknown whether its files are in force: {why}")));
    cx.account.warn(&service.name, "prove", &warnings);
}

/// Returns the proofs that are repeated between updates.
pub(super) fn of_accepted(cx: &Context<'_>, plan: &Services) -> Vec<Proof> {
    let mut proofs = Vec::new();
    let mut entries = Vec::new();
    for service in plan.running().filter(|service| service.watch.is_some()) {
        proofs.extend(of_recipe(service).filter(|proof| proof.prover != Prover::Kernel));
        entries.extend(service.install.iter().cloned());
    }
    proofs.push(of_units(cx, plan, entries));
    proofs.push(of_program(Prover::Kernel, Vec::new()));
    proofs
}

fn of_recipe(service: &Service) -> Option<Proof> {
    Some(of_program(service.prover.clone()?, service.install.clone()))
}

fn of_program(prover: Prover, entries: Vec<InstallEntry>) -> Proof {
    Proof { prover, entries, includes_others: true, units: BTreeSet::new() }
}

fn of_units(cx: &Context<'_>, plan: &Services, entries: Vec<InstallEntry>) -> Proof {
    let units = plan.running().flat_map(|service| cx.ledger.footprint.known_units(service)).collect();
    Proof { prover: Prover::Units, entries, includes_others: true, units }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discrepancy(cause: Cause, committed: &str, message: &str) -> Discrepancy {
        Discrepancy {
            cause,
            subject: "certificate".into(),
            committed: committed.into(),
            files: BTreeSet::new(),
            message: message.into(),
            remedy: String::new(),
        }
    }

    #[test]
    fn only_a_new_refusal_fails_an_update() {
        let baseline = [discrepancy(Cause::Refused, "old", "line 1")];
        let found = [
            discrepancy(Cause::Refused, "old", "moved to line 2"),
            discrepancy(Cause::Refused, "new", "another value"),
            discrepancy(Cause::Overridden, "new", "overridden"),
            discrepancy(Cause::NotLoaded, "new", "not included"),
        ];
        assert_eq!(new_refusals(&found, &baseline), ["another value"]);
    }
}
