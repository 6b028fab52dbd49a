//! The directories that services declare.
//!
//! Invariant: a directory of the machine gets its owner and mode back if the commit that declares it does not stay. After
//! any other commit it stays as it is, because the service's data may need that protection.

use cluster_documents::schema::prerequisites::Directory;

use super::{Context, Step, prerequisites};
use crate::footprint::TakenDirectory;
use crate::transition::Course;
use crate::work::prerequisites::AccountWork;
use crate::{Event, MachinePath, Permissions, Plan, Service};

/// The file systems that are empty after every boot.
const VOLATILE: [&str; 2] = ["/run/", "/dev/shm/"];

/// A service without files does not start, so it gets no directory yet.
pub(super) fn provide(cx: &mut Context<'_>) -> Vec<Step> {
    reopen(cx);
    let mut steps = Vec::new();
    for service in prerequisites::due(cx).iter().filter(|service| !service.is_idle) {
        let new = service.prerequisites.directories.iter().filter(|one| !is_declared(&cx.run.from, &one.path));
        steps.extend(new.map(|directory| note_former(&service.name, MachinePath::new(&directory.path))));
        steps.extend(directories_of(service));
    }
    steps
}

fn note_former(service: &str, path: MachinePath) -> Step {
    let name = service.to_owned();
    Step::of(service, AccountWork::ReadPermissions(path.clone())).found(|cx, former: Option<Permissions>| {
        if let Some(former) = former {
            let taken = TakenDirectory { service: name, former, is_settled: false };
            cx.ledger.footprint.directories.entry(path).or_insert(taken);
        }
    })
}

/// Notes that the list takes commits of some services back, and so perhaps the declaration of a directory.
fn reopen(cx: &mut Context<'_>) {
    let transition = &cx.run.transition;
    for taken in cx.ledger.footprint.directories.values_mut() {
        let has_returned = transition.course == Course::Return && transition.services.contains(&taken.service);
        taken.is_settled &= !has_returned && !transition.reverted.services.contains_key(&taken.service);
    }
}

/// A way back needs the former owners and modes, and a reboot empties `/run`. Nothing may keep either from going on.
pub(crate) fn restore(cx: &mut Context<'_>) -> Vec<Step> {
    reopen(cx);
    let log = |_: &mut Context<'_>, event| {
        if let Event::Obstacle(error) = event {
            tracing::warn!(%error, "a directory is not as declared");
        }
    };
    cx.run.to.running().filter_map(|service| directories_of(service)).map(|step| step.on_any_answer(log)).collect()
}

/// Ends the agent's claim on the directories that the accepted plan does not declare.
pub(super) fn give_back(cx: &mut Context<'_>) -> Vec<Step> {
    let plan = &cx.run.to;
    let directories = &mut cx.ledger.footprint.directories;
    directories.retain(|path, taken| !taken.is_settled || is_declared(plan, path));
    let mut steps = Vec::new();
    for (path, taken) in directories {
        taken.is_settled = is_declared(plan, path);
        if !taken.is_settled {
            let path = path.clone();
            let step = Step::of_node(AccountWork::SetPermissions(path.clone(), taken.former));
            steps.push(step.after(move |cx| cx.ledger.footprint.directories.retain(|other, _| *other != path)));
        }
    }
    steps
}

fn is_declared(plan: &Plan, path: &str) -> bool {
    plan.running().flat_map(|service| &service.prerequisites.directories).any(|directory| directory.path == path)
}

fn directories_of(service: &Service) -> Option<Step> {
    let directories = &service.prerequisites.directories;
    (!directories.is_empty()).then(|| Step::of(&service.name, AccountWork::Directories(directories.clone())))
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
