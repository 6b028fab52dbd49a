//! Judges whether the files of a service are in effect. A proof asks systemd or the service's program, and returns
//! [discrepancies](Discrepancy).
//!
//! Invariants: a proof fails only the update that has caused a refusal, and never a revert. Every other discrepancy of a
//! changed file is a warning. Between updates, proofs raise only findings.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::checks::with_files;
use super::loading::{command, fail_step, loading, undoes};
use super::{Context, Step};
use crate::refusal::warning_step;
use crate::work::commands::{CommandKind, Proof, Prover, Ran};
use crate::{Cause, Discrepancy, InstallEntry, Service, Services};

/// Finds what is wrong already, while the former files are in place.
pub(super) fn take_baselines(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in with_files(cx).into_iter().filter(|_| cx.memory.settings.reloads) {
        // That proof notes by itself what the units have loaded, for all services at once.
        if steps.is_empty() {
            let proof = of_units(cx, &cx.plan(), Vec::new());
            steps.push(command(cx, &service, CommandKind::Prove { proof, is_loaded: false }));
        }
        if let Some(proof) = of_recipe(&service) {
            let step = command(cx, &service, CommandKind::Prove { proof, is_loaded: false });
            steps.push(step.found(move |cx, ran| note_baseline(cx, &service, ran)));
        }
    }
    steps
}

fn note_baseline(cx: &mut Context<'_>, service: &Service, ran: Ran) {
    let is_known = ran.failure.is_none();
    if is_known && undoes(cx, service).is_none() && new_refusals(&ran.discrepancies, &[]).is_empty() {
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

/// Restarts the service's units that load a changed file at their start, unless `reload` has done so.
///
/// The unit of another service gets a warning. Nothing would verify it, and this service's files may need no `control`.
pub(super) fn prove_units(cx: &mut Context<'_>, service: &Arc<Service>) -> Vec<Step> {
    let step = ask_all_units(cx, service);
    let service = Arc::clone(service);
    vec![step.then(move |cx, ran: Ran| {
        if outdated_units(&ran).is_empty() || service.is_idle || !service.loads() {
            warn(cx, &service, &ran);
            return Vec::new();
        }
        let restart = restart_own_units(cx, &service);
        vec![restart, ask_all_units(cx, &service).found(move |cx, ran| warn(cx, &service, &ran))]
    })]
}

fn ask_all_units(cx: &Context<'_>, service: &Arc<Service>) -> Step {
    let proof = of_units(cx, &cx.plan(), service.install.clone());
    command(cx, service, CommandKind::Prove { proof, is_loaded: true })
}

fn restart_own_units(cx: &Context<'_>, service: &Arc<Service>) -> Step {
    let proof = Proof {
        prover: Prover::Units,
        entries: service.install.clone(),
        includes_others: false,
        units: cx.ledger.footprint.known_units(service),
    };
    let step = command(cx, service, CommandKind::Prove { proof, is_loaded: true });
    let service = Arc::clone(service);
    step.then(move |cx, ran: Ran| {
        let units = Vec::from_iter(outdated_units(&ran));
        cx.run.loading.restarted.clone_from(&units);
        if units.is_empty() { Vec::new() } else { vec![loading(cx, &service, CommandKind::Restart(units))] }
    })
}

fn outdated_units(ran: &Ran) -> BTreeSet<String> {
    let outdated = ran.discrepancies.iter().filter(|found| found.cause == Cause::NeedsRestart);
    outdated.map(|found| found.subject.clone()).collect()
}

/// Follows `verify`.
pub(super) fn prove_recipe(cx: &mut Context<'_>, service: &Arc<Service>) -> Vec<Step> {
    let Some(proof) = of_recipe(service).filter(|_| cx.run.course().can_fail()) else { return Vec::new() };
    let step = command(cx, service, CommandKind::Prove { proof, is_loaded: true });
    let service = Arc::clone(service);
    vec![step.found(move |cx, ran: Ran| {
        let baseline = match cx.memory.baselines.get(&service.name) {
            Some(baseline) => baseline.as_slice(),
            // The baseline has failed, or the agent was restarted. A baseline may have secrets, so it is not stored.
            None if cx.ledger.footprint.excused.contains(&service.name) => &ran.discrepancies,
            None => &[],
        };
        let refusals = new_refusals(&ran.discrepancies, baseline);
        let is_going_back = undoes(cx, &service).is_some() || cx.run.compared.emptied.contains(&service.name);
        if refusals.is_empty() || is_going_back {
            warn(cx, &service, &ran);
        } else {
            fail_step(cx, &service.name, "verify", refusals.join("\n"));
        }
    })]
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
    if !warnings.is_empty() {
        cx.run.reports.push(warning_step(&service.name, "prove", &warnings));
    }
}

/// Returns the proofs that are repeated between updates.
pub(super) fn of_accepted(cx: &Context<'_>) -> Vec<Proof> {
    let plan = &cx.run.to;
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
