//! Credentials in the commits of a push that the gate does not see: those behind the tip of `main`, and those of other
//! branches and tags. Every node can read them too.

use std::collections::HashSet;

use config_documents::{Files, Mistake};
use config_plan::credentials::{self, Credential, SecretNames, Unseen};
use config_plan::gate::CredentialRules;
use repos::{Change, ObjectKind, Oid, Reader, RepoPath};

use super::build::BatchBuilder;
use super::precedents;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::tree_files::TreeFiles;

/// A reference as a push wants it.
#[derive(Clone, Copy)]
pub(super) struct PushedTip {
    pub(super) id: Oid,
    /// The gate judges the files of this tip.
    pub(super) is_main: bool,
}

struct Pushed {
    commit: Oid,
    path: RepoPath,
    credential: Credential,
}

/// Returns a received commit with a new credential that the tip's `.gate.toml` refuses, and the refusal. `main` is the head
/// of the repository.
pub(super) fn find(
    builder: &BatchBuilder,
    repo: &RepoName,
    reader: &Reader,
    tip: PushedTip,
    main: Oid,
) -> Result<Option<(Oid, Mistake)>> {
    let pushed = refusable(reader, tip)?;
    if pushed.is_empty() {
        return Ok(None);
    }
    let mut unseen = Unseen::default();
    pushed.iter().for_each(|one| unseen.insert(&one.credential));

    // Most are in the present version of the same file.
    let present = TreeFiles::of_commit(reader, main).map_err(Error::internal)?.with_limit(u64::MAX);
    let readable = pushed.iter().map(|one| &one.path).filter(|path| builder.client.reads(repo, path));
    for path in readable.filter_map(RepoPath::as_str).collect::<HashSet<_>>() {
        unseen.remove_those_in(path, &present.read(path).map_err(Error::internal)?.unwrap_or_default());
    }
    precedents::search(builder, &mut unseen)?;

    let mut names = SecretNames::new([&present as &dyn Files]);
    let oldest = pushed.iter().rfind(|one| unseen.contains(&one.credential));
    Ok(oldest.map(|one| (one.commit, one.credential.refusal_in(repo.as_str(), &one.path.to_string(), &mut names))))
}

/// Returns the credentials that are refused if they are new, from the tip backwards.
fn refusable(reader: &Reader, tip: PushedTip) -> Result<Vec<Pushed>> {
    let mut found = Vec::new();
    let (commit, ObjectKind::Commit) = reader.peel(tip.id).map_err(Error::internal)? else { return Ok(found) };
    let tree = reader.tree_of(commit).map_err(Error::internal)?;
    let rules = CredentialRules::read(&TreeFiles::new(reader, tree)).map_err(Error::internal)?;
    let mut waiting = vec![commit];
    let mut seen = HashSet::new();
    while let Some(id) = waiting.pop() {
        if !reader.is_received(id) || !seen.insert(id) {
            continue;
        }
        let commit = reader.commit(id).map_err(Error::internal)?;
        let before =
            commit.parents.first().map(|parent| reader.tree_of(*parent)).transpose().map_err(Error::internal)?;
        for change in reader.changes(before, commit.tree).map_err(Error::internal)? {
            if tip.is_main && is_in_tree(reader, tree, &change)? {
                continue;
            }
            let Some((path, data)) = change.path.as_str().zip(received_text(reader, &change)?) else { continue };
            for credential in credentials::find(path, &data) {
                // No node installs the units of these commits.
                if credential.kind != credentials::Kind::SecretInUnit && rules.refuses(credential.kind, path) {
                    found.push(Pushed { commit: id, path: change.path.clone(), credential });
                }
            }
        }
        waiting.extend(commit.parents);
    }
    Ok(found)
}

fn is_in_tree(reader: &Reader, tree: Oid, change: &Change) -> Result<bool> {
    let entry = reader.entry(tree, &change.path).map_err(Error::internal)?;
    Ok(entry.map(|entry| (entry.mode, entry.id)) == change.new)
}

/// Returns the new content of a file, if the push brings it. A push has no object over the limit of a file.
fn received_text(reader: &Reader, change: &Change) -> Result<Option<Vec<u8>>> {
    let Some((_, id)) = change.new.filter(|(mode, id)| mode.is_file() && reader.is_received(*id)) else {
        return Ok(None);
    };
    reader.blob(id, u64::MAX).map(Some).map_err(Error::internal)
}
