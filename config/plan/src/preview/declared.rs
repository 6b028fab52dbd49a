//! What a change does to the files that a service edits, and to its links. The servers do not know the rest of these files.

use config_documents::schema::declared_files::{DeclaredFiles, Edit, Lines};

use super::Item;
use crate::{ServiceDiff, ServicePlan};

/// Returns an item for each such path. The text of a block is an item of its own.
pub(super) fn items(service: ServiceDiff<'_, '_>) -> Vec<Item> {
    let none = DeclaredFiles::default();
    let before = service.before.and_then(declared_files).unwrap_or(&none);
    let after = service.after.and_then(declared_files).unwrap_or(&none);
    let mut items = Vec::new();
    for path in service.changed_declared_paths() {
        let remarks = remarks(path, before, after);
        if !remarks.is_empty() {
            items.push(Item { name: path.to_owned(), before: None, after: None, remarks });
        }
    }
    items
}

fn declared_files<'p>(plan: &'p ServicePlan<'_>) -> Option<&'p DeclaredFiles> {
    plan.service.declared_files()
}

/// Each remark continues a sentence that begins with the path.
fn remarks(path: &str, before: &DeclaredFiles, after: &DeclaredFiles) -> Vec<String> {
    let mut remarks = Vec::new();
    for edit in before.edits_of(path) {
        if !after.edits_of(path).any(|other| other.name == edit.name) {
            remarks.push(format!("becomes as it was without the edit {}", edit.name));
        }
    }
    remarks.extend(after.edits_of(path).filter(|edit| !before.edits.contains(edit)).map(effect));
    match (before.links.get(path), after.links.get(path)) {
        (former, Some(target)) if former != Some(target) => remarks.push(format!("becomes a link to {target}")),
        (Some(_), None) => remarks.push("becomes as it was without the link".to_owned()),
        _ => {}
    }
    remarks
}

fn effect(edit: &Edit) -> String {
    match &edit.lines {
        Lines::Set { line, matching: None } => format!("gets the line `{line}`"),
        Lines::Set { line, matching: Some(pattern) } => {
            format!("gets the line `{line}`, instead of one that matches `{pattern}`")
        }
        Lines::Removed { matching } => format!("loses the lines that match `{matching}`"),
        Lines::Block { block } => format!("gets the block {block}"),
    }
}
