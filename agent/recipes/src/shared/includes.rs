//! Committed files that a program does not read, because nothing includes them.
//!
//! Many files are unread on purpose. So a recipe reports only those that evidently are meant to be in effect.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::files;

/// The endings of the names of files and directories that are kept in reserve.
const RESERVE: &str = "-available snippets templates examples disabled .off .bak .old .orig .save .example .sample \
                       .default .template .md .txt .html -dist -old .rpmnew .rpmsave ~ README";

/// Returns the installed files that are neither read nor kept in reserve.
pub(crate) fn unread(installed: &BTreeSet<PathBuf>, read: impl IntoIterator<Item = impl AsRef<Path>>) -> Vec<PathBuf> {
    let read = files::leading_to(installed, read);
    installed.difference(&read).filter(|file| !is_in_reserve(file)).cloned().collect()
}

/// Returns the lines of a file that are neither empty nor comments.
pub(crate) fn statements(file: &Path) -> Vec<String> {
    let text = files::text(file);
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

pub(crate) fn discrepancy(program: &str, file: &Path, remedy: &str) -> Discrepancy {
    Discrepancy {
        cause: Cause::NotLoaded,
        subject: file.display().to_string(),
        committed: files::digest([files::text(file)]),
        files: BTreeSet::from([file.to_owned()]),
        message: format!("{program} does not read {}", file.display()),
        remedy: remedy.to_owned(),
    }
}

pub(crate) fn is_in_reserve(file: &Path) -> bool {
    file.ancestors().map(files::name).any(|name| RESERVE.split(' ').any(|ending| name.ends_with(ending)))
}
