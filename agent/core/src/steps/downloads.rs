//! The releases that `fetch` names.
//!
//! A release lies beside its `to`, where no service sees it. `to` itself is a declared link, so it changes with the files of
//! its service, and every way back restores it without a step of its own.
//!
//! A download goes on in the background. So a newer target ends only the wait for it, and an update that still needs the
//! release loses nothing.

use config_documents::schema::downloads::Download;
use ec_wire::ReportState;

use super::{Plans, prerequisites};
use crate::machine::Context;
use crate::work::downloads::{Order, Provided};
use crate::work::prerequisites::Obstacle;
use crate::{Halt, Service, Services, Setback};

pub(super) async fn provide(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Setback> {
    let moving: Vec<_> = plans.to.managed().filter(|service| !plans.holds(&service.name)).collect();
    let wanted = cx.memory.wanted_releases.get_or_insert_default();
    wanted.retain(|name, _| plans.holds(name));
    wanted.extend(moving.iter().map(|service| (service.name.clone(), service.prerequisites.fetch.clone())));

    for service in moving {
        for download in &service.prerequisites.fetch {
            if needs_intact_release(cx, plans, service, download) || has_new_url(plans, service, download) {
                await_release(cx, plans, service, download).await?;
            }
        }
    }
    Ok(())
}

fn needs_intact_release(cx: &Context<'_>, plans: &Plans, service: &Service, download: &Download) -> bool {
    !is_running(plans, service, download) || cx.memory.repairs.contains(&service.name)
}

fn is_running(plans: &Plans, service: &Service, download: &Download) -> bool {
    plans.from.get(&service.name).is_some_and(|former| former.has_link_of(service, download))
}

fn has_new_url(plans: &Plans, service: &Service, download: &Download) -> bool {
    let Some(former) = plans.from.get(&service.name) else { return true };
    !former.prerequisites.fetch.iter().any(|other| other.to == download.to && other.url == download.url)
}

async fn await_release(
    cx: &mut Context<'_>,
    plans: &Plans,
    service: &Service,
    download: &Download,
) -> Result<(), Setback> {
    let transition = &plans.transition;
    let name = &service.name;
    // Going back needs no network.
    let goes_forward = !plans.reverts(name);
    let order = Order {
        service: name.clone(),
        target: transition.target_of(name),
        download: download.clone(),
        replaces_damaged: goes_forward && needs_intact_release(cx, plans, service, download),
        verifies_url: goes_forward,
    };
    loop {
        match cx.provide_release(&order).await? {
            Provided::Present => {}
            Provided::Damaged => warn_of_damage(cx, name, download),
            Provided::Verified => cx.announce(transition, ReportState::Fetched, String::new()),
            Provided::Downloaded => {
                cx.announce(transition, ReportState::Fetched, String::new());
                // A service whose running release was replaced has to load it, although no link changes.
                if is_running(plans, service, download) {
                    cx.memory.repaired.insert(name.clone());
                }
            }
            Provided::Underway(progress) => {
                let activity = format!("{name} downloads {}: {progress}", download.to);
                if delays_revert(plans, name) {
                    return Err(prerequisites::end_update(cx, transition, name, Obstacle::Temporary(activity)));
                }
                cx.announce(transition, ReportState::Fetched, activity);
                continue;
            }
            Provided::Unavailable(obstacle) => return Err(prerequisites::end_update(cx, transition, name, obstacle)),
        }
        return Ok(());
    }
}

fn warn_of_damage(cx: &mut Context<'_>, service: &str, download: &Download) {
    let remedy = format!("`eccfg node retry {}` downloads it again", cx.memory.settings.node);
    let warning = format!("the release at {} has missing or changed files; {remedy}", download.to);
    cx.account.warn_and_log(service, "remark", warning);
}

/// Whether the target also has the revert of another service, which can go ahead if this one is refused. In a ring, the
/// refusal would pin it.
fn delays_revert(plans: &Plans, service: &str) -> bool {
    let has_revert = plans.transition.reverted.services.keys().any(|name| !plans.holds(name));
    has_revert && !plans.reverts(service) && !plans.transition.in_rings
}

/// Nothing is removed before an update has said which releases the target needs.
pub(super) async fn prune(cx: &mut Context<'_>, plan: &Services) -> Result<(), Halt> {
    let Some(wanted) = &cx.memory.wanted_releases else { return Ok(()) };
    let wanted = wanted.values().flatten().cloned().collect();
    cx.prune_releases(plan.managed().flat_map(|service| service.prerequisites.fetch.clone()).collect(), wanted).await
}
