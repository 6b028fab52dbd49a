//! The directories that services declare.
//!
//! Invariant: a directory of the machine gets its owner and mode back if the commit that declares it does not stay. After
//! any other commit it stays as it is, because the service's data may need that protection.

use config_documents::schema::prerequisites::Directory;

use super::prerequisites::Due;
use super::{Plans, prerequisites};
use crate::context::Context;
use crate::footprint::TakenDirectory;
use crate::halt::despite_obstacle;
use crate::transition::Course;
use crate::work::prerequisites::AccountWork;
use crate::{Halt, MachinePath, Service, Services, Setback, Unmet};

/// The file systems that are empty after every boot.
const VOLATILE: [&str; 2] = ["/run/", "/dev/shm/"];

/// A service without files does not start, so it gets no directory yet.
pub(super) async fn provide(cx: &mut Context<'_>, plans: &Plans, due: &Due) -> Result<(), Setback> {
    for work in resets(cx, plans) {
        let result = cx.change_accounts(work).await;
        prerequisites::judge(cx, plans, "", result)?;
    }
    for service in due.services.iter().filter(|service| !service.is_idle) {
        let result = provide_for(cx, plans, service).await;
        prerequisites::judge(cx, plans, &service.name, result)?;
    }
    Ok(())
}

async fn provide_for(cx: &mut Context<'_>, plans: &Plans, service: &Service) -> Result<(), Unmet> {
    for directory in &service.prerequisites.directories {
        if declared(&plans.from).all(|known| known != directory) {
            note_former(cx, plans, &service.name, directory).await?;
        }
    }
    make(cx, service).await
}

async fn note_former(cx: &mut Context<'_>, plans: &Plans, service: &str, directory: &Directory) -> Result<(), Unmet> {
    let path = MachinePath::new(&directory.path);
    let former = cx.read_permissions(&path).await?;
    let taken = &mut cx.ledger.footprint.directories;
    // Only a revert returns to an earlier declaration. Any other commit makes a new one.
    if !plans.reverts(service) {
        taken.retain(|known| !known.is_settled || !is_of(known, directory));
    }
    // An interrupted try has changed the directory already.
    if let Some(former) = former
        && !taken.iter().any(|known| is_of(known, directory))
    {
        let service = service.to_owned();
        let mode = directory.mode.map(|mode| mode.0);
        taken.push(TakenDirectory { service, path, owner: directory.owner.clone(), mode, former, is_settled: false });
    }
    Ok(())
}

/// A way back needs the former owners and modes, and a reboot empties `/run`. Nothing may keep either from going on.
pub(crate) async fn restore(cx: &mut Context<'_>, plans: &Plans) -> Result<(), Halt> {
    const CONSEQUENCE: &str = "a directory is not as declared";
    for work in resets(cx, plans) {
        despite_obstacle(cx.change_accounts(work).await, CONSEQUENCE)?;
    }
    for service in plans.to.running() {
        despite_obstacle(make(cx, service).await, CONSEQUENCE)?;
    }
    Ok(())
}

/// Returns the work that undoes the declarations which have failed, or which the list takes back.
fn resets(cx: &mut Context<'_>, plans: &Plans) -> Vec<AccountWork> {
    let Plans { transition, from, to } = plans;
    let mut resets = Vec::new();
    for taken in cx.ledger.footprint.directories.iter_mut().rev().filter(|taken| !is_in(taken, to)) {
        // A later commit may have removed the service, which keeps its directories.
        let revert = transition.reverted.services.get(&taken.service);
        let is_reverted = revert.is_some_and(|revert| revert.withdraws || to.get(&taken.service).is_some());
        let has_returned = transition.course == Course::Return && transition.services.contains(&taken.service);
        if is_in(taken, from) && (is_reverted || has_returned) {
            taken.is_settled = false;
        }
        if !taken.is_settled {
            resets.push(AccountWork::SetPermissions(taken.path.clone(), taken.former));
        }
    }
    resets
}

/// Forgets what no revert of the accepted plan can undo. After a refusal or a crash, no list may have undone it yet.
pub(super) async fn settle(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Halt> {
    let plan = &accepted.to;
    if cx.ledger.footprint.directories.iter().any(|taken| !taken.is_settled && !is_in(taken, plan)) {
        restore(cx, accepted).await?;
    }
    cx.ledger.footprint.directories.retain_mut(|taken| {
        taken.is_settled |= is_in(taken, plan);
        taken.is_settled && declared(plan).any(|directory| directory.path == taken.path.as_str())
    });
    Ok(())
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

async fn make(cx: &mut Context<'_>, service: &Service) -> Result<(), Unmet> {
    let directories = service.prerequisites.directories.clone();
    if directories.is_empty() {
        Ok(())
    } else if cx.memory.settings.keeps_own_files && service.has_default_directories {
        cx.change_accounts(AccountWork::UnusedDirectories(directories)).await
    } else {
        cx.change_accounts(AccountWork::Directories(directories)).await
    }
}

/// Lets a boot make the directories of the accepted services, and of those that the machine has kept, before it starts
/// their units.
pub(super) async fn place_tmpfiles(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    if !cx.memory.settings.is_managed {
        return Ok(());
    }
    let plan = &accepted.to;
    let needy = plan.running().filter(|service| !volatile_directories(service).is_empty());
    cx.ledger.footprint.tmpfiles.extend(needy.map(|service| service.name.clone()));

    for name in cx.ledger.footprint.tmpfiles.clone() {
        if cx.ledger.footprint.is_kept(&name, plan) {
            continue;
        }
        let running = plan.get(&name).filter(|service| !service.is_idle);
        let directories = running.map(|service| volatile_directories(service)).unwrap_or_default();
        let is_removed = directories.is_empty();
        let result = cx.change_accounts(AccountWork::Tmpfiles(name.clone(), directories)).await;
        if is_removed && result.is_ok() {
            cx.ledger.footprint.tmpfiles.remove(&name);
        }
        prerequisites::judge(cx, accepted, &name, result)?;
    }
    Ok(())
}

fn volatile_directories(service: &Service) -> Vec<Directory> {
    let is_volatile = |directory: &&Directory| VOLATILE.iter().any(|top| directory.path.starts_with(top));
    service.prerequisites.directories.iter().filter(is_volatile).cloned().collect()
}
