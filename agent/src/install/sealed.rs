//! Keeps the checks of a trial run from changing anything on this machine.
//!
//! In the check's own mount namespace everything becomes read-only but the staged tree. Overlays in memory cover the
//! directories in which programs write, so that a check which opens its log or pid file does not fail, and nothing of
//! that remains. Without overlays they stay read-only.
//!
//! Sockets lead to the running programs all the same: a check may need the machine's name service. What it asks of
//! them, and over the network, is the business of the machine's owner, who has chosen it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use super::access;
use super::change::is_within;
use super::mounts;
use super::preview::{self, Otherwise, PreviewError, cover};

/// Where programs write.
const WRITTEN: [&str; 10] =
    ["/dev/shm", "/etc", "/home", "/opt", "/root", "/run", "/srv", "/tmp", "/usr/local", "/var"];

/// How far below these a directory of an agent that is not root may be: `/var/log/app` is at 2.
const SEARCHED_DEPTH: usize = 3;

/// The working copy, as a check sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tree<'a> {
    /// A mount of the staged tree, which stays writable and is discarded.
    Staged(&'a Path),
    /// The tree in use: it has what would be staged already.
    Live(&'a Path),
}

/// Seals this process and its children off, and shows them the files of the journal. `scratch` is an empty
/// directory.
pub(crate) fn seal(tree: Tree<'_>, journal: Option<&Path>, scratch: &Path) -> Result<(), PreviewError> {
    let failed = |directory: &str| {
        let directory = directory.to_owned();
        move |source: io::Error| PreviewError::Mount { directory, source }
    };
    let (staged, live) = match tree {
        Tree::Staged(path) => (Some(path), None),
        Tree::Live(path) => (None, Some(path.canonicalize().map_err(failed("the working copy"))?)),
    };
    let is_root = geteuid().is_root();
    // First, while the mounts still show which of them are writable.
    let inner = if is_root { inner_mounts(staged).map_err(failed("/"))? } else { own_directories() };
    mounts::make_read_only(staged).map_err(failed("/"))?;
    preview::mount_scratch(scratch)?;
    let mut covered = Vec::new();
    // Last, because the directory around it may be covered, too.
    let live = live.as_deref().and_then(Path::to_str);
    for (number, directory) in WRITTEN.into_iter().chain(inner.iter().map(String::as_str)).chain(live).enumerate() {
        // A link leads to another one, or to a place that is read-only.
        if !matches!(access::directory(directory), Ok(Some(_))) {
            continue;
        }
        let own = scratch.join(format!("sealed{number}"));
        std::fs::create_dir(&own).map_err(failed(directory))?;
        if cover(directory, &own, Otherwise::Leave).map_err(failed(directory))? {
            covered.push(directory);
        }
    }
    // Directories of other users may be on the way to the installed files.
    let covered = if is_root { covered.as_slice() } else { &[] };
    journal.map_or(Ok(()), |journal| preview::install(journal, scratch, covered))
}

/// The writable mounts below the directories in which programs write, outermost first. They need overlays of their own,
/// because an overlay ends at a mount.
fn inner_mounts(staged: Option<&Path>) -> io::Result<Vec<String>> {
    let staged = staged.map(Path::canonicalize).transpose()?;
    let mut inner = Vec::new();
    for mount in mounts::writable()? {
        let is_inner = WRITTEN.iter().any(|directory| mount != *directory && is_within(&mount, directory));
        if is_inner && staged.as_deref() != Some(Path::new(&mount)) {
            inner.push(mount);
        }
    }
    Ok(inner)
}

/// The outermost directories of this user in those where programs write. They need overlays of their own: to write a
/// file, an overlay copies the directories above it, and a user namespace cannot name the owners of others.
fn own_directories() -> Vec<String> {
    let (mut own, mut others) = (Vec::new(), WRITTEN.map(PathBuf::from).to_vec());
    for _ in 0..SEARCHED_DEPTH {
        let entries = others.iter().filter_map(|directory| directory.read_dir().ok()).flatten().filter_map(Result::ok);
        let directories: Vec<_> = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).collect();
        others.clear();
        for directory in directories {
            match directory.metadata() {
                Ok(metadata) if metadata.uid() == geteuid().as_raw() => {
                    own.extend(directory.path().to_str().map(str::to_owned))
                }
                _ => others.push(directory.path()),
            }
        }
    }
    own
}
