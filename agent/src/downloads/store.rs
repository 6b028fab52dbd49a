//! The directory with the releases of one `to`. For `/opt/notes`, that is `/opt/.notes.releases`:
//!
//! ```text
//! SHA256/            an unpacked archive; SHA256-stripped/ with `strip_top`, SHA256-file/notes for a single file
//! SHA256.json        its manifest, which is written before the directory and deleted after it
//! SHA256.urls        the hashes of the URLs that had this content, one to a line
//! history            the names of the releases that have run, one to a line, the latest first
//! partial/           a download in progress, while its process holds `lock`
//! kept-N/            what a deleted release had apart from its own files
//! ```

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use agent_machine::directories;
use config_documents::schema::downloads::Download;
use sha2::{Digest as _, Sha256};

use super::anchor::Anchor;
use super::error::{StoreError, cannot};
use super::manifest::{Found, Manifest};

/// The running release, and the two before it.
const KEPT_RELEASES: usize = 3;
const HISTORY: &str = "history";
const PARTIAL: &str = "partial";
const LOCK: &str = "lock";
const MANIFEST_SUFFIX: &str = ".json";

pub(super) struct Store {
    /// For messages.
    path: PathBuf,
    anchor: Anchor,
}

/// The directory of a download in progress. It is removed when this is dropped.
pub(super) struct Staging<'a> {
    store: &'a Store,
    _lock: File,
}

/// Returns the target of the link at `to`.
pub(crate) fn target(download: &Download) -> PathBuf {
    let release = directory(download).join(release_name(download));
    if download.unpack { release } else { release.join(file_name(download)) }
}

/// Records that a release runs, and deletes those that are no longer needed. It keeps the two that ran before it,
/// the one that `to` points at, and `spare`. Blocks, and is idempotent.
pub(crate) fn prune(running: &Download, spare: &[Download]) -> Result<(), StoreError> {
    let Some(store) = Store::open(running)? else { return Ok(()) };
    let history = store.record_running(release_name(running)).map_err(cannot("write to", &store.path))?;
    let mut kept = BTreeSet::from_iter(history);
    kept.extend(spare.iter().filter(|other| other.to == running.to).map(release_name));
    kept.extend(linked_release(running));
    store.delete_all_but(&kept).map_err(cannot("delete old releases in", &store.path))
}

/// Whether the release was verified with this URL. Blocks.
pub(crate) fn knows_url(download: &Download) -> bool {
    let Ok(Some(store)) = Store::open(download) else { return false };
    let urls = fs::read_to_string(store.urls_path(&release_name(download)));
    urls.is_ok_and(|urls| urls.contains(&url_hash(download)))
}

/// A URL's query may be a signature.
fn url_hash(download: &Download) -> String {
    hex::encode(Sha256::digest(&download.url))
}

pub(super) fn file_name(download: &Download) -> &str {
    download.to.rsplit('/').next().unwrap_or_default()
}

/// The name is hidden, so that a program which reads all files beside `to` skips it.
fn directory(download: &Download) -> PathBuf {
    Path::new(&download.to).with_file_name(format!(".{}.releases", file_name(download)))
}

fn release_name(download: &Download) -> String {
    let form = match (download.unpack, download.strip_top) {
        (false, _) => "-file",
        (true, false) => "",
        (true, true) => "-stripped",
    };
    format!("{}{form}", download.sha256)
}

fn is_release_name(name: &str) -> bool {
    let Some((sum, form)) = name.split_at_checked(64) else { return false };
    sum.bytes().all(|byte| byte.is_ascii_hexdigit()) && matches!(form, "" | "-stripped" | "-file")
}

fn linked_release(download: &Download) -> Option<String> {
    let target = fs::read_link(&download.to).ok()?;
    let name = target.strip_prefix(directory(download)).ok()?.iter().next()?;
    Some(name.to_str()?.to_owned())
}

impl Store {
    pub(super) fn create(download: &Download) -> Result<Self, StoreError> {
        let path = directory(download);
        directories::open_or_create(&path.to_string_lossy(), 0o755).map_err(cannot("create", &path))?;
        let store = Self::open(download)?;
        store.ok_or_else(|| cannot("open", &path)(io::ErrorKind::NotFound.into()))
    }

    pub(super) fn open(download: &Download) -> Result<Option<Self>, StoreError> {
        let path = directory(download);
        let anchor = existing(open_own(&path)).map_err(cannot("use", &path))?;
        Ok(anchor.map(|anchor| Self { path, anchor }))
    }

    /// Returns the directory and the manifest of a release, if it exists.
    pub(super) fn release(&self, download: &Download) -> io::Result<Option<(Anchor, Manifest)>> {
        let name = release_name(download);
        let release = existing(Anchor::open(&self.anchor.join(&name)))?;
        Ok(release.zip(self.manifest(&name)?))
    }

    /// Waits until a cancelled download has removed its files.
    pub(super) fn stage(&self) -> Result<Staging<'_>, StoreError> {
        self.create_staging().map_err(cannot("write to", &self.path))
    }

    pub(super) fn record_url(&self, download: &Download) -> Result<(), StoreError> {
        let path = self.urls_path(&release_name(download));
        let file = File::options().append(true).create(true).mode(0o600).open(path);
        file.and_then(|mut file| writeln!(file, "{}", url_hash(download))).map_err(cannot("write to", &self.path))
    }

    fn urls_path(&self, name: &str) -> PathBuf {
        self.anchor.join(format!("{name}.urls"))
    }

    fn create_staging(&self) -> io::Result<Staging<'_>> {
        let lock = self.lock_file()?;
        lock.lock()?;
        let staging = Staging { store: self, _lock: lock };
        self.remove_partial()?;
        DirBuilder::new().mode(0o700).create(self.anchor.join(PARTIAL))?;
        fs::create_dir(staging.root())?;
        fs::set_permissions(staging.root(), Permissions::from_mode(0o755))?;
        Ok(staging)
    }

    fn manifest(&self, name: &str) -> io::Result<Option<Manifest>> {
        let Some(json) = existing(fs::read(self.manifest_path(name)))? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&json)?))
    }

    fn manifest_path(&self, name: &str) -> PathBuf {
        self.anchor.join(format!("{name}{MANIFEST_SUFFIX}"))
    }

    /// Returns the new history.
    fn record_running(&self, name: String) -> io::Result<Vec<String>> {
        let path = self.anchor.join(HISTORY);
        let stored = existing(fs::read_to_string(&path))?.unwrap_or_default();
        let earlier = stored.lines().filter(|line| *line != name).map(str::to_owned);
        let history: Vec<String> = [name.clone()].into_iter().chain(earlier).take(KEPT_RELEASES).collect();
        let text = history.join("\n") + "\n";
        if text != stored {
            let temporary = path.with_extension("new");
            let mut file = create_private(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            self.rename(&temporary, &path)?;
        }
        Ok(history)
    }

    fn delete_all_but(&self, kept: &BTreeSet<String>) -> io::Result<()> {
        for entry in fs::read_dir(self.anchor.join("."))? {
            let file = entry?.file_name();
            let name = file.to_str().and_then(|file| file.strip_suffix(MANIFEST_SUFFIX));
            if let Some(name) = name.filter(|name| is_release_name(name) && !kept.contains(*name)) {
                self.delete(name)?;
            }
        }
        // Without a lock, these files are from before a crash.
        let lock = self.lock_file()?;
        if lock.try_lock().is_ok() {
            self.remove_partial()?;
        }
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.anchor.join(name);
        if let Some(release) = existing(Anchor::open(&path))? {
            self.manifest(name)?.unwrap_or_default().walk(&release, &mut delete_if_own)?;
            if !remove_if_empty(&path)? {
                self.save_remains(&path)?;
            }
        }
        existing(fs::remove_file(self.urls_path(name)))?;
        existing(fs::remove_file(self.manifest_path(name))).map(drop)
    }

    fn save_remains(&self, release: &Path) -> io::Result<()> {
        let mut names = (1u64..).map(|number| format!("kept-{number}"));
        let name = names.find(|name| !self.anchor.join(name).exists()).expect("the numbers do not end");
        fs::rename(release, self.anchor.join(&name))?;
        tracing::warn!(path = %self.path.join(name).display(), "kept the added and changed files of a deleted release");
        Ok(())
    }

    fn remove_partial(&self) -> io::Result<()> {
        existing(fs::remove_dir_all(self.anchor.join(PARTIAL))).map(drop)
    }

    fn lock_file(&self) -> io::Result<File> {
        create_private(&self.anchor.join(LOCK))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        self.anchor.directory.sync_all()
    }
}

impl Staging<'_> {
    /// The directory that becomes the release.
    pub(super) fn root(&self) -> PathBuf {
        self.store.anchor.join(PARTIAL).join("release")
    }

    /// Returns the argument for `map_err`.
    pub(super) fn write_error(&self) -> impl Fn(io::Error) -> StoreError {
        cannot("write to", &self.store.path)
    }

    pub(super) fn commit(self, download: &Download, manifest: &Manifest) -> Result<(), StoreError> {
        self.move_into_place(&release_name(download), manifest).map_err(self.write_error())
    }

    fn move_into_place(&self, name: &str, manifest: &Manifest) -> io::Result<()> {
        let store = self.store;
        let staged_manifest = self.root().with_extension("json");
        let mut file = BufWriter::new(create_private(&staged_manifest)?);
        serde_json::to_writer(&mut file, manifest)?;
        file.flush()?;
        // An fsync for each of many small files would take minutes.
        rustix::fs::syncfs(&store.anchor.directory)?;

        // An earlier copy may be running, so it goes only when nothing is left to write.
        store.delete(name)?;
        store.rename(&staged_manifest, &store.manifest_path(name))?;
        store.rename(&self.root(), &store.anchor.join(name))
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.store.remove_partial() {
            tracing::warn!(%error, path = %self.store.path.display(), "cannot remove a partial download");
        }
    }
}

/// Refuses a directory in which another user could have planted a release.
fn open_own(path: &Path) -> io::Result<Anchor> {
    let anchor = Anchor::open_from_root(path)?;
    let metadata = anchor.directory.metadata()?;
    if metadata.uid() != nix::unistd::geteuid().as_raw() || metadata.mode() & 0o022 != 0 {
        return Err(io::Error::other("another user owns it, or may write to it"));
    }
    Ok(anchor)
}

fn delete_if_own(found: &Found) -> io::Result<()> {
    if !found.has_own_content()? {
        return Ok(());
    }
    if found.metadata.is_dir() { remove_if_empty(&found.path).map(drop) } else { fs::remove_file(&found.path) }
}

/// Returns whether the directory is gone.
fn remove_if_empty(directory: &Path) -> io::Result<bool> {
    match fs::remove_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(false),
        removed => removed.map(|()| true),
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
