//! Validates the names and sizes of changed files.

use super::{Change, ChangeKind, Collector, GLOBAL, GateLimits, Mistake, Proposal, nodes};
use config_documents::DocumentKind;
use config_documents::files::MAX_DOCUMENT_BYTES;
use config_templates::{VARIABLES, rendered_name};
use ec_wire::names;
use ec_wire::units::HumanSize;

pub(super) fn check(proposal: &Proposal<'_>, limits: &GateLimits, collector: &mut Collector) {
    let mut bytes = 0_u64;
    let mut paths = 0_usize;
    for (repo, proposed) in &proposal.repos {
        paths += proposed.changes.len();
        for change in &proposed.changes {
            if let ChangeKind::File { size: Some(size) } = change.kind {
                bytes = bytes.saturating_add(size);
                check_size(repo, change, size, limits, collector);
            }
            if change.kind != ChangeKind::Deleted {
                check_name(repo, change, collector);
                check_template(repo, change, collector);
            }
        }
    }
    if paths > limits.commit_paths {
        collector.add(
            whole_change(
                proposal,
                format!("the change has {paths} paths; at most {} are allowed", limits.commit_paths),
            )
            .with_hint(format!("split it into several commits, or {}", raise("commit_paths"))),
        );
    }
    if bytes > limits.commit_bytes {
        let message = format!(
            "the changed files have {} in total; at most {} are allowed",
            HumanSize::approximate(bytes),
            HumanSize::from_bytes(limits.commit_bytes)
        );
        collector.add(
            whole_change(proposal, message)
                .with_hint(format!("split it into several commits, or {}", raise("commit_size"))),
        );
    }
}

fn check_size(repo: &str, change: &Change, size: u64, limits: &GateLimits, collector: &mut Collector) {
    if let Some(oversized) = oversized(&String::from_utf8_lossy(&change.path), size, limits) {
        collector.add(Mistake { repo: repo.to_owned(), ..oversized });
    } else if size > MAX_DOCUMENT_BYTES && is_document(repo, change) {
        let limit = HumanSize::from_bytes(MAX_DOCUMENT_BYTES);
        let message = format!("the document has {}; at most {limit} are allowed", HumanSize::approximate(size));
        collector.add(mistake(repo, change, message).with_hint("this limit is fixed: documents are read whole"));
    }
}

/// The mistake for a file over the limit of a server.
pub fn oversized(path: &str, size: u64, limits: &GateLimits) -> Option<Mistake> {
    (size > limits.file_bytes).then(|| {
        let limit = HumanSize::from_bytes(limits.file_bytes);
        let hint = format!("keep it outside the repository, or {}", raise("file_size"));
        Mistake::whole(path, format!("the file has {}; at most {limit} are allowed", HumanSize::approximate(size)))
            .with_hint(hint)
    })
}

/// How to raise a limit.
fn raise(setting: &str) -> String {
    format!("raise {setting} under [limits] in ecconfigd.toml on the servers")
}

fn is_document(repo: &str, change: &Change) -> bool {
    std::str::from_utf8(&change.path).is_ok_and(|path| {
        nodes::layer_of(repo, path).is_some()
            || nodes::file_of_layer(repo, path).is_some_and(|(name, _)| name == VARIABLES)
    })
}

/// Another repository is mounted at `global/` in a working copy and would hide an entry of this name.
fn check_name(repo: &str, change: &Change, collector: &mut Collector) {
    let first = change.path.split(|byte| *byte == b'/').next().unwrap_or_default();
    if repo != GLOBAL && first == GLOBAL.as_bytes() {
        let message = "\"global\" at the root of a working copy is the repository \"global\"";
        collector
            .add(mistake(repo, change, message.into()).with_hint("commit it to the repository \"global\" instead"));
    }
    let components = change.path.split(|byte| *byte == b'/');
    let mut text = components.map(|component| std::str::from_utf8(component).unwrap_or("not-utf-8"));
    if !text.all(names::is_path_component) {
        collector.add(mistake(repo, change, "this name is not allowed in a working copy".into()));
    }
}

/// Our own documents are read as they are: the layers give them values for each node.
fn check_template(repo: &str, change: &Change, collector: &mut Collector) {
    let rendered = std::str::from_utf8(&change.path).ok().and_then(rendered_name);
    let file = rendered.and_then(|path| nodes::file_of_layer(repo, path));
    if let Some((name, _)) = file
        && (name == VARIABLES || DocumentKind::of_file_name(name).is_some())
    {
        let message = format!("{name} cannot be a template, and no program would read it");
        let hint = format!("write {name}; a node's own directory overrides its keys");
        collector.add(mistake(repo, change, message).with_hint(hint));
    }
}

fn mistake(repo: &str, change: &Change, message: String) -> Mistake {
    let path = String::from_utf8_lossy(&change.path);
    Mistake { repo: repo.to_owned(), ..Mistake::whole(&path, message) }
}

fn whole_change(proposal: &Proposal<'_>, message: String) -> Mistake {
    let changed = proposal.repos.iter().find(|(_, proposed)| !proposed.changes.is_empty());
    let repo = changed.map(|(repo, _)| repo.clone()).unwrap_or_default();
    Mistake { repo, ..Mistake::whole(".", message) }
}
