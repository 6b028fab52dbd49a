//! The releases that `fetch` names.
//!
//! A release lies beside its `to`, where no service sees it. `to` itself is a declared link, so it changes with the files of
//! its service, and every way back restores it without a step of its own.
//!
//! A download goes on in the background. So a newer target ends only the wait for it, and an update that still needs the
//! release loses nothing.

use std::sync::Arc;

use config_documents::schema::downloads::Download;
use ec_wire::ReportState;

use super::{Context, Step, prerequisites, setup};
use crate::Service;
use crate::work::downloads::{DownloadWork, Order, Provided};
use crate::work::prerequisites::Obstacle;

pub(super) fn provide(cx: &mut Context<'_>) -> Vec<Step> {
    let held = &cx.run.transition.to.held;
    cx.memory.wanted_releases.get_or_insert_default().retain(|name, _| held.contains_key(name));

    let mut steps = Vec::new();
    for service in cx.run.to.managed().filter(|service| !held.contains_key(&service.name)) {
        let wanted = cx.memory.wanted_releases.get_or_insert_default();
        wanted.insert(service.name.clone(), service.prerequisites.fetch.clone());
        for download in &service.prerequisites.fetch {
            if needs_intact_release(cx, service, download) || has_new_url(cx, service, download) {
                let service = Arc::clone(service);
                let download = download.clone();
                steps.push(Step::listing("", move |cx| vec![await_release(cx, service, download)]));
            }
        }
    }
    steps
}

fn needs_intact_release(cx: &Context<'_>, service: &Service, download: &Download) -> bool {
    !is_running(cx, service, download) || cx.memory.repairs.contains(&service.name)
}

fn is_running(cx: &Context<'_>, service: &Service, download: &Download) -> bool {
    cx.run.from.get(&service.name).is_some_and(|former| former.has_link_of(service, download))
}

fn has_new_url(cx: &Context<'_>, service: &Service, download: &Download) -> bool {
    let Some(former) = cx.run.from.get(&service.name) else { return true };
    !former.prerequisites.fetch.iter().any(|other| other.to == download.to && other.url == download.url)
}

fn await_release(cx: &Context<'_>, service: Arc<Service>, download: Download) -> Step {
    let transition = &cx.run.transition;
    // Going back needs no network.
    let goes_forward = !transition.reverted.services.contains_key(&service.name);
    let order = Order {
        service: service.name.clone(),
        target: transition.target_of(&service.name),
        download: download.clone(),
        replaces_damaged: goes_forward && needs_intact_release(cx, &service, &download),
        verifies_url: goes_forward,
    };
    Step::of(&service.name.clone(), DownloadWork::Provide(Box::new(order))).then(move |cx, provided: Provided| {
        match provided {
            Provided::Present => {}
            Provided::Damaged => warn_of_damage(cx, &service.name, &download),
            Provided::Verified => cx.announce(ReportState::Fetched, String::new()),
            Provided::Downloaded => note_download(cx, &service, &download),
            Provided::Underway(progress) => return go_on_waiting(cx, service, download, &progress),
        }
        Vec::new()
    })
}

/// A service whose running release was replaced has to load it, although no link changes.
fn note_download(cx: &mut Context<'_>, service: &Service, download: &Download) {
    cx.announce(ReportState::Fetched, String::new());
    if is_running(cx, service, download) {
        cx.memory.repaired.insert(service.name.clone());
    }
}

fn warn_of_damage(cx: &mut Context<'_>, service: &str, download: &Download) {
    let remedy = format!("`eccfg node retry {}` downloads it again", cx.memory.settings.node);
    setup::warn(cx, service, format!("the release at {} has missing or changed files; {remedy}", download.to));
}

fn go_on_waiting(cx: &mut Context<'_>, service: Arc<Service>, download: Download, progress: &str) -> Vec<Step> {
    let activity = format!("{} downloads {}: {progress}", service.name, download.to);
    if delays_revert(cx, &service.name) {
        prerequisites::meet_obstacle(cx, &service.name, Obstacle::Temporary(activity));
        return Vec::new();
    }
    cx.announce(ReportState::Fetched, activity);
    vec![await_release(cx, service, download)]
}

/// Whether the target also has the revert of another service, which can go ahead if this one is refused. In a ring, the
/// refusal would revert the commit.
fn delays_revert(cx: &Context<'_>, service: &str) -> bool {
    let transition = &cx.run.transition;
    let reverted = &transition.reverted.services;
    let has_revert = reverted.keys().any(|name| !transition.to.held.contains_key(name));
    has_revert && !reverted.contains_key(service) && !transition.in_rings
}

/// Nothing is removed before an update has said which releases the target needs.
pub(super) fn prune(cx: &mut Context<'_>) -> Vec<Step> {
    let Some(wanted) = &cx.memory.wanted_releases else { return Vec::new() };
    let running = cx.run.to.managed().flat_map(|service| service.prerequisites.fetch.clone()).collect();
    vec![Step::of_node(DownloadWork::Prune { running, wanted: wanted.values().flatten().cloned().collect() })]
}
