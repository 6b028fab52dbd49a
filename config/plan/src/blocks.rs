//! The files of the layers that `edits` keep as blocks in files of the machine.

use std::collections::BTreeSet;
use std::rc::Rc;

use config_documents::{FileKind, Mistake};
use config_templates::{EXTENSION, RULES_FILE};

use crate::tree::{NodeTree, most_specific};
use crate::{CLUSTER_FILE, FileKey, PlanError, PlannedFile, Usage};

/// The `from` of blocks. They may lie anywhere in a layer.
pub(crate) const FROM: &str = "";

pub(crate) fn file<'a>(tree: &Rc<NodeTree<'a>>, name: &str) -> Result<PlannedFile<'a>, PlanError> {
    let Some(source) = most_specific(tree, name)? else {
        let mistake = Mistake::whole(&format!("default/{name}"), "an edit has this `block`, and no layer has the file");
        return Err(mistake.with_hint("add the file, or remove the edit from services.toml").into());
    };
    if matches!(source.kind, FileKind::Link(_)) {
        return Err(Mistake::whole(&source.path, "a block cannot be a link").into());
    }
    let key = FileKey { usage: Usage::Block, from: FROM.to_owned(), name: name.to_owned(), repetition: 0 };
    Ok(PlannedFile::new(tree, key, source, None))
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
