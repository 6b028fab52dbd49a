//! The store: a directory of immutable segment files and a manifest that lists the live ones.
//!
//! One writer at a time commits windows. Maintenance builds rollups concurrently and swaps them in. Every
//! query reads the catalog that was current when it began.
//!
//! Invariants:
//! * A commit is durable when it returns, and atomic: after a crash, all of its windows exist or none.
//! * Deliveries are idempotent. A delivery carries its node and an increasing sequence number, which the
//!   manifest records together with the new files. So one that is repeated, because its acknowledgement was
//!   lost, counts once.
//! * One process at a time has the directory open; a lock file names it.

mod build;
pub(crate) mod catalog;
mod counts;
pub(crate) mod disk;
mod dump;
mod maintain;
mod manifest;
mod merge_cache;
mod months;
mod packed_day;
mod repair;
mod verify;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use ec_lock::{DirLock, Owner};

pub(crate) use build::{build_in_memory, write_merged};
use build::{window_meta, write_counts};
use catalog::{Catalog, FileEntry, SegmentCache, locked};
pub use counts::Counts;
use disk::{Disk, RealDisk, WritableFile};
pub use dump::StoredCount;
pub use maintain::{MaintenanceReport, RetentionPolicy};
use manifest::{Edit, FileRecord, ManifestWriter};
pub(crate) use merge_cache::MergeCache;
pub use repair::RepairReport;
pub use verify::VerifyReport;

use crate::error::{Error, Result};
use crate::names::{MAX_NAME_BYTES, is_valid_name};
use crate::segment::{Meta, SegmentWriter, WriteError};
use crate::time::{Day, MAX_TIMESTAMP, MIN_TIMESTAMP, Timestamp, compact_timestamp};

/// The subdirectory of the rollups.
const ROLLUPS: &str = "condensed";

/// The counts of one series, window and node.
#[derive(Debug, Clone)]
pub struct Window {
    pub series: String,
    /// The node that counted, or empty.
    pub node: String,
    pub start: Timestamp,
    /// The end, which names the window.
    pub end: Timestamp,
    pub counts: Counts,
}

/// Identifies a delivery, so that a repeated one is detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryId {
    /// The sender. A sender whose sequence numbers restart needs a new name.
    pub node: String,
    /// Increases with every delivery of the sender.
    pub sequence: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitOutcome {
    /// The windows are durable.
    Written,
    /// This delivery, or a later one of the same sender, was already merged. Nothing was written.
    Duplicate,
}

pub struct StoreOptions {
    /// Size of the cache of merged windows, for days without a rollup.
    pub merge_cache_bytes: usize,
    pub disk: Arc<dyn Disk>,
    /// Identifies this process to others that try to open the directory.
    pub owner: Owner,
}

impl StoreOptions {
    /// Options with a cache of 256 MiB and the real file system.
    pub fn owned_by(owner: Owner) -> Self {
        Self { merge_cache_bytes: 256 << 20, disk: Arc::new(RealDisk), owner }
    }
}

/// State of the single writer.
struct Writer {
    manifest: ManifestWriter,
    next_id: u64,
    delivered: BTreeMap<String, u64>,
    /// Set by the first failed manifest write. The state on disk is then unknown until the store is reopened.
    poisoned: bool,
}

/// A directory of counts.
pub struct Store {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    catalog: RwLock<Arc<Catalog>>,
    writer: Mutex<Writer>,
    maintenance: Mutex<()>,
    files: SegmentCache,
    merged: MergeCache,
    _lock: DirLock,
}

impl Store {
    /// Opens a directory or creates it, and deletes the files of interrupted writes.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Self> {
        let StoreOptions { merge_cache_bytes, disk, owner } = options;
        disk.create_dir(&dir.join(ROLLUPS)).map_err(Error::io("create", dir))?;
        // The lock comes before the first read: another process may be changing the manifest.
        let lock = DirLock::acquire(dir, &owner)?;
        let (manifest, edits) = match manifest::load(dir)? {
            Some(loaded) if loaded.outdated => (ManifestWriter::replace(&*disk, dir, &loaded.edits)?, loaded.edits),
            Some(loaded) => {
                if loaded.torn_bytes > 0 {
                    let path = dir.join(manifest::MANIFEST);
                    disk.truncate(&path, loaded.valid_bytes).map_err(Error::io("truncate", &path))?;
                }
                (ManifestWriter::resume(&*disk, dir, loaded.valid_bytes)?, loaded.edits)
            }
            None if !repair::segment_files(dir)?.is_empty() => return Err(Error::NoManifest { dir: dir.into() }),
            None => (ManifestWriter::replace(&*disk, dir, &[])?, Vec::new()),
        };
        // Replays the manifest, then deletes every segment that it does not list.
        let mut catalog = Catalog::default();
        let mut writer = Writer { manifest, next_id: 1, delivered: BTreeMap::new(), poisoned: false };
        for edit in &edits {
            catalog.apply(edit, dir);
            writer.observe(edit);
        }
        repair::remove_orphans(&*disk, dir, &catalog)?;
        Ok(Self {
            dir: dir.into(),
            disk,
            catalog: RwLock::new(Arc::new(catalog)),
            writer: Mutex::new(writer),
            maintenance: Mutex::new(()),
            files: SegmentCache::new(),
            merged: MergeCache::new(merge_cache_bytes),
            _lock: lock,
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Commits the windows of a delivery durably and atomically.
    pub fn commit(&self, delivery: Option<&DeliveryId>, windows: &[Window]) -> Result<CommitOutcome> {
        self.commit_at(Timestamp::MIN, delivery, windows)
    }

    /// Like [`commit`](Self::commit), with the time: an import has many windows of days that are over, which are
    /// written much faster than those of today.
    pub fn commit_at(
        &self,
        now: Timestamp,
        delivery: Option<&DeliveryId>,
        windows: &[Window],
    ) -> Result<CommitOutcome> {
        windows.iter().try_for_each(check_window)?;
        if let Some(delivery) = delivery {
            check_name(&delivery.node)?;
        }
        // Excludes maintenance, unless it is running: then no file is replaced here.
        let exclusive = self.maintenance.try_lock().ok();
        let mut writer = self.writer()?;
        if let Some(delivery) = delivery
            && writer.delivered.get(&delivery.node).is_some_and(|delivered| *delivered >= delivery.sequence)
        {
            return Ok(CommitOutcome::Duplicate);
        }
        let mut edits = Vec::new();
        let packing = exclusive.is_some().then_some(now);
        self.write_windows(&mut writer, delivery, windows, packing, &mut edits).inspect_err(|_| {
            // On a full disk, every attempt would leave more files. `open` deletes what remains.
            let written = edits.iter().filter_map(|edit| if let Edit::Add(file) = edit { Some(file) } else { None });
            written.for_each(|file| drop(self.disk.remove(&self.dir.join(&file.name))));
        })?;
        edits.extend(
            delivery.map(|DeliveryId { node, sequence }| Edit::Delivered { node: node.clone(), sequence: *sequence }),
        );
        if !edits.is_empty() {
            self.publish(&mut writer, &edits)?;
        }
        Ok(CommitOutcome::Written)
    }

    /// The highest sequence number of a sender that was merged.
    pub fn last_delivery(&self, node: &str) -> Option<u64> {
        locked(&self.writer).delivered.get(node).copied()
    }

    /// All series with the ends of their first and last windows.
    pub fn available(&self) -> Vec<(String, Timestamp, Timestamp)> {
        let catalog = self.catalog();
        let ends = |files: &catalog::SeriesFiles| files.ends();
        catalog.series.iter().filter_map(|(name, files)| ends(files).map(|(a, b)| (name.clone(), a, b))).collect()
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn files(&self) -> &SegmentCache {
        &self.files
    }

    pub(crate) fn merged(&self) -> &MergeCache {
        &self.merged
    }

    fn writer(&self) -> Result<std::sync::MutexGuard<'_, Writer>> {
        let writer = locked(&self.writer);
        if writer.poisoned {
            return Err(Error::Poisoned { dir: self.dir.clone() });
        }
        Ok(writer)
    }

    /// Writes the files of a commit durably, and appends the edits that publish them. With the time `packing`,
    /// the edits may remove other files.
    fn write_windows(
        &self,
        writer: &mut Writer,
        delivery: Option<&DeliveryId>,
        windows: &[Window],
        packing: Option<Timestamp>,
        edits: &mut Vec<Edit>,
    ) -> Result<()> {
        let mut windows: Vec<&Window> = windows.iter().filter(|window| !window.counts.is_empty()).collect();
        if let Some(now) = packing {
            self.pack_committed_days(now, writer, delivery, &mut windows, edits)?;
        }
        for window in &windows {
            let record = self.write_window(writer, delivery, window, edits)?;
            edits.push(Edit::Add(record));
        }
        // The names must be durable before the manifest refers to them.
        if windows.is_empty() { Ok(()) } else { self.disk.sync_dir(&self.dir).map_err(Error::io("sync", &self.dir)) }
    }

    fn write_window(
        &self,
        writer: &mut Writer,
        delivery: Option<&DeliveryId>,
        window: &Window,
        earlier: &[Edit],
    ) -> Result<FileRecord> {
        let meta = window_meta(writer.allocate_id(), window, delivery);
        let name = self.window_name(&window.series, window.end, earlier);
        self.write_file(&meta, name, false, |file| write_counts(file, &window.counts))
    }

    /// The file name of a window, such as `series.20080423T123000`. Further files of the same window get a
    /// number.
    fn window_name(&self, series: &str, end: Timestamp, earlier: &[Edit]) -> String {
        let name = format!("{series}.{}", compact_timestamp(end));
        let number = |existing: &str| match existing.strip_prefix(&name) {
            Some("") => Some(1),
            Some(rest) => rest.strip_prefix('.').and_then(|rest| rest.parse::<u32>().ok()),
            None => None,
        };
        let catalog = self.catalog();
        let day = catalog.series.get(series).and_then(|files| files.days.get(&Day::of_end(end)));
        let committed = day.iter().flat_map(|day| day.windows.iter().map(|window| window.file.record.name.as_str()));
        let pending = earlier.iter().filter_map(|edit| match edit {
            Edit::Add(record) => Some(record.name.as_str()),
            _ => None,
        });
        match committed.chain(pending).filter_map(number).max() {
            None => name,
            Some(highest) => format!("{name}.{}", highest + 1),
        }
    }

    /// Writes a rollup durably. Returns the edits that publish it in place of the `replaced` files.
    fn write_rollup(
        &self,
        meta: &Meta,
        days: i64,
        replaced: Vec<Edit>,
        fill: impl FnOnce(&mut SegmentWriter<BufWriter<Box<dyn WritableFile>>>) -> Result<()>,
    ) -> Result<Vec<Edit>> {
        let first = Day::of_moment(meta.start).compact();
        let name = format!("{ROLLUPS}/{}.{first}.{days}d.{}", meta.series, meta.id);
        let record = self.write_file(meta, name, true, fill)?;
        let dir = self.dir.join(ROLLUPS);
        self.disk.sync_dir(&dir).map_err(Error::io("sync", &dir)).inspect_err(|_| {
            // The caller may write the same rows elsewhere, and a repair would find both.
            let _ = self.disk.remove(&self.dir.join(&record.name));
        })?;
        // The removals precede the addition, because a day has one rollup.
        let mut edits = replaced;
        let removals = edits.iter().take_while(|edit| matches!(edit, Edit::Remove { .. })).count();
        edits.insert(removals, Edit::Add(record));
        Ok(edits)
    }

    /// Writes a segment and renames it to its final name. The content is durable, the name only after the
    /// directory is synced.
    fn write_file(
        &self,
        meta: &Meta,
        name: String,
        with_levels: bool,
        fill: impl FnOnce(&mut SegmentWriter<BufWriter<Box<dyn WritableFile>>>) -> Result<()>,
    ) -> Result<FileRecord> {
        let path = self.dir.join(&name);
        let temporary = self.dir.join(format!(".tmp-{}", meta.id));
        let written = self.write_temporary(meta, &temporary, with_levels, fill);
        let renamed = written.and_then(|sizes| {
            self.disk.rename(&temporary, &path).map_err(Error::io("rename", &path))?;
            Ok(sizes)
        });
        let (bytes, rows) = renamed.inspect_err(|_| {
            // Best effort: `open` deletes the remaining file.
            let _ = self.disk.remove(&temporary);
        })?;
        Ok(FileRecord::of(meta, name, rows, bytes))
    }

    fn write_temporary(
        &self,
        meta: &Meta,
        path: &Path,
        with_levels: bool,
        fill: impl FnOnce(&mut SegmentWriter<BufWriter<Box<dyn WritableFile>>>) -> Result<()>,
    ) -> Result<(u64, u64)> {
        let io = || Error::io("write", path);
        let output = BufWriter::with_capacity(1 << 16, self.disk.create(path).map_err(io())?);
        let mut writer = SegmentWriter::new(output, meta, with_levels).map_err(io())?;
        fill(&mut writer)?;
        let (output, bytes, rows) = writer.finish().map_err(|error| match error {
            WriteError::Io(source) => io()(source),
            WriteError::TooLarge => Error::TooLarge { series: meta.series.clone(), time: compact_timestamp(meta.end) },
        })?;
        let mut output = output.into_inner().map_err(|error| io()(error.into_error()))?;
        output.sync().map_err(io())?;
        Ok((bytes, rows))
    }

    /// Appends edits to the manifest durably, publishes the new catalog, and deletes the removed files.
    fn publish(&self, writer: &mut Writer, edits: &[Edit]) -> Result<()> {
        if let Err(error) = writer.manifest.append(edits) {
            writer.poisoned = true;
            return Err(error);
        }
        let mut catalog = Catalog::clone(&self.catalog());
        let mut removed = Vec::new();
        for edit in edits {
            removed.extend(catalog.apply(edit, &self.dir));
            writer.observe(edit);
        }
        let new = Arc::new(catalog);
        *self.catalog.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&new);
        if writer.manifest.needs_compaction() {
            let edits = writer.snapshot(&new);
            writer.manifest =
                ManifestWriter::replace(&*self.disk, &self.dir, &edits).inspect_err(|_| writer.poisoned = true)?;
        }
        self.remove_files(&removed)
    }

    /// Deletes files. Their content stays readable for running queries.
    fn remove_files(&self, removed: &[Arc<FileEntry>]) -> Result<()> {
        for entry in removed {
            // One reference is in `removed`; the others belong to catalogs of running queries.
            if Arc::strong_count(entry) > 1 {
                entry.pin()?;
            }
            match self.disk.remove(&entry.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Error::io("remove", &entry.path)(error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Writer {
    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    /// Updates the next id and the last deliveries.
    fn observe(&mut self, edit: &Edit) {
        match edit {
            Edit::Add(record) => self.next_id = self.next_id.max(record.id + 1),
            Edit::NextId(id) => self.next_id = self.next_id.max(*id),
            Edit::Delivered { node, sequence } => {
                let delivered = self.delivered.entry(node.clone()).or_default();
                *delivered = (*delivered).max(*sequence);
            }
            Edit::Remove { .. } | Edit::Cover { .. } | Edit::Condensed { .. } => {}
        }
    }

    fn snapshot(&self, catalog: &Catalog) -> Vec<Edit> {
        let mut edits = vec![Edit::NextId(self.next_id)];
        let delivered = self.delivered.iter();
        edits.extend(delivered.map(|(node, sequence)| Edit::Delivered { node: node.clone(), sequence: *sequence }));
        edits.extend(catalog.edits());
        edits
    }
}

fn check_window(window: &Window) -> Result<()> {
    let Window { series, node, start, end, .. } = window;
    check_name(series)?;
    if !node.is_empty() {
        check_name(node)?;
    }
    if !(MIN_TIMESTAMP <= *start && start < end && *end <= MAX_TIMESTAMP) {
        return Err(Error::Window { series: series.clone(), start: *start, end: *end });
    }
    Ok(())
}

fn check_name(name: &str) -> Result<()> {
    if is_valid_name(name.as_bytes()) {
        return Ok(());
    }
    let reason = if name.is_empty() || name.len() > MAX_NAME_BYTES {
        "it has 1 to 63 characters"
    } else {
        "it consists of letters, digits, - _ and . and does not begin with - or ."
    };
    Err(Error::Name { name: name.chars().take(64).collect(), reason })
}

/// The paths in a directory, sorted; none if it does not exist.
fn read_dir(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::io("list", dir)(error)),
    };
    let names = entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>();
    let mut names = names.map_err(Error::io("list", dir))?;
    names.sort();
    Ok(names)
}

/// Metadata of a segment that only one query uses.
pub(crate) fn in_memory_meta() -> Meta {
    merge_cache::rollup_meta("", Day(0))
}
