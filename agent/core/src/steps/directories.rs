//! The directories that services declare.
//!
//! Invariant: a directory of the machine gets its owner and mode back if the commit that declares it does not stay. After
//! any other commit it stays as it is, because the service's data may need that protection.

use config_documents::schema::prerequisites::Directory;

use super::prerequisites::Due;
use super::{Plans, prerequisites};
use crate::claims::{Before, Claim, Departure, Release, Thing, release};
use crate::halt::despite_obstacle;
use crate::machine::Context;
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
    let former = cx.read_permissions(&MachinePath::new(&directory.path)).await?;
    let claims = &mut cx.ledger.footprint.claims;
    let thing = thing_of(directory);
    // Only a revert returns to an earlier declaration. Any other commit makes a new one.
    if !plans.reverts(service) {
        claims.remove_if(|known| known.is_settled && known.thing == thing);
    }
    // An interrupted try has claimed and changed the directory already.
    if let Some(former) = former {
        claims.get_or_add(Claim::new(service, thing, Before::Directory(former)));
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
    let mut resets = Vec::new();
    for claim in cx.ledger.footprint.claims.iter_mut().rev() {
        if let Before::Directory(former) = claim.before
            && !is_in(claim, &plans.to)
            && release(claim, departure(claim, plans)) == Release::Restore
        {
            claim.is_settled = false;
            resets.push(AccountWork::SetPermissions(MachinePath::new(claim.name()), former));
        }
    }
    resets
}

/// Says why the desired plan lacks the declaration of a directory.
fn departure(claim: &Claim, plans: &Plans) -> Departure {
    let Plans { transition, from, to } = plans;
    // A later commit may have removed the service, which keeps its directories.
    let revert = transition.reverted.services.get(&claim.service);
    let is_reverted = revert.is_some_and(|revert| revert.withdraws || to.get(&claim.service).is_some());
    let has_returned = transition.course == Course::Return && transition.services.contains(&claim.service);
    if !claim.is_settled {
        Departure::Failed
    } else if is_in(claim, from) && (is_reverted || has_returned) {
        Departure::Reverted
    } else {
        plans.departure_by_commit(&claim.service)
    }
}

/// Forgets what no revert of the accepted plan can undo. After a refusal or a crash, no list may have undone it yet.
pub(super) async fn settle(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Halt> {
    let plan = &accepted.to;
    if cx.ledger.footprint.claims.iter().any(|claim| is_directory(claim) && !claim.is_settled && !is_in(claim, plan)) {
        restore(cx, accepted).await?;
    }
    let claims = &mut cx.ledger.footprint.claims;
    for claim in claims.iter_mut().filter(|claim| is_in(claim, plan)) {
        claim.is_settled = true;
    }
    claims.remove_if(|claim| {
        is_directory(claim) && !(claim.is_settled && declared(plan).any(|directory| directory.path == claim.name()))
    });
    Ok(())
}

fn declared(plan: &Services) -> impl Iterator<Item = &Directory> {
    plan.running().flat_map(|service| &service.prerequisites.directories)
}

fn is_directory(claim: &Claim) -> bool {
    matches!(claim.thing, Thing::Directory { .. })
}

fn is_in(claim: &Claim, plan: &Services) -> bool {
    is_directory(claim) && declared(plan).any(|directory| thing_of(directory) == claim.thing)
}

fn thing_of(directory: &Directory) -> Thing {
    let mode = directory.mode.map(|mode| mode.0);
    Thing::Directory { path: MachinePath::new(&directory.path), owner: directory.owner.clone(), mode }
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
    for service in plan.running().filter(|service| !volatile_directories(service).is_empty()) {
        cx.ledger.footprint.claims.add(Claim::new(&service.name, Thing::Tmpfiles, Before::Absent));
    }
    for claim in cx.ledger.footprint.claims.select(|claim| claim.thing == Thing::Tmpfiles) {
        let running = plan.get(&claim.service).filter(|service| !service.is_idle);
        let directories = running.map(|service| volatile_directories(service)).unwrap_or_default();
        let is_leaving = directories.is_empty();
        if is_leaving && !cx.ledger.footprint.must_restore(&claim, plan) {
            continue;
        }
        let result = cx.change_accounts(AccountWork::Tmpfiles(claim.service.clone(), directories)).await;
        if is_leaving && result.is_ok() {
            cx.ledger.footprint.claims.remove(&claim);
        }
        prerequisites::judge(cx, accepted, &claim.service, result)?;
    }
    Ok(())
}

fn volatile_directories(service: &Service) -> Vec<Directory> {
    let is_volatile = |directory: &&Directory| VOLATILE.iter().any(|top| directory.path.starts_with(top));
    service.prerequisites.directories.iter().filter(is_volatile).cloned().collect()
}
