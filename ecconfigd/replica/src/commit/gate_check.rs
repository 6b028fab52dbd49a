//! Checks proposed trees with the gate.

use std::collections::{BTreeMap, HashMap, HashSet};

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_plan::credentials::Unseen;
use config_plan::gate::{self, ChangeKind, ProposedRepo, RegisteredNode};
use repos::{Change, CheckError, Mode, Oid, Reader, RepoPath, TreeRules, Violation};

use super::build::BatchBuilder;
use super::precedents;
use super::verdict::Recorder;
use crate::entry::RepoName;
use crate::error::{Error, Result};
use crate::revisions;
use crate::tree_files::{LazyFiles, TreeFiles};

/// The most paths in a revision record, …
const MAX_PATHS: usize = 1000;
/// … and their total size. Watchers of a revision with more are woken without comparing paths.
const MAX_PATHS_BYTES: usize = 64 << 10;

/// The revisions among which an earlier content is looked for.
const SEARCHED_REVISIONS: u64 = 1000;

/// A repository as a change would leave it.
pub(super) struct Proposed<'a> {
    pub(super) reader: &'a Reader,
    pub(super) before: Oid,
    pub(super) tree: Oid,
    /// The difference to the tree before; may be empty.
    pub(super) changes: &'a [Change],
    /// The files are templates or those of another repository, so they have been accepted before.
    pub(super) is_copy: bool,
    /// Its message calls it a revert.
    pub(super) claims_revert: bool,
}

/// The path rules for the trees that a repository's nodes check out. A working copy mounts `global` under
/// that name, so other repositories cannot use it at their root.
pub(super) fn path_rules(repo: &RepoName) -> TreeRules {
    let reserved = if repo.is_global() { vec![] } else { vec![gate::GLOBAL.to_owned()] };
    TreeRules { reserved_root_names: reserved, ..TreeRules::default() }
}

/// Runs the gate. `proposed` has the repositories that differ from the view; all others are read from the
/// view. `meanwhile` is that of [`gate::Proposal`].
pub(super) fn run(
    builder: &BatchBuilder,
    proposed: &BTreeMap<RepoName, Proposed<'_>>,
    meanwhile: Option<BTreeMap<String, Vec<String>>>,
    recorder: &Recorder,
    may_quote: bool,
) -> Result<gate::Report> {
    let view = &builder.view;
    let mut files: BTreeMap<&RepoName, Box<dyn gate::Files + '_>> = BTreeMap::new();
    for (name, repo) in view.repos.iter().filter(|(name, _)| !proposed.contains_key(*name)) {
        let unchanged = LazyFiles::new(repo.store.clone(), repo.record.head.commit);
        files.insert(name, recorder.record(name, Box::new(unchanged)));
    }
    let mut changes = BTreeMap::new();
    for (name, repo) in proposed {
        files.insert(name, recorder.record(name, Box::new(TreeFiles::new(repo.reader, repo.tree))));
        let changed = repo.changes.iter().map(|change| gate_change(repo.reader, change));
        changes.insert(name, changed.collect::<Result<Vec<_>>>()?);
    }
    let former: BTreeMap<&RepoName, FormerFiles<'_>> =
        proposed.iter().map(|(name, repo)| (name, FormerFiles::new(repo, MAX_DOCUMENT_BYTES))).collect();
    let repos: BTreeMap<String, ProposedRepo<'_>> = files
        .iter()
        .map(|(name, files)| {
            let changes = changes.remove(name).unwrap_or_default();
            let before = former.get(name).map(|former| former as &dyn gate::Files);
            (name.to_string(), ProposedRepo { files: &**files, before, changes })
        })
        .collect();
    let specs = view.specs(&RepoName::global());
    let nodes = specs.iter().map(RegisteredNode::of).collect();
    let proposal = gate::Proposal { repos, nodes, meanwhile };
    let was_accepted = |repo: &str, path: &str| was_accepted(builder, proposed, repo, path).unwrap_or(false);
    let originals = proposed.iter().filter(|(_, repo)| !repo.is_copy);
    let trees: Vec<_> = originals.map(|(name, repo)| (name, TreeFiles::new(repo.reader, repo.before))).collect();
    let former_trees = &trees.iter().map(|(name, tree)| (name.to_string(), tree as &dyn gate::Files)).collect();
    // Nothing may hold up the cluster's own commits.
    let claims_revert = builder.client.actor.client().is_none() || proposed.values().any(|repo| repo.claims_revert);
    let context = gate::Context {
        nodes: &specs,
        limits: &builder.limits,
        may_quote,
        claims_revert,
        was_accepted: &was_accepted,
        former_trees,
    };
    let unlimited = proposed.iter().map(|(name, repo)| (name.to_string(), unlimited_files(repo))).collect();
    let search_history = |unseen: &mut Unseen| {
        precedents::search(builder, unseen).map_err(|error| gate::FilesError::new("the history", error))
    };
    gate::check_with_history(&proposal, context, &unlimited, &search_history).map_err(Error::internal)
}

/// The gate reads no change that exceeds the limit of a file.
fn unlimited_files<'a>(repo: &'a Proposed<'a>) -> gate::UnlimitedFiles<'a> {
    gate::UnlimitedFiles {
        before: Box::new(FormerFiles::new(repo, u64::MAX)),
        after: Box::new(TreeFiles::new(repo.reader, repo.tree).with_limit(u64::MAX)),
    }
}

/// Whether `main` has had the proposed content of a file before, as it has after a revert.
fn was_accepted(
    builder: &BatchBuilder,
    proposed: &BTreeMap<RepoName, Proposed<'_>>,
    repo: &str,
    path: &str,
) -> Result<bool> {
    let Some((name, change)) = proposed.iter().find(|(name, _)| name.as_str() == repo) else { return Ok(false) };
    // The cluster's own commits are reverts, whose merges may have new contents.
    if change.is_copy || builder.client.actor.client().is_none() {
        return Ok(true);
    }
    let path = RepoPath::new(path).map_err(Error::internal)?;
    let id_in =
        |tree| change.reader.entry(tree, &path).map(|entry| entry.map(|entry| entry.id)).map_err(Error::internal);
    let proposed_id = id_in(change.tree)?;
    let newest = builder.view.head(name).map_or(0, |head| head.revision);
    for revision in (newest.saturating_sub(SEARCHED_REVISIONS) + 1..=newest).rev() {
        if id_in(revisions::tree_at(&builder.state, change.reader, name, revision)?)? == proposed_id {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The content that changed files had before. A file that was moved had it at another path, that of a copied
/// repository in another one.
struct FormerFiles<'a> {
    reader: &'a Reader,
    by_path: HashMap<&'a [u8], Oid>,
    limit_bytes: u64,
}

impl<'a> FormerFiles<'a> {
    fn new(proposed: &'a Proposed<'a>, limit_bytes: u64) -> Self {
        let old_ids: HashSet<Oid> = proposed.changes.iter().filter_map(|change| Some(change.old?.1)).collect();
        let former = |change: &'a Change| {
            let moved = change.new.map(|(_, id)| id).filter(|id| proposed.is_copy || old_ids.contains(id));
            Some((change.path.as_bytes(), moved.or(change.old.map(|(_, id)| id))?))
        };
        Self { reader: proposed.reader, by_path: proposed.changes.iter().filter_map(former).collect(), limit_bytes }
    }
}

impl gate::Files for FormerFiles<'_> {
    fn read(&self, path: &str) -> std::result::Result<Option<Vec<u8>>, gate::FilesError> {
        let Some(id) = self.by_path.get(path.as_bytes()) else { return Ok(None) };
        match self.reader.blob(*id, self.limit_bytes) {
            Ok(data) => Ok(Some(data)),
            // It was too large to be checked.
            Err(repos::Error::TooLarge { .. }) => Ok(None),
            Err(error) => Err(gate::FilesError::new(path, error)),
        }
    }

    fn list(&self, _: &str) -> std::result::Result<Vec<String>, gate::FilesError> {
        Ok(Vec::new())
    }
}

fn gate_change(reader: &Reader, change: &Change) -> Result<gate::Change> {
    let kind = match change.new {
        None => ChangeKind::Deleted,
        Some((Mode::Symlink, _)) => ChangeKind::Symlink,
        Some((_, id)) => {
            let header = reader.header(id).map_err(Error::internal)?;
            ChangeKind::File { size: header.map(|(_, size_bytes)| size_bytes) }
        }
    };
    Ok(gate::Change { path: change.path.as_bytes().to_vec(), kind })
}

/// The gate's refusal as an error.
pub(super) fn refused(report: &gate::Report) -> Error {
    Error::Refused { mistakes: report.mistakes.iter().cloned().map(Into::into).collect() }
}

/// Violated path rules as an error.
pub(super) fn path_rules_error(repo: &RepoName, error: CheckError) -> Error {
    match error {
        CheckError::Refused(refusals) => {
            Error::Refused { mistakes: refusals.into_iter().map(|refusal| mistake(repo, refusal)).collect() }
        }
        CheckError::Failed(error) => Error::internal(error),
    }
}

fn mistake(repo: &RepoName, refusal: Violation) -> ec_wire::Mistake {
    file_mistake(repo, refusal.path, refusal.reason)
}

/// A mistake about a whole file.
pub(super) fn file_mistake(repo: &RepoName, file: String, message: String) -> ec_wire::Mistake {
    ec_wire::Mistake { repo: repo.to_string(), file, line: 0, column: 0, message, hint: None }
}

/// The changed paths for a revision record, and whether the list is truncated.
pub(super) fn truncated_paths(changes: &[Change]) -> (Vec<String>, bool) {
    let mut paths = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let path = change.path.to_string();
        bytes += path.len();
        if paths.len() == MAX_PATHS || bytes > MAX_PATHS_BYTES {
            return (paths, true);
        }
        paths.push(path);
    }
    (paths, false)
}
