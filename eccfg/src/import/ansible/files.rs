//! Reads the files and directories of a project.

use std::path::{Path, PathBuf};

use config_documents::Mistake;

use super::Result;

pub(super) const YAML_EXTENSIONS: [&str; 3] = ["yml", "yaml", "json"];
/// Directories within each other. The limit ends a ring of links.
pub(super) const MAX_DEPTH: usize = 16;

pub(super) fn refused(path: &Path, message: impl ToString) -> Box<Mistake> {
    Mistake::whole(&path.display().to_string(), message.to_string()).into()
}

pub(super) fn read(path: &Path) -> Result<String> {
    ec_daemon::os::files::read_text(path).map_err(|error| refused(path, error))
}

/// Sorted, without hidden ones and backups.
pub(super) fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = directory.read_dir().map_err(|error| refused(directory, error))?.flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| !name_of(path).starts_with('.') && !name_of(path).ends_with('~'));
    paths.sort();
    Ok(paths)
}

/// Returns a file itself, or the files below a directory. `counts` chooses among files and directories.
pub(super) fn files_in(path: &Path, counts: &dyn Fn(&Path) -> bool) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut rest = vec![(path.to_owned(), 0)];
    while let Some((path, depth)) = rest.pop() {
        if depth > MAX_DEPTH {
            return Err(refused(&path, format!("more than {MAX_DEPTH} directories are within each other")));
        }
        if path.is_dir() {
            let inner = entries(&path)?.into_iter().rev().filter(|inner| counts(inner));
            rest.extend(inner.map(|inner| (inner, depth + 1)));
        } else if path.is_file() {
            files.push(path);
        }
    }
    Ok(files)
}

pub(super) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

pub(super) fn extension_of(path: &Path) -> &str {
    path.extension().and_then(|extension| extension.to_str()).unwrap_or_default()
}

/// Whether Ansible takes a file of this name for YAML.
pub(super) fn may_be_yaml(path: &Path) -> bool {
    extension_of(path).is_empty() || YAML_EXTENSIONS.contains(&extension_of(path))
}

/// Returns a directory itself, or that of a file.
pub(super) fn directory_of(path: &Path) -> &Path {
    if path.is_dir() { path } else { path.parent().unwrap_or(path) }
}

/// Returns one path for all names of a file.
pub(super) fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
