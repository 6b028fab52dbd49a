//! The files of `sources`. They have to be in place before the packages, and those before the plan of all other files.
//! So the installer does not write them.
//!
//! Invariant: between updates, the machine has the sources of its accepted services, and of those that it has kept.

use std::collections::{BTreeMap, BTreeSet};

use super::{Plans, prerequisites};
use crate::context::Context;
use crate::footprint::Source;
use crate::work::prerequisites::{SourceFile, SourceWork};
use crate::{MachinePath, Setback, Unmet};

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

    for (path, source) in cx.ledger.footprint.sources.clone() {
        if !wanted.contains_key(&path) && !cx.ledger.footprint.is_kept(&source.service, &plans.to) {
            let result = remove(cx, path, source.sha256).await;
            prerequisites::judge(cx, plans, &source.service, result)?;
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
    let written = cx.ledger.footprint.sources.get(&path).map(|known| known.sha256.clone());
    if !exists || written.as_ref() != Some(&sha256) {
        match written {
            Some(written) => cx.change_sources(SourceWork::SaveEdit(path.clone(), written)).await?,
            None => cx.change_sources(SourceWork::SaveFormer(path.clone())).await?,
        }
        // A crash must not make our own file count as a former one.
        let begun = Source { service: service.to_owned(), sha256: String::new() };
        cx.ledger.footprint.sources.entry(path.clone()).or_insert(begun);
        cx.change_sources(SourceWork::Write(path.clone(), data)).await?;
        renewed.insert(service.to_owned());
    }
    cx.ledger.footprint.sources.insert(path, Source { service: service.to_owned(), sha256 });
    Ok(())
}

async fn remove(cx: &mut Context<'_>, path: MachinePath, sha256: String) -> Result<(), Unmet> {
    cx.change_sources(SourceWork::SaveEdit(path.clone(), sha256)).await?;
    cx.change_sources(SourceWork::PutBack(path.clone())).await?;
    cx.ledger.footprint.sources.remove(&path);
    cx.change_sources(SourceWork::ForgetFormer(path)).await
}
