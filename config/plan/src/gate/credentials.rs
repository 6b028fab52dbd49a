//! Refuses or notes the credentials in changed files, as `.gate.toml` says.
//!
//! Invariant: only a credential is refused that the history lacks. So a revert or a move is accepted, and so is another
//! change of a file that has a credential already.

use std::collections::BTreeMap;

use config_documents::secrets::private_key_line;

use super::content::MAX_TEXT_BYTES;
use super::rules::{self, GateRules, Policy};
use super::{ChangeKind, Collector, Files, FilesError, Mistake, Proposal};
use crate::credentials::{self, Credential, Kind, SecretNames, Unseen};

/// Removes what earlier revisions have from a set.
pub type SearchHistory<'a> = &'a dyn Fn(&mut Unseen) -> Result<(), FilesError>;

/// The trees of a [`ProposedRepo`](super::ProposedRepo), which also read files that are larger than a document.
pub struct UnlimitedFiles<'a> {
    pub before: Box<dyn Files + 'a>,
    pub after: Box<dyn Files + 'a>,
}

/// What the `.gate.toml` of a tree says about credentials.
pub struct CredentialRules(GateRules);

/// What was committed before a change.
#[derive(Clone, Copy)]
pub(super) struct Precedents<'a> {
    pub(super) proposal: &'a Proposal<'a>,
    pub(super) unlimited: &'a BTreeMap<String, UnlimitedFiles<'a>>,
    pub(super) search_history: SearchHistory<'a>,
}

/// A changed file with credentials that its `.gate.toml` does not allow.
struct Suspect<'a> {
    repo: &'a str,
    path: &'a str,
    /// These are refused if they are new.
    refusable: Vec<Credential>,
    note: Mistake,
}

impl CredentialRules {
    pub fn read(files: &dyn Files) -> Result<Self, FilesError> {
        GateRules::read(files).map(Self)
    }

    /// Whether such a credential is refused at this path if it is new.
    pub fn refuses(&self, kind: Kind, path: &str) -> bool {
        !self.0.allows(kind, path) && self.0.policy(kind) == Policy::Refuse
    }
}

impl Precedents<'_> {
    /// Removes what was committed before from a set.
    pub(super) fn search(&self, unseen: &mut Unseen) -> Result<(), FilesError> {
        // Without a server, the former versions of the changed files are all that is known.
        for (repo, proposed) in &self.proposal.repos {
            for path in proposed.changes.iter().filter_map(|change| str::from_utf8(&change.path).ok()) {
                if unseen.is_empty() {
                    return Ok(());
                }
                unseen.remove_those_in(path, &self.before(repo, path)?);
            }
        }
        if unseen.is_empty() { Ok(()) } else { (self.search_history)(unseen) }
    }

    fn before(&self, repo: &str, path: &str) -> Result<Vec<u8>, FilesError> {
        let files = self.unlimited.get(repo).map(|files| &*files.before).or(self.proposal.repos[repo].before);
        files.map_or(Ok(Vec::new()), |files| content(files, path))
    }

    fn after(&self, repo: &str, path: &str) -> Result<Vec<u8>, FilesError> {
        content(self.unlimited.get(repo).map_or(self.proposal.repos[repo].files, |files| &*files.after), path)
    }
}

pub(super) fn check(precedents: Precedents<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    note_ended_refusals(precedents.proposal, collector)?;
    let suspects = suspects(precedents)?;
    let mut unseen = Unseen::default();
    suspects.iter().flat_map(|suspect| &suspect.refusable).for_each(|credential| unseen.insert(credential));
    precedents.search(&mut unseen)?;

    let mut names = SecretNames::new(precedents.proposal.repos.values().map(|repo| repo.files));
    for Suspect { repo, path, mut refusable, note } in suspects {
        refusable.retain(|credential| unseen.contains(credential));
        refusable.dedup_by_key(|credential| credential.line);
        if refusable.is_empty() {
            collector.note(Mistake { repo: repo.to_owned(), ..note });
        }
        refusable.iter().for_each(|credential| collector.add(credential.refusal_in(repo, path, &mut names)));
    }
    Ok(())
}

/// Returns the content of a file. It is empty if the file is missing, or too large for a tree with a limit.
pub(super) fn content(files: &dyn Files, path: &str) -> Result<Vec<u8>, FilesError> {
    match files.read(path) {
        Err(error) if error.is_too_large() => Ok(Vec::new()),
        read => read.map(Option::unwrap_or_default),
    }
}

fn suspects(precedents: Precedents<'_>) -> Result<Vec<Suspect<'_>>, FilesError> {
    let mut suspects = Vec::new();
    for (repo, proposed) in &precedents.proposal.repos {
        // Most commits have no credential, and do not depend on the rules.
        let mut known_rules = None;
        for change in proposed.changes.iter().filter(|change| matches!(change.kind, ChangeKind::File { .. })) {
            let Ok(path) = str::from_utf8(&change.path) else { continue };
            let data = precedents.after(repo, path)?;
            let mut found = credentials::find(path, &data);
            // What only begins like a key is worth a note.
            let is_text = data.len() as u64 <= MAX_TEXT_BYTES;
            let beginning = if is_text { private_key_line(&data).map(|line| (Kind::PrivateKey, line)) } else { None };
            if found.is_empty() && beginning.is_none() {
                continue;
            }
            if known_rules.is_none() {
                known_rules = Some(GateRules::read(proposed.files)?);
            }
            let rules = known_rules.as_ref().expect("they were just read");
            found.retain(|credential| !rules.allows(credential.kind, path));
            let mut noted = found.iter().map(|credential| (credential.kind, credential.line)).chain(beginning);
            let Some((kind, line)) = noted.find(|(kind, _)| !rules.allows(*kind, path)) else { continue };
            let note = credentials::note(kind, path, line);
            found.retain(|credential| rules.policy(credential.kind) == Policy::Refuse);
            suspects.push(Suspect { repo, path, refusable: found, note });
        }
    }
    Ok(suspects)
}

fn note_ended_refusals(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in &proposal.repos {
        let is_changed = proposed.changes.iter().any(|change| change.path == rules::FILE.as_bytes());
        if !is_changed {
            continue;
        }
        let Some(before) = proposed.before else { continue };
        let before = GateRules::read(before)?;
        let after = GateRules::read(proposed.files)?;
        for (noun, was, is) in [
            ("private keys", before.private_keys, after.private_keys),
            ("passwords", before.passwords, after.passwords),
        ] {
            if (was, is) == (Policy::Refuse, Policy::Note) {
                let note = Mistake::whole(rules::FILE, format!("the gate no longer refuses {noun}"));
                collector.note(Mistake { repo: repo.clone(), ..note });
            }
        }
    }
    Ok(())
}
