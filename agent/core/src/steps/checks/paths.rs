//! The checks that belong to paths of the system, whichever service changes a file there.
//!
//! Invariant: they only warn in a revert or a repair, and on a node that joins or becomes managed. Those files come from
//! earlier commits.

use std::collections::BTreeSet;

use ec_wire::StepReport;
use ec_wire::report::WARNING_MARK;

use crate::machine::{Account, Context};
use crate::refusal::warning_step;
use crate::steps::Change;
use crate::transition::{Course, Transition};
use crate::work::commands::{CANNOT_ISOLATE_STATUS, CommandKind, ERROR_MARK, Ran};
use crate::{Failure, Halt, MachinePath, Service};

/// Checks such paths of each affected service. Returns the failures.
pub(super) async fn check(cx: &mut Context<'_>, change: &Change<'_>, is_sealed: bool) -> Result<Vec<Failure>, Halt> {
    let mut failures = Vec::new();
    for service in &change.affected {
        let mut paths = change.compared.checked_paths.get(&service.name).cloned().unwrap_or_default();
        paths.extend(changed_links(change, service));
        if paths.is_empty() {
            continue;
        }
        let only_warns = only_warns(cx, change, service);
        let ran = cx.run(change.command(service, CommandKind::CheckPaths { paths, is_sealed })).await?;
        failures.extend(judge(&mut cx.account, ran, only_warns));
    }
    Ok(failures)
}

/// Describes those failures. It begins with the names of the files, because servers shorten a long reason.
pub(super) fn summary(failures: &[Failure]) -> Option<String> {
    let mut parts: Vec<String> = failures.iter().map(|failure| failure.message.clone()).collect();
    let errors = failures.iter().flat_map(|failure| &failure.steps).flat_map(errors_in);
    let files: BTreeSet<&str> = errors.filter_map(|error| error.split(':').next()).collect();
    if files.len() > 1 {
        parts.insert(0, format!("mistakes in {}", Vec::from_iter(files).join(", ")));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn changed_links(change: &Change<'_>, service: &Service) -> Vec<MachinePath> {
    let mut links = service.declared_files.links.clone();
    if let Some(former) = change.plans.from.get(&service.name) {
        links.retain(|path, target| former.declared_files.links.get(path) != Some(&*target));
    }
    links.into_keys().map(MachinePath::new).collect()
}

fn only_warns(cx: &Context<'_>, change: &Change<'_>, service: &Service) -> bool {
    let Transition { course, from, to, .. } = change.transition();
    let is_joining = from.of(&service.name).is_empty();
    let keeps_revisions = *course == Course::Update && from.of(&service.name) == to.of(&service.name);
    let is_accepted = *course == Course::Repair || keeps_revisions;
    let becomes_managed = service.is_managed() && !cx.ledger.footprint.is_active;
    is_joining || is_accepted || becomes_managed || change.undoes(service).is_some()
}

/// Adds the report of one service's paths. Returns its failure, if that counts.
fn judge(account: &mut Account, ran: Ran, only_warns: bool) -> Option<Failure> {
    let report = ran.reports.into_iter().next()?;
    let Some(why) = ran.failure else {
        // Good files leave no trace: the service may have no command of its own.
        if !report.output.is_empty() {
            account.report_once(report);
        }
        return None;
    };
    if report.exit == Some(i32::from(CANNOT_ISOLATE_STATUS)) {
        // A service without `check` has to work on a machine without mount namespaces.
        let warning = format!("its changed files are not checked: {}", errors_in(&report).join("; "));
        account.report_once(warning_step(&report.service, &report.step, &[warning]));
        return None;
    }
    if only_warns {
        account.report_once(as_warnings(&report));
        return None;
    }
    let message = match errors_in(&report).as_slice() {
        [] => why,
        errors => format!("check of {} failed: {}", report.service, errors.join("; ")),
    };
    account.report_once(report.clone());
    Some(Failure::of_commands(message, vec![report]))
}

/// Each error begins with its file and a colon.
fn errors_in(report: &StepReport) -> Vec<&str> {
    report.output.lines().filter_map(|line| line.strip_prefix(ERROR_MARK)).collect()
}

fn as_warnings(report: &StepReport) -> StepReport {
    let mut warnings = Vec::new();
    for line in report.output.lines() {
        let text = line.strip_prefix(ERROR_MARK).or(line.strip_prefix(WARNING_MARK));
        warnings.push(text.unwrap_or(line).to_owned());
    }
    warning_step(&report.service, &report.step, &warnings)
}
