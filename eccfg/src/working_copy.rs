//! Finds the working copy that a command is about.
//!
//! The working copy is the one that `--wc` or `ECCFG_WC` names; else the one around the current directory;
//! else the one in the user's configuration file; else `/etc/eccluster/conf`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub use ec_client::metadata::{CopyMetadata, ca_file, follow_ca};
use repos::RepoPath;
use repos::worktree::{WorkingCopy, WorktreeError};

use crate::environment::Environment;
use crate::error::CommandError;
use crate::settings::Settings;

/// Where `repos::worktree` keeps the spare tree.
const SPARE_TREE: &str = "spare";

/// The root of a working copy that is about to be created.
pub fn root_for_new(settings: &Settings, environment: &Environment) -> PathBuf {
    let configured = settings.wc.as_ref().or(settings.wc_default.as_ref());
    environment.absolute(configured.map_or(environment.default_wc(), PathBuf::as_path))
}

pub fn find(settings: &Settings, environment: &Environment) -> Result<WorkingCopy, WorktreeError> {
    if let Some(named) = &settings.wc {
        let named = environment.absolute(named);
        return match WorkingCopy::open(&named) {
            // A directory in it limits the command, see [`scope`].
            Err(WorktreeError::NotAWorkingCopy(path)) => {
                WorkingCopy::discover(&named).map_err(|_| WorktreeError::NotAWorkingCopy(path))
            }
            other => other,
        };
    }
    match WorkingCopy::discover(environment.current_dir()) {
        Err(WorktreeError::NotAWorkingCopy(here)) => {
            let fallback = settings.wc_default.as_deref().unwrap_or(environment.default_wc());
            match WorkingCopy::open(&environment.absolute(fallback)) {
                Err(WorktreeError::NotAWorkingCopy(_)) => Err(WorktreeError::NotAWorkingCopy(here)),
                // The machine's working copy is closed to ordinary users, whose other commands must still work.
                Err(WorktreeError::Io { source, .. }) if source.kind() == ErrorKind::PermissionDenied => {
                    Err(WorktreeError::NotAWorkingCopy(here))
                }
                other => other,
            }
        }
        other => other,
    }
}

/// The directory that `--wc` names inside of the working copy: a command is limited to it.
pub fn scope(
    wc: &WorkingCopy,
    settings: &Settings,
    environment: &Environment,
) -> Result<Option<RepoPath>, WorktreeError> {
    let named = settings.wc.as_ref().map(|named| wc.relative(environment.current_dir(), named));
    named.transpose().map(Option::flatten)
}

/// Converts paths that the user typed to paths below the root. An empty result means the whole working copy:
/// no path, or its root, was given.
pub fn relative_paths(
    wc: &WorkingCopy,
    environment: &Environment,
    typed: &[PathBuf],
) -> Result<Vec<RepoPath>, CommandError> {
    let mut paths = Vec::new();
    for path in typed {
        match wc.relative(environment.current_dir(), path)? {
            Some(path) => paths.push(path),
            None => return Ok(Vec::new()),
        }
    }
    Ok(paths)
}

/// The repository that `path` belongs to, and the path inside it.
pub fn split(wc: &WorkingCopy, path: &RepoPath) -> Result<(String, RepoPath), CommandError> {
    let (mount, inside) = wc.split(path)?;
    Ok((mount.name.clone(), inside))
}

/// A path of the repository `repo`, as the working copy names it.
pub fn display_path(wc: &WorkingCopy, repo: &str, path: &str) -> String {
    match wc.mounts().iter().find(|mount| mount.name == repo) {
        Some(mount) if !mount.at.is_empty() => format!("{}/{path}", mount.at),
        Some(_) => path.to_owned(),
        None => format!("{repo}:{path}"),
    }
}

/// [`display_path`] where there may be no working copy.
pub fn shown_path(wc: Option<&WorkingCopy>, repo: &str, path: &str) -> String {
    wc.map_or_else(|| format!("{repo}:{path}"), |wc| display_path(wc, repo, path))
}

/// True if the current directory is in the spare tree of `wc`.
pub fn is_displaced(wc: &WorkingCopy, environment: &Environment) -> bool {
    is_inside(environment.current_dir(), &wc.state_dir().join(SPARE_TREE))
}

/// True if the current directory is in one of the two trees of `wc`.
pub fn contains_current_dir(wc: &WorkingCopy, environment: &Environment) -> bool {
    is_inside(environment.current_dir(), wc.root()) || is_inside(environment.current_dir(), wc.state_dir())
}

fn is_inside(path: &Path, dir: &Path) -> bool {
    path.starts_with(dir)
}
