//! A node's disk, and what a power loss leaves of it.
//!
//! The database is in memory ([`Volume`]), everything else in a directory, on tmpfs if there is one. After a
//! power loss, synced data is there; unsynced writes are there, lost, or partly there, sector by sector.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use ec_wire::sync::locked;
use redb::{BackendError, Database, StorageBackend};

use super::mutants::{self, Mutant};
use super::rng::Rng;
use crate::core::health::Component;
use crate::state::{DatabaseFile, StateError};

const SECTOR: usize = 512;

/// The storage below the database.
#[derive(Debug, Clone, Default)]
pub(super) struct Volume {
    image: Arc<Mutex<Image>>,
}

#[derive(Debug, Default)]
struct Image {
    bytes: Vec<u8>,
    unsynced: Vec<Undo>,
    /// Incremented with every crash. Handles from before a crash are invalid.
    epoch: u64,
    /// The disk fails after this many more writes.
    writes_left: Option<u64>,
}

/// How to roll back an unsynced write.
#[derive(Debug)]
enum Undo {
    Write { offset: usize, old: Vec<u8> },
    Length(usize),
}

/// The volume as one incarnation of a node uses it.
#[derive(Debug)]
pub(super) struct Handle {
    volume: Volume,
    epoch: u64,
}

impl Volume {
    pub(super) fn open(&self) -> Handle {
        let epoch = locked(&self.image).epoch;
        Handle { volume: self.clone(), epoch }
    }

    /// Makes the disk fail after this many more writes, until the next crash.
    pub(super) fn fail_after(&self, writes: u64) {
        locked(&self.image).writes_left = Some(writes);
    }

    pub(super) fn epoch(&self) -> u64 {
        locked(&self.image).epoch
    }

    /// Whether [`Volume::fail_after`] was called since the last crash.
    pub(super) fn is_broken(&self) -> bool {
        locked(&self.image).writes_left.is_some()
    }

    /// Flips a bit and returns its position.
    pub(super) fn flip(&self, rng: &mut Rng) -> Option<u64> {
        let mut image = locked(&self.image);
        let at = rng.between(0, (image.bytes.len() as u64).checked_sub(1)?);
        image.bytes[at as usize] ^= 1 << rng.between(0, 7);
        Some(at)
    }

    /// Invalidates open handles and loses some of the unsynced writes.
    fn crash(&self, rng: &mut Rng) {
        let mut image = locked(&self.image);
        image.epoch += 1;
        image.writes_left = None;
        let unsynced = std::mem::take(&mut image.unsynced);
        let keep_permille = *rng.pick(&[0, 500, 900, 1000]).unwrap_or(&0);
        let mut redo = Vec::new();
        for undo in unsynced.into_iter().rev() {
            match undo {
                Undo::Write { offset, old } => {
                    let end = offset + old.len();
                    if end <= image.bytes.len() {
                        let new = image.bytes[offset..end].to_vec();
                        image.bytes[offset..end].copy_from_slice(&old);
                        redo.push((offset, new));
                    }
                }
                // A file that is too long does no harm; truncating it could cut off writes that are restored
                // below.
                Undo::Length(bytes) if bytes < image.bytes.len() => {}
                Undo::Length(bytes) => image.bytes.resize(bytes, 0),
            }
        }
        for (offset, new) in redo.into_iter().rev() {
            for (at, sector) in new.chunks(SECTOR).enumerate() {
                if rng.chance(keep_permille) {
                    let start = offset + at * SECTOR;
                    image.bytes[start..start + sector.len()].copy_from_slice(sector);
                }
            }
        }
    }
}

impl Handle {
    fn with<T>(&self, work: impl FnOnce(&mut Image) -> Result<T, BackendError>) -> Result<T, BackendError> {
        let mut image = locked(&self.volume.image);
        if image.epoch != self.epoch {
            return Err(io::Error::other("this incarnation of the node is dead").into());
        }
        work(&mut image)
    }
}

impl Image {
    fn spend_write(&mut self) -> Result<(), io::Error> {
        match &mut self.writes_left {
            Some(0) => Err(io::Error::other("the simulated disk failed")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

impl StorageBackend for Handle {
    fn len(&self) -> Result<u64, BackendError> {
        self.with(|image| Ok(image.bytes.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.with(|image| {
            let offset = offset as usize;
            let found = image.bytes.get(offset..offset + out.len());
            out.copy_from_slice(found.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.with(|image| {
            image.spend_write()?;
            let before = image.bytes.len();
            image.unsynced.push(Undo::Length(before));
            image.bytes.resize(len as usize, 0);
            Ok(())
        })
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.with(|image| {
            image.spend_write()?;
            image.unsynced.clear();
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.with(|image| {
            image.spend_write()?;
            let offset = offset as usize;
            let old = image.bytes[offset..offset + data.len()].to_vec();
            image.unsynced.push(Undo::Write { offset, old });
            image.bytes[offset..offset + data.len()].copy_from_slice(data);
            Ok(())
        })
    }
}

/// Stores the state's database on a simulated disk.
pub(super) struct SimDatabaseFile {
    pub(super) disk: Arc<Disk>,
}

impl DatabaseFile for SimDatabaseFile {
    fn open(&self) -> Result<Database, StateError> {
        let volume = self.disk.volume();
        let exists = !locked(&volume.image).bytes.is_empty() && !mutants::is_on(Mutant::TrustsPages);
        let open = || Database::builder().set_cache_size(1 << 20).create_with_backend(volume.open());
        crate::state::open_checked(&self.disk.dir.join("state.redb"), exists, open)
    }

    fn quarantine(&self, _dir: &Path) -> Result<(), StateError> {
        if !self.disk.is_corrupt() {
            return Err(StateError::Poisoned("a correct database was quarantined".into()));
        }
        *locked(&self.disk.volume) = self.disk.new_volume();
        Ok(())
    }

    fn create_fresh(&self) -> Result<Database, StateError> {
        let fresh = self.disk.new_volume();
        let db = Database::builder().set_cache_size(1 << 20).create_with_backend(fresh.open())?;
        *locked(&self.disk.fresh) = fresh;
        Ok(db)
    }

    /// Atomic, like the rename of the real one.
    fn replace(&self, _quarantine: &Path) -> Result<(), StateError> {
        *locked(&self.disk.volume) = locked(&self.disk.fresh).clone();
        Ok(())
    }
}

/// A node's whole disk.
pub(super) struct Disk {
    pub(super) dir: PathBuf,
    volume: Mutex<Volume>,
    fresh: Mutex<Volume>,
    synced: Mutex<Synced>,
    /// The node's outage: the product's `out.json`.
    outage: Mutex<Option<Component>>,
    /// The last merge of packs.
    merged: Mutex<Merged>,
    /// Set once durable data was corrupted.
    pub(super) corrupt: AtomicBool,
}

/// The last merge of packs, so that a power loss can interrupt it.
#[derive(Default)]
struct Merged {
    repo: String,
    /// The packs that it wrote, …
    new: Vec<PathBuf>,
    /// … and the file names of those that it removed, each with whether it was durable.
    old: Vec<(OsString, bool)>,
}

/// What is durable.
#[derive(Clone, Default)]
struct Synced {
    /// The newest segment of the log, and the offset up to which it is synced.
    log: (u64, u64),
    /// The same as of the previous sync.
    log_before: (u64, u64),
    packs: BTreeSet<PathBuf>,
    uploads: BTreeMap<PathBuf, u64>,
}

/// A copy of a disk, as a hypervisor keeps it.
pub(super) struct DiskSnapshot {
    volume: Vec<u8>,
    /// Directories have no content.
    paths: BTreeMap<PathBuf, Option<Vec<u8>>>,
    synced: Synced,
}

impl Disk {
    pub(super) fn new(dir: PathBuf) -> Disk {
        Disk {
            dir,
            volume: Mutex::default(),
            fresh: Mutex::default(),
            synced: Mutex::default(),
            outage: Mutex::default(),
            merged: Mutex::default(),
            corrupt: AtomicBool::new(false),
        }
    }

    /// Of a machine that is off.
    pub(super) fn snapshot(&self) -> DiskSnapshot {
        let mut paths = BTreeMap::new();
        let mut pending = vec![self.dir.clone()];
        while let Some(path) = pending.pop() {
            pending.extend(files(&path));
            paths.insert(path.clone(), fs::read(&path).ok());
        }
        let volume = locked(&self.volume().image).bytes.clone();
        DiskSnapshot { volume, paths, synced: locked(&self.synced).clone() }
    }

    pub(super) fn restore(&self, snapshot: DiskSnapshot) {
        fs::remove_dir_all(&self.dir).expect("the run's directory can be written");
        for (path, content) in snapshot.paths {
            let written = content.map_or_else(|| fs::create_dir(&path), |content| fs::write(&path, content));
            written.expect("the run's directory can be written");
        }
        locked(&self.volume().image).bytes = snapshot.volume;
        *locked(&self.synced) = snapshot.synced;
    }

    pub(super) fn outage(&self) -> Option<Component> {
        *locked(&self.outage)
    }

    pub(super) fn set_outage(&self, outage: Option<Component>) {
        *locked(&self.outage) = outage;
    }

    pub(super) fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// An empty volume of the same epoch.
    fn new_volume(&self) -> Volume {
        let volume = Volume::default();
        locked(&volume.image).epoch = self.volume().epoch();
        volume
    }

    pub(super) fn log_synced_before(&self) -> (u64, u64) {
        locked(&self.synced).log_before
    }

    pub(super) fn volume(&self) -> Volume {
        locked(&self.volume).clone()
    }

    /// The log is synced up to this offset of this segment.
    pub(super) fn log_synced(&self, segment: u64, end: u64) {
        let mut synced = locked(&self.synced);
        if synced.log != (segment, end) {
            synced.log_before = std::mem::replace(&mut synced.log, (segment, end));
        }
    }

    /// After a checkpoint all present packs and uploads are durable.
    pub(super) fn checkpointed(&self) {
        let packs = self.packs();
        let uploads = files(&self.dir.join("uploads")).into_iter();
        let uploads = uploads.map(|path| (path.clone(), fs::metadata(&path).map_or(0, |meta| meta.len()))).collect();
        let mut synced = locked(&self.synced);
        synced.packs = packs;
        synced.uploads = uploads;
        drop(synced);
        locked(&self.merged).old.iter_mut().for_each(|(_, safe)| *safe = true);
    }

    /// All present packs of this store are durable.
    pub(super) fn packs_synced(&self, repo: &crate::entry::RepoName) {
        let packs = files(&self.dir.join("repos").join(format!("{repo}.git/objects/pack")));
        locked(&self.synced).packs.extend(packs);
        let mut merged = locked(&self.merged);
        if merged.repo == repo.as_str() {
            merged.old.iter_mut().for_each(|(_, safe)| *safe = true);
        }
    }

    /// Merges packs of a store. The new pack is synced; the removal of the old ones is not.
    pub(super) fn merging<T>(&self, repo: &crate::entry::RepoName, work: impl FnOnce() -> T) -> T {
        let directory = self.dir.join("repos").join(format!("{repo}.git/objects/pack"));
        let before = files(&directory);
        let removed_dir = self.dir.join("removed").join(repo.as_str());
        drop(fs::create_dir_all(&removed_dir));
        for path in &before {
            drop(fs::hard_link(path, removed_dir.join(path.file_name().unwrap_or_default())));
            // The merge selects packs by age, which must not depend on the real clock.
            let file = fs::File::open(path).expect("a listed file opens");
            file.set_modified(std::time::UNIX_EPOCH).expect("a file has a time");
        }
        let done = work();
        let after = files(&directory);
        for path in &before {
            if after.contains(path) {
                drop(fs::remove_file(removed_dir.join(path.file_name().unwrap_or_default())));
            }
        }
        let safe = |path: &PathBuf| locked(&self.synced).packs.contains(path);
        let removed = before.iter().filter(|path| !after.contains(path));
        let old: Vec<_> = removed.filter_map(|path| Some((path.file_name()?.to_owned(), safe(path)))).collect();
        let before: BTreeSet<_> = before.iter().cloned().collect();
        let new: Vec<_> = after.into_iter().filter(|path| !before.contains(path)).collect();
        if !mutants::is_on(Mutant::UnsyncedMerges) {
            locked(&self.synced).packs.extend(new.iter().cloned());
        }
        if !old.is_empty() {
            *locked(&self.merged) = Merged { repo: repo.to_string(), new, old };
        }
        done
    }

    /// Simulates a power loss in the middle of the last merge, in half of the cases: the packs that it
    /// removed are back, the one that it wrote is not durable. Returns whether it did. (A power loss during
    /// the removal is simulated by [`Disk::restore_removed`].)
    fn interrupt_merge(&self, rng: &mut Rng) -> bool {
        let Merged { repo, new, old } = std::mem::take(&mut *locked(&self.merged));
        if old.is_empty() || !rng.chance(500) {
            return false;
        }
        let directory = self.dir.join("repos").join(format!("{repo}.git/objects/pack"));
        let removed_dir = self.dir.join("removed").join(&repo);
        // The new pack is complete and synced before the first old one is removed.
        let lost = if mutants::is_on(Mutant::RemovesPacksFirst) { old.len() } else { 0 };
        let mut synced = locked(&self.synced);
        for (name, safe) in &old[lost..] {
            let path = directory.join(name);
            if fs::rename(removed_dir.join(name), &path).is_ok() && *safe {
                synced.packs.insert(path);
            }
        }
        synced.packs.retain(|path| !new.contains(path));
        true
    }

    /// Restores some of the packs that were removed by merges since the last crash: removals are not synced.
    fn restore_removed(&self, rng: &mut Rng) {
        for repo in files(&self.dir.join("removed")) {
            let name = repo.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let directory = self.dir.join("repos").join(format!("{name}.git/objects/pack"));
            for path in files(&repo) {
                if rng.chance(300) {
                    drop(fs::rename(&path, directory.join(path.file_name().unwrap_or_default())));
                }
            }
        }
        drop(fs::remove_dir_all(self.dir.join("removed")));
    }

    fn packs(&self) -> BTreeSet<PathBuf> {
        let stores = files(&self.dir.join("repos"));
        stores.iter().flat_map(|store| files(&store.join("objects/pack"))).collect()
    }

    /// Power loss. Returns whether it interrupted a merge of packs.
    pub(super) fn crash(&self, rng: &mut Rng) -> bool {
        self.volume().crash(rng);
        let in_merge = self.interrupt_merge(rng);
        let synced = locked(&self.synced);
        let (segment, end) = synced.log;
        tear(&self.dir.join("raft").join(format!("{segment:016}.seg")), end, rng);
        self.restore_removed(rng);
        for path in self.packs().difference(&synced.packs) {
            lose(path, 0, rng);
        }
        for upload in files(&self.dir.join("uploads")) {
            lose(&upload, synced.uploads.get(&upload).copied().unwrap_or(0), rng);
        }
        in_merge
    }
}

/// The files of a directory, sorted; none if it is missing.
pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let mut found: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    found.sort();
    found
}

/// Loses some of the sectors behind the offset `end`. In the sector that contains `end`, the bytes before it
/// stay.
fn tear(path: &Path, end: u64, rng: &mut Rng) {
    let Ok(file) = fs::OpenOptions::new().read(true).write(true).open(path) else { return };
    let length = file.metadata().expect("an open file has metadata").len() as usize;
    let mut bytes = vec![0; length.saturating_sub(end as usize)];
    file.read_exact_at(&mut bytes, end).expect("the file is that long");
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return };
    let keep_permille = *rng.pick(&[0, 0, 500, 1000]).unwrap_or(&0);
    let cut_at = rng.between(0, last as u64 + 1) as usize;
    let mut at = 0;
    while at <= last {
        let sector_end = (at + SECTOR - (end as usize + at) % SECTOR).min(length - end as usize);
        // Either random sectors, or everything behind a random offset.
        let keep = if keep_permille > 0 { rng.chance(keep_permille) } else { sector_end <= cut_at };
        if !keep {
            bytes[at..sector_end].fill(0);
        }
        at = sector_end;
    }
    file.write_all_at(&bytes, end).expect("the file can be written");
}

/// Loses some of a file, of which the first `durable` bytes are synced.
fn lose(path: &Path, durable: u64, rng: &mut Rng) {
    let length = fs::metadata(path).map_or(0, |meta| meta.len());
    match rng.between(0, 3) {
        0 if durable == 0 => drop(fs::remove_file(path)),
        1 => {
            let keep = rng.between(durable.min(length), length);
            drop(fs::OpenOptions::new().write(true).open(path).and_then(|file| file.set_len(keep)));
        }
        2 => tear(path, durable.min(length), rng),
        _ => {}
    }
}
