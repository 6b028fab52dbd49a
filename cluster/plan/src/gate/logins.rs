//! The keys of the recipe `logins` that agents before cluster version 6 refuse. The node checks the rest of a list.

use cluster_api::version::Feature;
use cluster_documents::{Document, Item, Value};

use super::nodes::in_repo;
use super::{ChangeKind, Collector, Files, FilesError, Finding, GLOBAL, Proposal};

const FIRST_KEYS: [&str; 2] = ["keys", "sudo"];
const NEW_KEYS: [&str; 2] = ["groups", "absent"];

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    let needed = Feature::MachineFiles.version();
    let reached = proposal.version.version;
    if reached >= needed {
        return Ok(());
    }
    for (name, repo) in &proposal.repos {
        for change in repo.changes.iter().filter(|change| matches!(change.kind, ChangeKind::File { .. })) {
            let Some(path) = std::str::from_utf8(&change.path).ok().filter(|path| is_list(name, path)) else {
                continue;
            };
            // A file that had such a key before belongs to another program.
            if repo.before.map(|before| new_key(before, path)).transpose()?.flatten().is_some() {
                continue;
            }
            if let Some((key, item)) = new_key(repo.files, path)? {
                let message = format!("\"{key}\" needs cluster version {needed}, and the cluster is at {reached}");
                let hint = "`eccfg cluster version` shows why the version does not rise";
                collector.add(in_repo(name, Finding::at(path, item.key_at, message).with_hint(hint)));
            }
        }
    }
    Ok(())
}

/// The repository `global` is one layer. The others have a directory for each.
fn is_list(repo: &str, path: &str) -> bool {
    let names: Vec<&str> = path.split('/').skip(usize::from(repo != GLOBAL)).collect();
    matches!(names[..], ["logins", file] if file.ends_with(".toml"))
}

/// Returns the first new key of a list of people. A file with any unknown key is no such list.
fn new_key(files: &dyn Files, path: &str) -> Result<Option<(String, Item)>, FilesError> {
    let data = files.read(path).or_else(|error| if error.is_too_large() { Ok(None) } else { Err(error) })?;
    let Some(document) = data.and_then(|data| Document::parse(path, &data).ok()) else { return Ok(None) };
    let mut found = None;
    for person in document.root.entries.into_values() {
        let Value::Table(keys) = person.value else { return Ok(None) };
        for (key, item) in keys.entries {
            if NEW_KEYS.contains(&key.as_str()) {
                found.get_or_insert((key, item));
            } else if !FIRST_KEYS.contains(&key.as_str()) {
                return Ok(None);
            }
        }
    }
    Ok(found)
}
