//! Checks a directory that is laid out like a working copy, without a server: for `eccfg validate` and
//! `eccfg commit`.

use std::collections::BTreeMap;

use super::{
    Change, Context, Files, FilesError, GLOBAL, Mistake, Proposal, ProposedRepo, RegisteredNode, Report, check,
};
use crate::Planner;
use crate::error::unless_mistake;
use config_documents::FileKind;
use config_templates::rendered_name;

/// A working copy of `subcluster`, with `global` mounted in it. All paths are relative to its root.
pub struct Tree<'a> {
    pub subcluster: &'a str,
    pub files: &'a dyn Files,
    /// The former content of the changed files, if it is known.
    pub before: Option<&'a dyn Files>,
    pub changes: Vec<Change>,
    /// Nodes beyond those of `global/cluster.toml`.
    pub nodes: Vec<RegisteredNode>,
}

/// Runs the gate as a server would for a push of these changes. Mistakes have paths relative to the root.
pub fn check_tree(tree: &Tree<'_>, context: Context<'_>) -> Result<Report, FilesError> {
    let part = |files, prefix| Part { files, prefix };
    let (own, global) = (part(tree.files, ""), part(tree.files, "global/"));
    let before = tree.before.map(|before| (part(before, ""), part(before, "global/")));
    let (mut own_changes, mut global_changes) = (Vec::new(), Vec::new());
    for change in &tree.changes {
        match change.path.strip_prefix(b"global/") {
            Some(inner) => global_changes.push(Change { path: inner.to_vec(), kind: change.kind }),
            None => own_changes.push(change.clone()),
        }
    }
    let (own_before, global_before) = match &before {
        Some((own, global)) => (Some(own as &dyn Files), Some(global as &dyn Files)),
        None => (None, None),
    };
    let mut repos = BTreeMap::new();
    let own = ProposedRepo { files: &own, before: own_before, changes: own_changes };
    let global = ProposedRepo { files: &global, before: global_before, changes: global_changes };
    // The tree may be a clone of the repository `global` itself.
    let is_global = tree.subcluster == GLOBAL;
    repos.insert(tree.subcluster.to_owned(), own);
    if !is_global {
        repos.insert(GLOBAL.to_owned(), global);
    }
    let proposal = Proposal { repos, nodes: tree.nodes.clone(), meanwhile: None };
    let report = check(&proposal, context)?;
    let from_root = |mistakes: Vec<Mistake>| {
        let shown = |mistake: Mistake| {
            if is_global { Mistake { repo: String::new(), ..mistake } } else { with_root_path(mistake) }
        };
        let mut mistakes: Vec<Mistake> = mistakes.into_iter().map(shown).collect();
        mistakes.sort();
        mistakes
    };
    Ok(Report { mistakes: from_root(report.mistakes), notes: from_root(report.notes), ..report })
}

/// Parses every template of a working copy, whether or not a node installs it. Returns the mistakes in their syntax.
pub fn unparsable_templates(files: &dyn Files) -> Result<Vec<Mistake>, FilesError> {
    let mut found = Vec::new();
    // An invalid `cluster.toml` is reported with the documents.
    let Some(planner) = unless_mistake(Planner::new(files))? else { return Ok(found) };
    let tree = planner.tree("", "default");
    for path in files.list("")?.iter().filter(|path| path.contains('/') && rendered_name(path).is_some()) {
        if matches!(files.kind(path)?, Some(FileKind::File { .. }))
            && let Err(error) = tree.evaluate(|renderer| renderer.parse(path))
        {
            found.extend(error.mistakes()?.iter().cloned());
        }
    }
    Ok(found)
}

fn with_root_path(mistake: Mistake) -> Mistake {
    let file = if mistake.repo == GLOBAL { format!("global/{}", mistake.file) } else { mistake.file };
    Mistake { repo: String::new(), file, ..mistake }
}

/// The part of a working copy that belongs to one repository.
struct Part<'a> {
    files: &'a dyn Files,
    /// `global/`, or empty for the subcluster's repository.
    prefix: &'static str,
}

impl Files for Part<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.files.read(&format!("{}{path}", self.prefix))
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.files.kind(&format!("{}{path}", self.prefix))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let found = self.files.list(&format!("{}{directory}", self.prefix))?;
        if self.prefix.is_empty() {
            return Ok(found.into_iter().filter(|path| !path.starts_with("global/")).collect());
        }
        Ok(found.into_iter().filter_map(|path| path.strip_prefix(self.prefix).map(str::to_owned)).collect())
    }
}
