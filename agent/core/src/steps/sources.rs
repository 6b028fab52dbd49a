//! The files of `sources`. They have to be in place before the packages, and those before the plan of all other files.
//! So the installer does not write them.
//!
//! Invariant: between updates, the machine has the sources of its accepted services, and of those that it has kept.

use std::collections::{BTreeMap, BTreeSet};

use super::{Plans, prerequisites};
use crate::claims::{Before, Claim, Thing};
use crate::machine::Context;
use crate::work::prerequisites::{SourceFile, SourceWork};
use crate::{Footprint, MachinePath, Setback, Unmet};

/// Gives the machine the sources of the desired plan. Returns the services whose sources have changed.
pub(super) async fn place(cx: &mut Context<'_>, plans: &Plans) -> Result<BTreeSet<String>, Setback> {
    let mut renewed = BTreeSet::new();
    if !cx.memory.settings.is_managed {
        return Ok(renewed);
    }
    // Of two services with one file, the later one has it.
    let mut wanted = BTreeMap::new();
    for service in plans.to.managed().filter(|service| service.sources.is_some()) {
        match cx.render_sources(service, plans.transition.to.of(&service.name)).await {
            Ok(files) => wanted.extend(files.into_iter().map(|file| (file.path.clone(), (&service.name, file)))),
            // After a failure, no source changes.
            Err(unmet) => return prerequisites::judge(cx, plans, &service.name, Err(unmet)).map(|()| renewed),
        }
    }

    for claim in cx.ledger.footprint.claims.select(is_source) {
        if !wanted.contains_key(claim.name()) && cx.ledger.footprint.must_restore(&claim, &plans.to) {
            let result = remove(cx, &claim).await;
            prerequisites::judge(cx, plans, &claim.service, result)?;
        }
    }
    for (service, file) in wanted.into_values() {
        let result = write(cx, service, file, &mut renewed).await;
        prerequisites::judge(cx, plans, service, result)?;
    }
    Ok(renewed)
}

/// An edit by hand stays until the source changes.
async fn write(
    cx: &mut Context<'_>,
    service: &str,
    file: SourceFile,
    renewed: &mut BTreeSet<String>,
) -> Result<(), Unmet> {
    let SourceFile { path, data, sha256, exists } = file;
    let written = written_at(&cx.ledger.footprint, &path);
    if !exists || written.as_ref() != Some(&sha256) {
        if let Some(written) = written {
            cx.change_sources(SourceWork::SaveEdit(path.clone(), written)).await?;
        } else {
            cx.change_sources(SourceWork::SaveFormer(path.clone())).await?;
            // A crash must not make our own file count as a former one.
            claim(&mut cx.ledger.footprint, service, path.clone(), String::new());
        }
        cx.change_sources(SourceWork::Write(path.clone(), data)).await?;
        renewed.insert(service.to_owned());
    }
    claim(&mut cx.ledger.footprint, service, path, sha256);
    Ok(())
}

fn claim(footprint: &mut Footprint, service: &str, path: MachinePath, sha256: String) {
    let claim = Claim::new(service, Thing::Source { path, sha256 }, Before::Saved);
    let known = footprint.claims.iter_mut().find(|known| is_source(known) && known.name() == claim.name());
    match known {
        Some(known) => *known = claim,
        None => footprint.claims.add(claim),
    }
}

async fn remove(cx: &mut Context<'_>, claim: &Claim) -> Result<(), Unmet> {
    let Thing::Source { path, sha256 } = claim.thing.clone() else { return Ok(()) };
    cx.change_sources(SourceWork::SaveEdit(path.clone(), sha256)).await?;
    cx.change_sources(SourceWork::PutBack(path.clone())).await?;
    cx.ledger.footprint.claims.remove(claim);
    cx.change_sources(SourceWork::ForgetFormer(path)).await
}

/// Returns the digest of the source that the agent has written at a path.
fn written_at(footprint: &Footprint, at: &MachinePath) -> Option<String> {
    footprint.claims.iter().find_map(|claim| match &claim.thing {
        Thing::Source { path, sha256 } if path == at => Some(sha256.clone()),
        _ => None,
    })
}

/// Returns the paths of the sources that the agent has written, for one service or for all.
pub(super) fn paths(footprint: &Footprint, service: Option<&str>) -> Vec<MachinePath> {
    let sources = footprint.claims.select(|claim| is_source(claim) && service.is_none_or(|one| one == claim.service));
    sources.iter().map(|claim| MachinePath::new(claim.name())).collect()
}

fn is_source(claim: &Claim) -> bool {
    matches!(claim.thing, Thing::Source { .. })
}
