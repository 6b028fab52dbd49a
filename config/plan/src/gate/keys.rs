//! Notes or refuses the private keys in changed files, as `.gate.toml` says.
//!
//! Invariant: only a key is refused that the history lacks at its path. So a revert passes, and so does another change of
//! a file that has a key already.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::secrets::private_key_line;

use super::content::MAX_TEXT_BYTES;
use super::rules::{self, GateRules, KeyPolicy};
use super::{Change, ChangeKind, Collector, Files, FilesError, Mistake, Proposal, WasAccepted};
use crate::private_keys;

const MESSAGE: &str = "this is a private key: once committed, it stays in the history, where every node can read it";
const REPLACE: &str = "replace the key, and store the new one with `eccfg secret set`";
const REPLACE_OR_ALLOW: &str = "store the key with `eccfg secret set`, and replace it if a git host has seen it; if it \
                                is meant to be public, list its path under allow_private_keys in .gate.toml";

/// The trees of a [`ProposedRepo`](super::ProposedRepo), which also read files that are larger than a document.
pub struct UnlimitedFiles<'a> {
    pub before: Box<dyn Files + 'a>,
    pub after: Box<dyn Files + 'a>,
}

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
    pub fn refusal(&self, path: &str, data: &[u8], before: Option<&dyn Files>) -> Result<Option<Mistake>, FilesError> {
        if !self.refuses() || self.0.allows_private_key(path) || private_keys::first_line(data).is_none() {
            return Ok(None);
        }
        let former = before.map(|before| before.read(path)).transpose()?.flatten().unwrap_or_default();
        Ok(private_keys::first_new_line(data, &former).map(|line| mistake(path, line, REPLACE_OR_ALLOW)))
    }
}

/// Returns the line of a key, or of what only begins like one. That is enough for a note.
pub(super) fn suspect_line(data: &[u8]) -> Option<u32> {
    private_keys::first_line(data).or_else(|| private_key_line(data))
}

/// Judges the files in which the check of contents has found keys. Where keys are refused, it also searches the files that
/// were too large for that check.
pub(super) fn check(
    proposal: &Proposal<'_>,
    unlimited: &BTreeMap<String, UnlimitedFiles<'_>>,
    was_committed: WasAccepted<'_>,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    note_ended_refusals(proposal, collector)?;
    let found = std::mem::take(&mut collector.with_private_keys);
    for (repo, proposed) in &proposal.repos {
        let suspects: BTreeSet<&str> =
            found.iter().filter(|(of, _)| of == repo).map(|(_, path)| path.as_str()).collect();
        let large: BTreeSet<&str> = proposed.changes.iter().filter_map(large_file).collect();
        if suspects.is_empty() && large.is_empty() {
            continue;
        }
        let rules = KeyRules::read(proposed.files)?;
        let paths = if rules.refuses() { &suspects | &large } else { suspects.clone() };
        let after = unlimited.get(repo).map_or(proposed.files, |files| &*files.after);
        let before = unlimited.get(repo).map(|files| &*files.before).or(proposed.before);
        for path in paths.into_iter().filter(|path| !rules.0.allows_private_key(path)) {
            let data = after.read(path)?.unwrap_or_default();
            if let Some(refusal) = rules.refusal(path, &data, before)?
                && !was_committed(repo, path)
            {
                collector.add(Mistake { repo: repo.clone(), ..refusal });
            } else if suspects.contains(path)
                && let Some(line) = suspect_line(&data)
            {
                collector.note(Mistake { repo: repo.clone(), ..mistake(path, line, REPLACE) });
            }
        }
    }
    Ok(())
}

fn large_file(change: &Change) -> Option<&str> {
    let is_large = matches!(change.kind, ChangeKind::File { size: Some(size) } if size > MAX_TEXT_BYTES);
    str::from_utf8(&change.path).ok().filter(|_| is_large)
}

/// A deployment from a source without the setting ends it.
fn note_ended_refusals(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        if proposed.changes.iter().any(|change| change.path == rules::FILE.as_bytes())
            && let Some(before) = proposed.before
            && KeyRules::read(before)?.refuses()
            && !KeyRules::read(proposed.files)?.refuses()
        {
            let note = Mistake::whole(rules::FILE, "the gate no longer refuses private keys");
            collector.note(Mistake { repo: repo.clone(), ..note });
        }
    }
    Ok(())
}

fn mistake(path: &str, line: u32, hint: &str) -> Mistake {
    Mistake { line, column: 1, ..Mistake::whole(path, MESSAGE).with_hint(hint) }
}
