//! The directories that services declare.
//!
//! Invariant: a directory of the machine gets its owner and mode back if the commit that declares it does not stay. After
//! any other commit it stays as it is, because the service's data may need that protection.

use std::sync::Arc;

use config_documents::schema::prerequisites::Directory;

use super::{Context, Run, Step, prerequisites};
use crate::footprint::TakenDirectory;
use crate::transition::Course;
use crate::work::prerequisites::AccountWork;
use crate::{Event, MachinePath, Permissions, Service, Services};

/// The file systems that are empty after every boot.
const VOLATILE: [&str; 2] = ["/run/", "/dev/shm/"];

/// A service without files does not start, so it gets no directory yet.
pub(super) fn provide(cx: &mut Context<'_>) -> Vec<Step> {
    let mut steps = reset_undone(cx);
    for service in prerequisites::due(cx).iter().filter(|service| !service.is_idle) {
        let is_new = |directory: &&Directory| declared(&cx.run.from).all(|known| known != *directory);
        let new = service.prerequisites.directories.iter().filter(is_new);
        steps.extend(new.map(|directory| note_former(&service.name, directory.clone())));
        steps.extend(directories_of(cx, service));
    }
    steps
}

fn note_former(service: &str, directory: Directory) -> Step {
    let path = MachinePath::new(&directory.path);
    let step = Step::of(service, AccountWork::ReadPermissions(path.clone()));
    let service = service.to_owned();
    step.found(move |cx, former: Option<Permissions>| {
        let taken = &mut cx.ledger.footprint.directories;
        // Only a revert returns to an earlier declaration. Any other commit makes a new one.
        if !cx.run.transition.reverted.services.contains_key(&service) {
            taken.retain(|known| !known.is_settled || !is_of(known, &directory));
        }
        // An interrupted try has changed the directory already.
        if let Some(former) = former.filter(|_| !taken.iter().any(|known| is_of(known, &directory))) {
            let mode = directory.mode.map(|mode| mode.0);
            taken.push(TakenDirectory { service, path, owner: directory.owner, mode, former, is_settled: false });
        }
    })
}

/// A way back needs the former owners and modes, and a reboot empties `/run`. Nothing may keep either from going on.
pub(crate) fn restore(cx: &mut Context<'_>) -> Vec<Step> {
    let log = |_: &mut Context<'_>, event| {
        if let Event::Obstacle(error) = event {
            tracing::warn!(%error, "a directory is not as declared");
        }
    };
    let mut steps = reset_undone(cx);
    steps.extend(cx.run.to.running().filter_map(|service| directories_of(cx, service)));
    steps.into_iter().map(|step| step.on_any_answer(log)).collect()
}

/// Returns the steps that undo the declarations which have failed, or which the list takes back.
fn reset_undone(cx: &mut Context<'_>) -> Vec<Step> {
    let Run { transition, from, to, .. } = &*cx.run;
    let mut steps = Vec::new();
    for taken in cx.ledger.footprint.directories.iter_mut().rev().filter(|taken| !is_in(taken, to)) {
        // A later commit may have removed the service, which keeps its directories.
        let revert = transition.reverted.services.get(&taken.service);
        let is_reverted = revert.is_some_and(|revert| revert.withdraws || to.get(&taken.service).is_some());
        let has_returned = transition.course == Course::Return && transition.services.contains(&taken.service);
        if is_in(taken, from) && (is_reverted || has_returned) {
            taken.is_settled = false;
        }
        if !taken.is_settled {
            steps.push(Step::of_node(AccountWork::SetPermissions(taken.path.clone(), taken.former)));
        }
    }
    steps
}

/// Forgets what no revert of the accepted plan can undo. After a refusal or a crash, no list may have undone it yet.
pub(super) fn settle(cx: &mut Context<'_>) -> Vec<Step> {
    let is_undone = |taken: &TakenDirectory| !taken.is_settled && !is_in(taken, &cx.run.to);
    let mut steps = if cx.ledger.footprint.directories.iter().any(is_undone) { restore(cx) } else { Vec::new() };
    let plan = Arc::clone(&cx.run.to);
    steps.push(Step::recording("", move |footprint| {
        footprint.directories.retain_mut(|taken| {
            taken.is_settled |= is_in(taken, &plan);
            taken.is_settled && declared(&plan).any(|directory| directory.path == taken.path.as_str())
        });
    }));
    steps
}

fn declared(plan: &Services) -> impl Iterator<Item = &Directory> {
    plan.running().flat_map(|service| &service.prerequisites.directories)
}

fn is_in(taken: &TakenDirectory, plan: &Services) -> bool {
    declared(plan).any(|directory| is_of(taken, directory))
}

fn is_of(taken: &TakenDirectory, directory: &Directory) -> bool {
    let mode = directory.mode.map(|mode| mode.0);
    directory.path == taken.path.as_str() && directory.owner == taken.owner && mode == taken.mode
}

fn directories_of(cx: &Context<'_>, service: &Service) -> Option<Step> {
    let directories = Some(service.prerequisites.directories.clone()).filter(|all| !all.is_empty())?;
    let work = if cx.memory.settings.keeps_own_files && service.has_default_directories {
        AccountWork::UnusedDirectories(directories)
    } else {
        AccountWork::Directories(directories)
    };
    Some(Step::of(&service.name, work))
}

/// Lets a boot make the directories of the accepted services, and of those that the machine has kept, before it starts
/// their units.
pub(super) fn place_tmpfiles(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed {
        return Vec::new();
    }
    let plan = &cx.run.to;
    let footprint = &mut cx.ledger.footprint;
    let volatile = |name: &str| plan.get(name).filter(|service| !service.is_idle).map(|one| volatile_directories(one));
    let needy = plan.running().filter(|service| !volatile_directories(service).is_empty());
    footprint.tmpfiles.extend(needy.map(|service| service.name.clone()));

    let mut steps = Vec::new();
    for name in footprint.tmpfiles.iter().filter(|name| !footprint.is_kept(name, plan)).cloned() {
        let directories = volatile(&name).unwrap_or_default();
        let is_removed = directories.is_empty();
        let step = Step::of(&name, AccountWork::Tmpfiles(name.clone(), directories));
        steps.push(step.after(move |cx| cx.ledger.footprint.tmpfiles.retain(|other| !is_removed || *other != name)));
    }
    steps
}

fn volatile_directories(service: &Service) -> Vec<Directory> {
    let is_volatile = |directory: &&Directory| VOLATILE.iter().any(|top| directory.path.starts_with(top));
    service.prerequisites.directories.iter().filter(is_volatile).cloned().collect()
}
