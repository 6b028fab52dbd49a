//! Makes the affected services load their files, one after the other, and verifies them.
//!
//! A list that can fail ends at the first failure. Any other list goes on, and records the service as unverified.
//! `verify` may have side effects, so no timer repeats it for such a service. It runs once for each target that the node
//! reaches, and when an operator asks for it.

use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::prerequisites::Stage;
use ec_wire::{GLOBAL, ReportState, StepReport, Target};

use super::{Context, End, Step, actions, proofs, replaced, setup, units};
use crate::refusal::failed_step;
use crate::transition::Course;
use crate::work::commands::{Command, CommandKind, Past, Ran};
use crate::work::node::NodeWork;
use crate::work::units::{UnitState, UnitWork};
use crate::{Failure, Service, Unverified, Work};

/// What the steps of one service have found.
#[derive(Default)]
pub(crate) struct Loading {
    /// Its units that get their first start.
    pub(super) starting: Vec<UnitState>,
    /// Its units that run a former version of their packages. A reload would leave that running.
    pub(super) upgraded: Vec<String>,
    /// The units that were restarted for a credential or their environment.
    pub(super) restarted: Vec<String>,
    /// The units that have to stay up during `verify`.
    reloaded: Vec<String>,
    failures: Vec<String>,
    /// Where the reports of its commands begin.
    first_report: usize,
}

/// Which of a service's steps have run.
#[derive(PartialEq, Eq)]
enum Extent {
    AllSteps,
    SomeSteps,
}

pub(super) fn load(cx: &mut Context<'_>) -> Vec<Step> {
    let mut services = cx.run.affected.clone();
    if let Some(progress) = cx.ledger.progress.as_ref().filter(|_| cx.run.course().can_fail()) {
        services.retain(|service| !progress.passed.contains_key(&service.name));
        services = progress.ties().in_groups(services);
    }
    services.retain(|service| !is_renamed(cx, service));
    if cx.run.course() == Course::Rollback {
        services.retain(|service| !cx.memory.unloaded.contains(&service.name));
    }
    let mut steps = Vec::new();
    if cx.memory.settings.reloads {
        steps.extend(note_reach(cx, &services));
        steps.extend(services.into_iter().map(|service| Step::listing("", move |cx| load_service(cx, &service))));
    }
    let point = if cx.run.course().leads_back() { "agent.back-activated" } else { "agent.activated" };
    steps.push(Step::of_node(Work::Pass(point)));
    steps
}

/// Whether a service leaves, while another takes over its files and runs the same `reload`.
fn is_renamed(cx: &Context<'_>, old: &Service) -> bool {
    let is_heir = |new: &Arc<Service>| !new.is_idle && new.reload == old.reload && !cx.run.from.runs(&new.name);
    old.is_idle && !cx.run.compared.installed.contains(&old.name) && cx.run.affected.iter().any(is_heir)
}

fn load_service(cx: &mut Context<'_>, service: &Arc<Service>) -> Vec<Step> {
    cx.memory.unloaded.remove(&service.name);
    cx.run.loading = Loading { first_report: cx.run.reports.len(), ..Loading::default() };
    let name = &service.name;
    let later = |list: fn(&mut Context<'_>, &Arc<Service>) -> Vec<Step>| {
        let service = Arc::clone(service);
        Step::listing(name, move |cx| list(cx, &service))
    };
    let has_reload = cx.plan().get(name).is_some_and(|declared| declared.reload == service.reload);
    let reloads = has_reload && !cx.run.in_effect.contains(name);

    let mut steps = leave_dormant_alone(service);
    steps.push(command(cx, service, CommandKind::BeginLoading { reloads }));
    if !cx.run.course().can_fail() {
        // Without checks, nothing has run these commands.
        steps.extend(set_up(cx, service, Stage::BeforeCheck));
    }
    steps.extend(set_up(cx, service, Stage::BeforeReload));
    if !service.is_idle {
        steps.push(later(|cx, service| units::claim(cx, service)));
        steps.push(later(|cx, service| replaced::make_way(cx, service)));
    }
    steps.push(later(start_and_reload));
    steps.push(later(proofs::prove_units));
    steps.extend(set_up(cx, service, Stage::AfterReload));
    steps.push(later(verify));
    steps.push(later(proofs::prove_recipe));
    steps.push(later(verify_reach));
    steps.push(Step::of(name, Work::Pass("agent.verified")).after({
        let name = name.clone();
        move |cx| conclude(cx, &name, Extent::AllSteps)
    }));
    steps
}

/// A reload must not start a service that has no files, unless it ran before its first installation and has failed since.
fn leave_dormant_alone(service: &Service) -> Vec<Step> {
    if !service.is_idle || service.units.is_empty() {
        return Vec::new();
    }
    let name = service.name.clone();
    vec![Step::of(&service.name, UnitWork::Show(service.units.clone())).found(move |cx, units: Vec<UnitState>| {
        let is_owed = |unit: &UnitState| unit.has_failed && cx.ledger.footprint.given_back.contains(&unit.name);
        if !units.iter().any(|unit| unit.is_running || is_owed(unit)) {
            conclude(cx, &name, Extent::SomeSteps);
        }
    })]
}

/// After a boot nothing is set up: it changes no plan, and other services may not run yet.
fn set_up(cx: &Context<'_>, service: &Arc<Service>, stage: Stage) -> Vec<Step> {
    if service.is_idle || cx.run.course() == Course::Restore {
        return Vec::new();
    }
    setup::steps(service, stage, |kind| work(cx, service, kind), note_verified)
}

/// `reload` starts the units that it names. The others follow it, except that a socket has to precede its service.
fn start_and_reload(cx: &mut Context<'_>, service: &Arc<Service>) -> Vec<Step> {
    let named = if service.reload.is_empty() { &[] } else { service.reloaded_units.as_slice() };
    let starting = cx.run.loading.starting.iter().map(|unit| unit.name.clone());
    let (by_reload, others): (Vec<_>, Vec<_>) = starting.partition(|unit| named.contains(unit));
    let (early, late): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|unit| named.is_empty() || unit.ends_with(".socket"));

    let mut steps = Vec::new();
    if !cx.run.loading.upgraded.is_empty() {
        steps.push(loading(cx, service, CommandKind::Restart(cx.run.loading.upgraded.clone())));
    }
    if !early.is_empty() {
        steps.push(loading(cx, service, CommandKind::Start(early)));
    }
    let name = service.name.clone();
    steps.push(Step::recording(&service.name, move |footprint| footprint.upgraded.retain(|other| *other != name)));
    if cx.run.in_effect.contains(&service.name) || is_reloaded_by_restart(service, &cx.run.loading.upgraded) {
        cx.run.loading.reloaded = named.to_vec();
    } else if !service.reload.is_empty() {
        let was_reloaded = !by_reload.is_empty() || has_reloaded(&cx.run.reports, &service.name);
        let is_new = !cx.ledger.activated.contains(&service.name);
        let past = Past { is_new, was_reloaded, may_be_reloading: cx.run.course() == Course::Resume };
        steps.push(loading(cx, service, CommandKind::Reload { past }));
    }
    if !late.is_empty() {
        steps.push(loading(cx, service, CommandKind::Start(late)));
    }
    steps
}

/// Whether `reload` only passes a verb to systemd, for units that restart anyway. Any other command may do more.
fn is_reloaded_by_restart(service: &Service, restarted: &[String]) -> bool {
    service.plain_verb().is_some() && service.reloaded_units.iter().all(|unit| restarted.contains(unit))
}

/// Whether the present update has run the `reload` of a service, and has left none of its units alone.
fn has_reloaded(reports: &[StepReport], service: &str) -> bool {
    let mut reloads = reports.iter().filter(|report| report.service == service && report.step == "reload").peekable();
    reloads.peek().is_some() && reloads.all(|report| !report.is_skipped())
}

/// Whether guests change the files of a program that had none of its own. If it runs, it has to accept them.
pub(super) fn relies_on_guests(cx: &Context<'_>, service: &str) -> bool {
    cx.run.compared.with_guests.contains(service) && !cx.run.from.runs(service) && cx.run.to.get(service).is_some()
}

fn loads_nothing(cx: &Context<'_>, service: &Service) -> bool {
    service.is_idle && !relies_on_guests(cx, &service.name)
}

/// Returns the revision after which the list takes changes of a service back, or 0 for all that it changes.
pub(super) fn undoes(cx: &Context<'_>, service: &Service) -> Option<u64> {
    if loads_nothing(cx, service) || cx.run.course().leads_back() {
        return Some(0);
    }
    let reverted = &cx.run.transition.reverted;
    let after = reverted.after.iter().find(|(repo, _)| *repo != GLOBAL).map_or(0, |(_, revision)| *revision);
    reverted.services.contains_key(&service.name).then_some(after)
}

fn verify(cx: &mut Context<'_>, service: &Arc<Service>) -> Vec<Step> {
    // No check has seen a new program or its environment, so its units at least have to stay up.
    let Loading { upgraded, restarted, reloaded, .. } = &cx.run.loading;
    let has_restarted = cx.run.course().can_fail() && !(upgraded.is_empty() && restarted.is_empty());
    if loads_nothing(cx, service) || (service.verify.is_empty() && !has_restarted) {
        return Vec::new();
    }
    vec![verifying(cx, service, CommandKind::Verify { units: [reloaded.as_slice(), restarted].concat() })]
}

/// Finds the servers that the node reaches, if one of these services may cut it off. The update's first result counts.
pub(super) fn note_reach(cx: &Context<'_>, services: &[Arc<Service>]) -> Option<Step> {
    let timeout =
        services.iter().filter(|service| stays_connected(cx, service)).map(|service| service.timeout).max()?;
    // A revert must not wait for peers that the reverted commit has cut off.
    let is_revert = services.iter().any(|service| cx.run.transition.reverted.services.contains_key(&service.name));
    let patience = if is_revert { Duration::ZERO } else { timeout };
    Some(Step::of_node(NodeWork::NoteReach { serial: cx.run.transition.serial, patience }))
}

fn verify_reach(cx: &mut Context<'_>, service: &Arc<Service>) -> Vec<Step> {
    if stays_connected(cx, service) { vec![verifying(cx, service, CommandKind::VerifyReach)] } else { Vec::new() }
}

/// A way back has to end in any case.
fn stays_connected(cx: &Context<'_>, service: &Service) -> bool {
    cx.run.course().can_fail() && (service.stay_connected || cx.run.transition.guards_all)
}

pub(super) fn command(cx: &Context<'_>, service: &Arc<Service>, kind: CommandKind) -> Step {
    Step::of(&service.name, work(cx, service, kind))
}

pub(super) fn work(cx: &Context<'_>, service: &Arc<Service>, kind: CommandKind) -> Command {
    let target = cx.run.transition.target_of(&service.name);
    Command { service: Arc::clone(service), target, undoes: undoes(cx, service), kind }
}

/// Returns a step without which there is nothing to verify.
pub(super) fn loading(cx: &Context<'_>, service: &Arc<Service>, kind: CommandKind) -> Step {
    let name = service.name.clone();
    let is_reload = matches!(kind, CommandKind::Reload { .. });
    command(cx, service, kind).found(move |cx, Ran { reports, failure, units, is_left_alone, verb, .. }| {
        cx.run.reports.extend(reports);
        if let Some(verb) = verb {
            actions::note(cx.run, &name, verb);
        }
        if is_reload {
            cx.run.loading.reloaded = units;
        }
        if failure.is_some() || is_left_alone {
            cx.run.loading.failures.extend(failure);
            conclude(cx, &name, Extent::SomeSteps);
        }
    })
}

/// Returns a step after whose failure a way back goes on with the service.
fn verifying(cx: &Context<'_>, service: &Arc<Service>, kind: CommandKind) -> Step {
    let name = service.name.clone();
    command(cx, service, kind).then(move |cx, ran| note_verified(cx, &name, ran))
}

fn note_verified(cx: &mut Context<'_>, service: &str, ran: Ran) -> Vec<Step> {
    cx.run.reports.extend(ran.reports);
    cx.run.loading.failures.extend(ran.failure);
    if cx.run.course().can_fail() && !cx.run.loading.failures.is_empty() {
        conclude(cx, service, Extent::SomeSteps);
    }
    Vec::new()
}

/// Ends the steps of a service with a failure that no command has reported.
pub(super) fn fail_to_load(cx: &mut Context<'_>, service: &str, why: String) {
    fail_step(cx, service, "reload", why);
}

/// The first line of `output` is the reason.
pub(super) fn fail_step(cx: &mut Context<'_>, service: &str, step: &str, output: String) {
    let why = output.lines().next().unwrap_or_default();
    cx.run.loading.failures.push(format!("{step} of {service} failed: {why}"));
    cx.run.reports.push(failed_step(service, step, output));
    conclude(cx, service, Extent::SomeSteps);
}

/// Ends the steps of a service.
fn conclude(cx: &mut Context<'_>, service: &str, extent: Extent) {
    cx.skip(service);
    let failures = std::mem::take(&mut cx.run.loading.failures);
    let why = failures.join("; ");
    // It may be unable to run without a file, as before its first one.
    let lacks_own_files = !cx.plan().runs(service) || cx.run.compared.emptied.contains(service);
    let is_empty = lacks_own_files && !relies_on_guests(cx, service);
    if failures.is_empty() && extent == Extent::AllSteps {
        cx.ledger.unverified.remove(service);
    }
    if cx.run.course().can_fail() {
        if !failures.is_empty() && !is_empty {
            return cx.end(End::Failed(failure_of(service, why, &cx.run.reports)));
        }
        if let Some(progress) = &mut cx.ledger.progress {
            progress.passed.insert(service.to_owned(), cx.run.reports[cx.run.loading.first_report..].to_vec());
        }
    } else if !failures.is_empty() {
        if !is_empty {
            mark_unverified(cx, service, why.clone(), cx.run.transition.serial);
        }
        cx.run.problems.push(why);
    }
}

/// The failures of services without files are no cause, so the reports leave them out.
fn failure_of(service: &str, why: String, reports: &[StepReport]) -> Failure {
    Failure::of_commands(why, reports.iter().filter(|report| report.ok || report.service == service).cloned().collect())
}

/// Records that a service has failed with files that it had accepted. A failed reload is the last report.
pub(super) fn mark_unverified(cx: &mut Context<'_>, service: &str, why: String, serial: u64) {
    let last = cx.run.reports.last().filter(|report| report.service == service);
    let needs_reload = last.is_some_and(|report| report.step == "reload" && (!report.ok || report.is_skipped()));
    cx.ledger.unverified.insert(service.to_owned(), Unverified { why, needs_reload, tried_at: Some(serial) });
}

/// Gives the unverified services another try, unless they have had one at this target.
pub(crate) fn recover(cx: &mut Context<'_>) -> Vec<Step> {
    let serial = cx.run.transition.serial;
    let mut steps = Vec::new();
    for service in cx.plan().services() {
        let Some(known) = cx.ledger.unverified.get(&service.name).filter(|known| known.tried_at != Some(serial)) else {
            continue;
        };
        let tried = if known.needs_reload && cx.memory.settings.reloads {
            Arc::clone(service)
        } else {
            Arc::new(Service { reload: Vec::new(), unit_reload: None, ..Service::clone(service) })
        };
        let name = service.name.clone();
        steps.push(Step::listing("", move |cx| load_service(cx, &tried)));
        steps.push(Step::deciding("", move |cx| {
            // Its steps were skipped, so it has neither passed nor failed.
            if cx.ledger.unverified.get(&name).is_some_and(|known| known.tried_at != Some(serial)) {
                let why = cx.run.reports[cx.run.loading.first_report..].last().map(|report| report.output.clone());
                mark_unverified(cx, &name, why.unwrap_or_default(), serial);
            }
        }));
    }
    steps
}

/// Repeats `verify` of services that have accepted an update. The list fails with the first one that does not recover.
pub(crate) fn verify_again(cx: &Context<'_>, names: &[String], target: &Target) -> Vec<Step> {
    let mut steps = Vec::new();
    for service in cx.plan().services().iter().filter(|one| names.contains(&one.name) && !one.verify.is_empty()) {
        let lasting = command(cx, service, CommandKind::Verify { units: Vec::new() }).found(|cx, ran: Ran| {
            cx.run.reports.extend(ran.reports);
            if let Some(why) = ran.failure {
                cx.end(End::Failed(Failure::of_commands(why, cx.run.reports.clone())));
            }
        });
        let target = target.clone();
        let detail = format!("verify of {} fails", service.name);
        steps.push(command(cx, service, CommandKind::VerifyOnce).then(move |cx, ran: Ran| {
            if ran.failure.is_none() {
                return Vec::new();
            }
            // The ring must not pass while the service has its time to recover.
            cx.ledger.announce(&target, ReportState::Applied, detail, Vec::new());
            vec![lasting]
        }));
    }
    steps
}
