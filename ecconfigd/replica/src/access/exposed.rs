//! The credentials that the newest revisions have. The gate refuses only new ones, so the diagnosis reports the others.
//!
//! Invariant: a file is read again only when it has changed. All of it blocks.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_plan::credentials::{self, Kind};
use config_plan::gate::CredentialRules;
use repos::{Change, Oid, Reader};

use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::revisions;
use crate::state::View;
use crate::tree_files::TreeFiles;

/// By repository. None is empty.
pub type Places = BTreeMap<RepoName, BTreeSet<String>>;

/// The result of the last search, by repository.
#[derive(Default)]
pub(super) struct Scans(BTreeMap<RepoName, Scan>);

#[derive(Default)]
struct Scan {
    tree: Option<Oid>,
    /// By path: the first line of each kind of credential.
    files: BTreeMap<String, Vec<(Kind, u32)>>,
}

impl Scans {
    /// Returns `PATH:LINE` for each file with a password or a key that its `.gate.toml` would refuse if it were new.
    pub(super) fn credentials(&mut self, view: &View) -> Result<Places> {
        self.0.retain(|repo, _| view.repos.contains_key(repo));
        let mut places = Places::new();
        for (name, repo) in view.repos.iter().filter(|(_, repo)| !repo.record.head.commit.is_null()) {
            let reader = repo.store.reader().map_err(Error::internal)?;
            let tree = reader.tree_of(repo.record.head.commit).map_err(Error::internal)?;
            let scan = self.0.entry(name.clone()).or_default();
            scan.update(&reader, tree)?;
            if scan.files.is_empty() {
                continue;
            }
            let rules = CredentialRules::read(&TreeFiles::new(&reader, tree)).map_err(Error::internal)?;
            for (path, found) in &scan.files {
                if let Some((_, line)) = found.iter().find(|(kind, _)| rules.refuses(*kind, path)) {
                    places.entry(name.clone()).or_default().insert(format!("{path}:{line}"));
                }
            }
        }
        Ok(places)
    }
}

/// Returns the templates that give a node a unit with a secret, by subcluster and as in a working copy.
pub(super) fn units_with_secrets(view: &View) -> Result<Places> {
    let mut places = Places::new();
    for subcluster in view.targets.keys() {
        let files = revisions::files(view, subcluster, &view.target_heads(subcluster))?;
        let found = config_plan::secrets::in_units(&files, &view.specs(subcluster)).map_err(Error::internal)?;
        if !found.is_empty() {
            places.insert(subcluster.clone(), found);
        }
    }
    Ok(places)
}

impl Scan {
    fn update(&mut self, reader: &Reader, tree: Oid) -> Result<()> {
        // A repository of the same name may have replaced it.
        let changes = match reader.changes(self.tree, tree) {
            Ok(changes) => changes,
            Err(_) => {
                *self = Self::default();
                reader.changes(None, tree).map_err(Error::internal)?
            }
        };
        for change in &changes {
            let Some(path) = change.path.as_str() else { continue };
            let found = first_lines(path, &content(reader, change)?);
            if found.is_empty() {
                self.files.remove(path);
            } else {
                self.files.insert(path.to_owned(), found);
            }
        }
        self.tree = Some(tree);
        Ok(())
    }
}

/// Larger files than a document would delay the first diagnosis after a start.
fn content(reader: &Reader, change: &Change) -> Result<Vec<u8>> {
    let Some((_, id)) = change.new.filter(|(mode, _)| mode.is_file()) else { return Ok(Vec::new()) };
    match reader.blob(id, MAX_DOCUMENT_BYTES) {
        Err(repos::Error::TooLarge { .. }) => Ok(Vec::new()),
        read => read.map_err(Error::internal),
    }
}

fn first_lines(path: &str, data: &[u8]) -> Vec<(Kind, u32)> {
    let mut first = Vec::new();
    for credential in credentials::find(path, data) {
        // Units have a finding of their own.
        if credential.kind != Kind::SecretInUnit && first.iter().all(|(kind, _)| *kind != credential.kind) {
            first.push((credential.kind, credential.line));
        }
    }
    first
}
