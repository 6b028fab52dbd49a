//! The files of the layers that `edits` keep as blocks in files of the machine.
//!
//! Invariant: a block has no secret, because the file around it keeps its own mode.

use std::collections::BTreeSet;
use std::rc::Rc;

use cluster_documents::{FileKind, Finding};
use cluster_templates::{EXTENSION, PlannedContent, RULES_FILE};

use crate::lookup::most_specific;
use crate::tree::NodeTree;
use crate::{CLUSTER_FILE, FileKey, NodeSpec, PlanError, PlannedFile, Planner, Usage};

/// The `from` of blocks. They may lie anywhere in a layer.
pub(crate) const FROM: &str = "";

impl Planner<'_> {
    /// Returns the text of a block on a node.
    pub fn block(&self, spec: &NodeSpec, name: &str) -> Result<String, PlanError> {
        let content = file(&self.tree(&spec.name, &spec.subcluster), name)?.content()?;
        Ok(String::from_utf8_lossy(&content.data).into_owned())
    }

    /// Whether a change of these paths may change a block on a node. There are no false negatives.
    pub fn may_change_block(&self, spec: &NodeSpec, name: &str, changed: &BTreeSet<String>) -> bool {
        is_touched(&self.tree(&spec.name, &spec.subcluster), name, changed)
    }
}

pub(crate) fn file<'a>(tree: &Rc<NodeTree<'a>>, name: &str) -> Result<PlannedFile<'a>, PlanError> {
    let Some(source) = most_specific(tree, name)? else {
        let finding = Finding::whole(&format!("default/{name}"), "an edit has this `block`, and no layer has the file");
        return Err(finding.with_hint("add the file, or remove the edit from services.toml").into());
    };
    if matches!(source.kind, FileKind::Link(_)) {
        return Err(Finding::whole(&source.path, "a block cannot be a link").into());
    }
    let key = FileKey { usage: Usage::Block, from: FROM.to_owned(), name: name.to_owned(), repetition: 0 };
    Ok(PlannedFile::new(tree, key, source, None))
}

pub(crate) fn check(path: &str, content: &PlannedContent) -> Result<(), PlanError> {
    if !content.secrets.is_empty() {
        let finding = Finding::whole(path, "a block cannot contain a secret");
        return Err(finding.with_hint("install the secret as a file of its own").into());
    }
    if content.data.contains(&0) || str::from_utf8(&content.data).is_err() {
        return Err(Finding::whole(path, "a block must be text in UTF-8").into());
    }
    Ok(())
}

pub(crate) fn is_touched(tree: &NodeTree<'_>, name: &str, changed: &BTreeSet<String>) -> bool {
    if changed.contains(CLUSTER_FILE) || changed.contains(RULES_FILE) {
        return true;
    }
    let names = tree.names_of(changed);
    if names.contains(name) || names.contains(format!("{name}{EXTENSION}").as_str()) {
        return true;
    }
    match most_specific(tree, name) {
        Ok(Some(source)) => source.is_template() && tree.may_read(&source.path, &names),
        Ok(None) => false,
        // Planning the block reports the error.
        Err(_) => true,
    }
}
