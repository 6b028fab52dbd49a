//! A directory that is laid out like a working copy, whether or not it is one.

use std::path::Path;

use config_documents::{Checkout, MemoryFiles, Overlay};
use config_plan::templates::{NEWEST_RULES, RULES_FILE};
use repos::worktree::WorkingCopy;

/// The files of the directory. One that is no checkout of any repository has the rules of a new repository, unless it
/// names its own.
pub(crate) fn open(root: &Path) -> Overlay<'static, Checkout, MemoryFiles> {
    let is_new = !root.join(RULES_FILE).exists() && !root.join(".git").exists() && WorkingCopy::open(root).is_err();
    Overlay::new(
        Checkout::new(root),
        MemoryFiles::from_texts([(RULES_FILE, NEWEST_RULES)]),
        is_new.then_some(RULES_FILE),
    )
}
