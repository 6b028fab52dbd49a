//! Notes or refuses the private keys in changed files, as `.gate.toml` says.
//!
//! Invariant: only a key is refused that the history lacks at its path. So a revert passes, and so does another change of
//! a file that has a key already.

use std::collections::BTreeMap;

use cluster_documents::secrets::private_key_line;

use super::rules::{self, GateRules, KeyPolicy};
use super::{Collector, Files, FilesError, Finding, Proposal, WasAccepted};
use crate::private_keys;

const MESSAGE: &str = "this is a private key: once committed, it stays in the history, where every node can read it";
const REPLACE: &str = "replace the key, and store the new one with `eccfg secret set`";
const REPLACE_OR_ALLOW: &str = "store the key with `eccfg secret set`, and replace it if a git host has seen it; if it \
                                is meant to be public, list its path under allow_private_keys in .gate.toml";

/// What the `.gate.toml` of a tree says about private keys.
pub struct KeyRules(GateRules);

impl KeyRules {
    pub fn read(files: &dyn Files) -> Result<Self, FilesError> {
        GateRules::read(files).map(Self)
    }

    pub fn refuses(&self) -> bool {
        self.0.private_keys == KeyPolicy::Refuse
    }

    /// Returns the refusal of a file, if it has a key that is not in the file at its path in `before`.
    pub fn refusal(&self, path: &str, data: &[u8], before: Option<&dyn Files>) -> Result<Option<Finding>, FilesError> {
        let keys = private_keys::find(data);
        if keys.is_empty() || !self.refuses() || self.0.allows_private_key(path) {
            return Ok(None);
        }
        let former = before.map(|before| before.read(path)).transpose()?.flatten().unwrap_or_default();
        let known: Vec<Vec<u8>> = private_keys::find(&former).iter().map(|key| key.characters(&former)).collect();
        let Some(new) = keys.iter().find(|key| !known.contains(&key.characters(data))) else { return Ok(None) };
        let line = u32::try_from(memchr::memchr_iter(b'\n', &data[..new.offset]).count() + 1).unwrap_or(u32::MAX);
        Ok(Some(finding(path, line, REPLACE_OR_ALLOW)))
    }
}

/// Judges the files in which the check of contents has found keys.
pub(super) fn check(
    proposal: &Proposal<'_>,
    was_committed: WasAccepted<'_>,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    note_ended_refusals(proposal, collector)?;
    let mut paths_by_repo: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (repo, path) in std::mem::take(&mut collector.with_private_keys) {
        paths_by_repo.entry(repo).or_default().push(path);
    }
    for (repo, paths) in paths_by_repo {
        let proposed = &proposal.repos[&repo];
        let rules = KeyRules::read(proposed.files)?;
        for path in paths.iter().filter(|path| !rules.0.allows_private_key(path)) {
            let data = proposed.files.read(path)?.unwrap_or_default();
            if let Some(refusal) = rules.refusal(path, &data, proposed.before)?
                && !was_committed(&repo, path)
            {
                collector.add(Finding { repo: repo.clone(), ..refusal });
            } else if let Some(line) = private_key_line(&data) {
                collector.note(Finding { repo: repo.clone(), ..finding(path, line, REPLACE) });
            }
        }
    }
    Ok(())
}

/// A deployment from a source without the setting ends it.
fn note_ended_refusals(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        if proposed.changes.iter().any(|change| change.path == rules::FILE.as_bytes())
            && let Some(before) = proposed.before
            && KeyRules::read(before)?.refuses()
            && !KeyRules::read(proposed.files)?.refuses()
        {
            let note = Finding::whole(rules::FILE, "the gate no longer refuses private keys");
            collector.note(Finding { repo: repo.clone(), ..note });
        }
    }
    Ok(())
}

fn finding(path: &str, line: u32, hint: &str) -> Finding {
    Finding { line, column: 1, ..Finding::whole(path, MESSAGE).with_hint(hint) }
}
