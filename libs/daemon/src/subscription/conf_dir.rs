//! A directory as the source of a subscription: a working copy, or a plain directory with the same layout.
//!
//! The directory may be exchanged as a whole while it is read. Therefore it is opened once and read through
//! that descriptor, and the result is valid only if the directory has stayed at the path meanwhile: so a
//! configuration never has files of two trees. The inode does not prove that, because an update of a working
//! copy brings the same directory back with new files. Its ctime does, because every rename changes it.
//!
//! In addition to the notifications of inotify, the directory is polled: some file systems send none, and the
//! number of watches per user is limited.

use std::fs::{self, File, Metadata};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::{Content, Settings, Update, Version, Wanted};
use crate::os::watch_dir::DirWatch;
use config_documents::{ConfError, DirFiles, Files, FilesError, MemoryFiles, NodeConf, conf};

/// Reads that may fail in a row because the directory was exchanged. An exchange takes microseconds, so more
/// failures have another cause.
const ATTEMPTS: usize = 10;
/// The polling interval in addition to notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The polling interval while the directory cannot be watched.
const UNWATCHED_POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct DirSource {
    reader: Arc<Reader>,
    watch: DirWatch,
    /// A change has not been read yet.
    dirty: bool,
}

impl DirSource {
    pub(super) fn new(dir: PathBuf, settings: &Settings) -> Self {
        // Resolve a link now: its target is the directory that gets exchanged.
        let dir = fs::canonicalize(&dir).unwrap_or(dir);
        let watch = DirWatch::or_polling(&dir, UNWATCHED_POLL_INTERVAL);
        Self { reader: Arc::new(Reader { dir, settings: settings.clone() }), watch, dirty: true }
    }

    pub(super) fn reader(&self) -> Arc<Reader> {
        self.reader.clone()
    }

    pub(super) fn mark_changed(&mut self) -> bool {
        self.dirty = true;
        true
    }

    pub(super) async fn next(&mut self) -> Update {
        if !self.dirty {
            // Read the directory after a notification and after a timeout alike.
            let _ = tokio::time::timeout(POLL_INTERVAL, self.watch.changed()).await;
            self.dirty = true;
        }
        let reader = self.reader.clone();
        let update = tokio::task::spawn_blocking(move || reader.read()).await;
        self.dirty = false;
        update.unwrap_or_else(|error| Update::Unavailable { why: error.to_string() })
    }
}

#[derive(Debug)]
pub(super) struct Reader {
    dir: PathBuf,
    settings: Settings,
}

impl Reader {
    /// Returns the digest of the configuration that the directory has now. `None` if it has no valid one. Blocks.
    pub(super) fn digest(&self) -> Option<[u8; 32]> {
        let files = read_wanted(&DirFiles::new(&self.dir), &self.settings).ok()?;
        Content::new(&self.settings, files, Version::default()).ok().map(|content| content.digest())
    }

    fn read(&self) -> Update {
        for _ in 0..ATTEMPTS {
            let opened = match File::open(&self.dir) {
                Ok(opened) => opened,
                Err(error) => return Update::Unavailable { why: format!("{}: {error}", self.dir.display()) },
            };
            let before = opened.metadata();
            let result = self.read_tree(&DirFiles::new(format!("/proc/self/fd/{}", opened.as_raw_fd())));
            if before.is_ok_and(|before| has_stayed(&before, &self.dir)) {
                return result.unwrap_or_else(|error| Update::Invalid {
                    version: Version::default(),
                    why: ec_wire::error::Chain(&error).to_string(),
                });
            }
        }
        Update::Unavailable { why: format!("{} is exchanged faster than it can be read", self.dir.display()) }
    }

    fn read_tree(&self, tree: &DirFiles) -> Result<Update, ConfError> {
        let files = read_wanted(tree, &self.settings)?;
        Ok(Update::Files { files, version: Version::of_directory(commit(tree, &self.settings.node)) })
    }
}

/// The id of the configuration. If another node's documents are invalid, this node must still get its own;
/// equal trees have equal mistakes, so the id is a hash of these then.
fn commit(tree: &dyn Files, node: &str) -> String {
    conf::hash(tree, node).unwrap_or_else(|error| hex::encode(&Sha256::digest(format!("wrong\n{error}"))[..20]))
}

/// Reads the wanted files into memory, so that the snapshot is immutable.
fn read_wanted(tree: &dyn Files, settings: &Settings) -> Result<MemoryFiles, ConfError> {
    let mut files = MemoryFiles::default();
    let mut read = |path: String| -> Result<(), FilesError> {
        if let Some(data) = tree.read(&path)? {
            files.0.insert(path, data);
        }
        Ok(())
    };
    let conf = NodeConf::read(tree, &settings.node, settings.subcluster.as_deref())?;
    let search_path = settings.search_path.as_ref().unwrap_or(conf.search_path());
    Wanted::cluster_layers().into_iter().chain(settings.wanted.layers(search_path, &conf)).try_for_each(&mut read)?;
    for root in settings.wanted.roots() {
        let matching = tree.list(&root)?.into_iter().filter(|path| settings.wanted.matches(path));
        matching.into_iter().try_for_each(&mut read)?;
    }
    Ok(files)
}

/// True if `path` refers to the directory that `before` describes, and that directory was not moved since.
fn has_stayed(before: &Metadata, path: &Path) -> bool {
    let identity = |meta: &Metadata| (meta.dev(), meta.ino(), meta.ctime(), meta.ctime_nsec());
    fs::metadata(path).is_ok_and(|now| identity(&now) == identity(before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_that_came_back_has_not_stayed() {
        let top = tempfile::tempdir().unwrap();
        let (live, away) = (top.path().join("conf"), top.path().join("spare"));
        fs::create_dir(&live).unwrap();
        let before = fs::metadata(&live).unwrap();
        assert!(has_stayed(&before, &live));
        // The clock of a file system ticks only every few milliseconds.
        let deadline = std::time::Instant::now() + Duration::from_secs(10);
        while has_stayed(&before, &live) {
            assert!(std::time::Instant::now() < deadline, "the renames are not noticed");
            fs::rename(&live, &away).unwrap();
            fs::rename(&away, &live).unwrap();
        }
        assert_eq!(fs::metadata(&live).unwrap().ino(), before.ino());
    }
}
