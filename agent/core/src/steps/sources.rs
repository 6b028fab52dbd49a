//! The files of `sources`. They have to be in place before the packages, and those before the plan of all other files.
//! So the installer does not write them.
//!
//! Invariant: between updates, the machine has the sources of its accepted services, and of those that it has kept.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Context, Step};
use crate::footprint::Source;
use crate::work::prerequisites::{SourceFile, SourceWork};
use crate::{MachinePath, Service};

/// The files, each with its service.
type Wanted = BTreeMap<MachinePath, (String, SourceFile)>;

pub(super) fn place(cx: &mut Context<'_>) -> Vec<Step> {
    if !cx.memory.settings.is_managed {
        return Vec::new();
    }
    let services = cx.run.to.managed().filter(|service| service.sources.is_some()).cloned().collect();
    render(cx, services, Wanted::new())
}

/// Renders the sources of one service after the other. After a failure, no source changes.
fn render(cx: &mut Context<'_>, mut services: Vec<Arc<Service>>, mut wanted: Wanted) -> Vec<Step> {
    let Some(service) = services.pop() else { return change(cx, wanted) };
    let name = service.name.clone();
    let work = SourceWork::Render(service, cx.run.transition.to.of(&name).clone());
    vec![Step::of(&name.clone(), work).then(move |cx, files: Vec<SourceFile>| {
        for file in files {
            wanted.entry(file.path.clone()).or_insert((name.clone(), file));
        }
        render(cx, services, wanted)
    })]
}

fn change(cx: &mut Context<'_>, wanted: Wanted) -> Vec<Step> {
    let footprint = &cx.ledger.footprint;
    let mut steps = Vec::new();
    for (path, source) in footprint.sources.iter().filter(|(path, _)| !wanted.contains_key(*path)) {
        if !footprint.is_kept(&source.service, &cx.run.to) {
            steps.extend(remove(path, source));
        }
    }
    for (path, (service, file)) in wanted {
        let known = footprint.sources.get(&path);
        let source = Source { service: service.clone(), sha256: file.sha256.clone() };
        // An edit by hand stays until the source changes.
        if !file.exists || known.is_none_or(|known| known.sha256 != file.sha256) {
            steps.extend(write(&service, file, known));
        }
        steps.push(Step::recording(&service, |footprint| drop(footprint.sources.insert(path, source))));
    }
    steps
}

fn write(service: &str, file: SourceFile, known: Option<&Source>) -> Vec<Step> {
    let SourceFile { path, data, .. } = file;
    let save = match known {
        Some(known) => SourceWork::SaveEdit(path.clone(), known.sha256.clone()),
        None => SourceWork::SaveFormer(path.clone()),
    };
    let name = service.to_owned();
    let begun = Source { service: service.to_owned(), sha256: String::new() };
    let write = SourceWork::Write(path.clone(), data);
    vec![
        Step::of(service, save),
        // A crash must not make our own file count as a former one.
        Step::recording(service, |footprint| {
            footprint.sources.entry(path).or_insert(begun);
        }),
        Step::of(service, write).after(|cx| {
            cx.run.renewed.insert(name);
        }),
    ]
}

fn remove(path: &MachinePath, Source { service, sha256 }: &Source) -> Vec<Step> {
    let forgotten = path.clone();
    vec![
        Step::of(service, SourceWork::SaveEdit(path.clone(), sha256.clone())),
        Step::of(service, SourceWork::PutBack(path.clone())),
        Step::recording(service, move |footprint| drop(footprint.sources.remove(&forgotten))),
        Step::of(service, SourceWork::ForgetFormer(path.clone())),
    ]
}
