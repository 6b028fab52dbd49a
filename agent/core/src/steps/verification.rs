//! Verifies services again, without an update.
//!
//! `verify` may have side effects, so no timer repeats it for an unverified service. It runs once for each target that the
//! node reaches, and when an operator asks for it.

use std::sync::Arc;

use ec_wire::{ReportState, Target};

use super::{Change, Inherited, Plans, loading};
use crate::machine::Context;
use crate::work::commands::CommandKind;
use crate::{Failure, Service, Setback, Unverified};

/// Records that a service has failed with files that it had accepted. A failed reload is the last report.
pub(super) fn mark_unverified(cx: &mut Context<'_>, service: &str, why: String, serial: u64) {
    let last = cx.account.reports.last().filter(|report| report.service == service);
    let needs_reload = last.is_some_and(|report| report.step == "reload" && (!report.ok || report.is_skipped()));
    cx.ledger.unverified.insert(service.to_owned(), Unverified { why, needs_reload, tried_at: Some(serial) });
}

/// Gives the unverified services another try, unless they have had one at this target.
pub(crate) async fn recover(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let serial = accepted.transition.serial;
    for service in accepted.to.services() {
        let Some(known) = untried(cx, &service.name, serial) else { continue };
        let tried = if known.needs_reload && cx.memory.settings.reloads {
            Arc::clone(service)
        } else {
            Arc::new(Service { reload: Vec::new(), unit_reload: None, ..Service::clone(service) })
        };
        let first_report = cx.account.reports.len();
        loading::load_service(cx, &Change::none(accepted), &tried, &Inherited::default()).await?;
        if untried(cx, &service.name, serial).is_some() {
            // Its steps were skipped, so it has neither passed nor failed.
            let why = cx.account.reports[first_report..].last().map(|report| report.output.clone());
            mark_unverified(cx, &service.name, why.unwrap_or_default(), serial);
        }
    }
    Ok(())
}

fn untried<'c>(cx: &'c Context<'_>, service: &str, serial: u64) -> Option<&'c Unverified> {
    cx.ledger.unverified.get(service).filter(|known| known.tried_at != Some(serial))
}

/// Fails if a program of these services has crashed. systemd may have started it again, so that `verify` and `health` pass.
async fn find_crash(cx: &mut Context<'_>, accepted: &Plans, names: &[String]) -> Result<(), Setback> {
    let change = Change::none(accepted);
    for service in accepted.to.services().iter().filter(|one| names.contains(&one.name) && one.watch.is_some()) {
        let ran = cx.run(change.command(service, CommandKind::FindCrash)).await?;
        if let Some(why) = ran.failure {
            return Err(Failure::of_commands(why, ran.reports).into());
        }
    }
    Ok(())
}

/// Repeats `verify` of services that have accepted an update. Fails with the first one that does not recover.
pub(crate) async fn verify_again(
    cx: &mut Context<'_>,
    accepted: &Plans,
    names: &[String],
    target: &Target,
) -> Result<(), Setback> {
    find_crash(cx, accepted, names).await?;
    let change = Change::none(accepted);
    for service in accepted.to.services().iter().filter(|one| names.contains(&one.name) && !one.verify.is_empty()) {
        if cx.run(change.command(service, CommandKind::VerifyOnce)).await?.failure.is_none() {
            continue;
        }
        // The ring must not pass while the service has its time to recover.
        cx.ledger.announce(target, ReportState::Applied, format!("verify of {} fails", service.name), Vec::new());
        let ran =
            cx.run(change.command(service, CommandKind::Verify { units: Vec::new(), settle: service.settle })).await?;
        cx.account.reports.extend(ran.reports);
        if let Some(why) = ran.failure {
            return Err(Failure::of_commands(why, cx.account.reports.clone()).into());
        }
    }
    Ok(())
}
