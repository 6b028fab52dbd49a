//! What makes the files of a plan impossible on a machine.
//!
//! Invariants: a path of the machine belongs to one service, and nothing is installed outside of the directory that
//! the service names, not even through a link. Files whose destination is unknown are left to the agent.

use std::collections::BTreeMap;
use std::rc::Rc;

use config_documents::{FileKind, Mistake};

use crate::tree::with_parents;
use crate::{PlannedFile, Service, ServicePlan, Usage};

/// The service that has a path of the machine, and the source of its file.
struct Claim<'p> {
    index: usize,
    service: &'p str,
    source: &'p str,
}

/// Why a service cannot be installed.
struct Conflict {
    mistake: Mistake,
    /// The service that it collides with, which may be itself.
    other: usize,
}

/// Replaces the files of each service that cannot be installed by an error. Of two services that collide, the later one
/// gets it.
pub(crate) fn refuse(services: &mut [ServicePlan<'_>]) {
    for (index, Conflict { mistake, other }) in find(services) {
        services[index].is_error_local = [index, other].iter().any(|one| is_local(&services[*one].service));
        services[index].files = Err(mistake.into());
    }
}

fn is_local(service: &Service) -> bool {
    service.entry.is_none() && !service.is_sources()
}

fn find(services: &[ServicePlan<'_>]) -> BTreeMap<usize, Conflict> {
    let mut found = BTreeMap::new();
    let mut claims: BTreeMap<String, Claim<'_>> = BTreeMap::new();
    let declared = declared_paths(services);
    for (index, plan) in services.iter().enumerate() {
        for file in plan.with_usage(Usage::Installed) {
            let Some(path) = file.path() else { continue };
            let claim = Claim { index, service: plan.service.name(), source: &file.source.path };
            if let Some((declared_path, other)) = with_parents(&path).find_map(|outer| declared.get_key_value(outer)) {
                let other = *other;
                // A file that the repository has let go may be edited.
                if !file.source.is_left {
                    let mistake = declared_otherwise(&path, declared_path, &claim, &services[other].service);
                    found.entry(index).or_insert(Conflict { mistake, other });
                }
            } else if let Some(mistake) = leaving_link(file) {
                found.entry(index).or_insert(Conflict { mistake, other: index });
            } else if let Some(first) = claims.get(&path) {
                // Services may get their packages from the same source.
                let are_sources = plan.service.is_sources() && services[first.index].service.is_sources();
                if are_sources && first.source == claim.source {
                    continue;
                }
                found
                    .entry(index)
                    .or_insert(Conflict { mistake: shared_path(&path, first, &claim), other: first.index });
            } else {
                claims.insert(path, claim);
            }
        }
    }
    for (path, inner) in &claims {
        let mut directories = with_parents(path).filter(|directory| directory != path);
        if let Some((directory, outer)) = directories.find_map(|directory| claims.get_key_value(directory)) {
            let message = format!("it installs the file {directory}, and {} a file below it", inner.source);
            found.entry(inner.index.max(outer.index)).or_insert(Conflict {
                mistake: Mistake::whole(outer.source, message),
                other: inner.index.min(outer.index),
            });
        }
    }
    found
}

/// Returns the paths of all edits and links, each with the index of its service.
fn declared_paths<'p>(services: &'p [ServicePlan<'_>]) -> BTreeMap<&'p str, usize> {
    let mut paths = BTreeMap::new();
    for (index, plan) in services.iter().enumerate() {
        if let Some(declared) = plan.service.declared_files() {
            paths.extend(declared.paths().into_iter().map(|path| (path, index)));
        }
    }
    paths
}

/// `declared_path` is the file's path, or lies above it.
fn declared_otherwise(path: &str, declared_path: &str, claim: &Claim<'_>, other: &Service) -> Mistake {
    let is_edited = other.declared_files().is_some_and(|declared| declared.is_edited(declared_path));
    let key = if is_edited { "edits" } else { "links" };
    let message = format!("{} installs {path}, and `{key}` of {} changes {declared_path}", claim.service, other.name());
    Mistake::whole(claim.source, message).with_hint(format!("delete this file, or that entry of `{key}`"))
}

fn shared_path(path: &str, first: &Claim<'_>, second: &Claim<'_>) -> Mistake {
    let message =
        format!("{} of {} and {} of {} are both {path}", first.source, first.service, second.source, second.service);
    Mistake::whole(second.source, message).with_hint("rename one of them, or leave one out with `files`")
}

fn leaving_link(file: &Rc<PlannedFile<'_>>) -> Option<Mistake> {
    let (FileKind::Link(target), Some(destination)) = (&file.source.kind, &file.destination) else { return None };
    let target = String::from_utf8_lossy(target);
    if stays_inside(&target, &file.key.name, &destination.to) {
        return None;
    }
    Some(Mistake::whole(&file.source.path, format!("the link to {target} leads out of {}", destination.to)))
}

/// True if a link `name` in the directory `to` leads to a path in `to`, or to `/dev/null`, which systemd
/// takes for "disabled". A name before `..` could be a link itself, so `..` is accepted at the beginning
/// only.
pub fn stays_inside(link: &str, name: &str, to: &str) -> bool {
    let has_plain_names = |path: &str| path.split('/').all(|part| part != "..");
    if link.starts_with('/') {
        let inside = link.strip_prefix(to).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        return link == "/dev/null" || (inside && has_plain_names(link));
    }
    let (mut rest, mut up) = (link, 0);
    while let Some(above) = rest.strip_prefix("../").or((rest == "..").then_some("")) {
        (rest, up) = (above, up + 1);
    }
    !link.is_empty() && up <= name.matches('/').count() && has_plain_names(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_stay_inside_their_directory() {
        for (link, name, expected) in [
            ("../sites-available/a", "sites-enabled/a", true),
            ("other", "a", true),
            ("..", "sub/a", true),
            ("/etc/nginx/sites-available/a", "sites-enabled/a", true),
            ("/dev/null", "a.service", true),
            ("../a", "a", false),
            ("../../a", "sub/a", false),
            ("sub/../../a", "sub/a", false),
            ("/etc/nginx/../passwd", "a", false),
            ("/etc/nginx2/a", "a", false),
            ("/etc/passwd", "a", false),
            ("/dev/zero", "a", false),
        ] {
            assert_eq!(stays_inside(link, name, "/etc/nginx"), expected, "{name} -> {link}");
        }
    }
}
