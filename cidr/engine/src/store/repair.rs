//! Repair: rebuilds a lost or damaged manifest from the segments.
//!
//! Every segment describes itself and lists the files whose rows it includes. So the newest valid files of
//! each day are selected, and no row counts twice. Rollups over several days are dropped, because maintenance
//! rebuilds them. Damaged files are quarantined in `damaged/`, never deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ec_lock::{DirLock, Owner};

use super::catalog::Catalog;
use super::disk::Disk;
use super::manifest::{Edit, FileRecord, ManifestWriter};
use super::{ROLLUPS, Store, read_dir};
use crate::error::{Error, Result};
use crate::segment::{Meta, Segment, SegmentKind};
use crate::time::Day;

const DAMAGED: &str = "damaged";

/// What a repair did.
#[derive(Debug, Clone, Default)]
pub struct RepairReport {
    /// Files in the new manifest.
    pub kept: u64,
    /// Files whose rows are included in other files.
    pub superseded: u64,
    /// Files moved to `damaged/`, each with a description.
    pub damaged: Vec<(PathBuf, String)>,
}

impl Store {
    /// Writes a new manifest for a directory whose manifest is lost or damaged. No other process may have it
    /// open.
    pub fn repair(dir: &Path, disk: &dyn Disk, owner: &Owner) -> Result<RepairReport> {
        let _lock = DirLock::acquire(dir, owner)?;
        let mut repaired = RepairReport::default();
        let found = read_all(dir, disk, &mut repaired)?;
        let (keep, covered) = select_live(&found);
        let condensed = condensed_days(&found, &keep);
        let mut edits = vec![Edit::NextId(found.keys().max().map_or(1, |id| id + 1))];
        edits.extend(last_deliveries(&found));
        for id in &keep {
            let FoundSegment { record, .. } = &found[id];
            edits.push(Edit::Add(record.clone()));
            if covered.contains(id) {
                edits.push(Edit::Cover { series: record.series.clone(), end: record.end, id: *id });
            }
        }
        edits.extend(condensed);
        repaired.kept = keep.len() as u64;
        repaired.superseded = found.len() as u64 - repaired.kept;
        ManifestWriter::replace(disk, dir, &edits)?;
        Ok(repaired)
    }
}

struct FoundSegment {
    record: FileRecord,
    meta: Meta,
}

/// All valid segments by id. Damaged ones are quarantined.
fn read_all(dir: &Path, disk: &dyn Disk, repaired: &mut RepairReport) -> Result<BTreeMap<u64, FoundSegment>> {
    let mut found = BTreeMap::new();
    for path in segment_files(dir)? {
        let checked = Segment::open(&path).and_then(|segment| Ok((segment.verify()?, segment)));
        match checked {
            Ok((rows, segment)) => {
                let record = record_of(dir, &path, rows, &segment);
                found.insert(record.id, FoundSegment { record, meta: segment.meta().clone() });
            }
            Err(Error::Damaged { what, .. }) => {
                quarantine(dir, disk, &path)?;
                repaired.damaged.push((path, what));
            }
            Err(other) => return Err(other),
        }
    }
    Ok(found)
}

fn record_of(dir: &Path, path: &Path, rows: u64, segment: &Arc<Segment>) -> FileRecord {
    let name = path.trim_prefix(dir).to_string_lossy().into_owned();
    FileRecord::of(segment.meta(), name, rows, segment.len() as u64)
}

fn quarantine(dir: &Path, disk: &dyn Disk, path: &Path) -> Result<()> {
    let quarantine = dir.join(DAMAGED);
    disk.create_dir(&quarantine).map_err(Error::io("create", &quarantine))?;
    let Some(name) = path.file_name() else { return Ok(()) };
    disk.rename(path, &quarantine.join(name)).map_err(Error::io("quarantine", path))
}

/// The ids of the live files, and of those windows among them that their day's rollup includes.
fn select_live(found: &BTreeMap<u64, FoundSegment>) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let mut keep: BTreeSet<u64> = BTreeSet::new();
    let superseded: BTreeSet<u64> = found
        .values()
        .filter(|file| matches!(file.meta.kind, SegmentKind::Window))
        .flat_map(|file| file.meta.consumed.iter().copied())
        .collect();
    keep.extend(
        found
            .iter()
            .filter(|(id, file)| file.meta.kind == SegmentKind::Window && !superseded.contains(id))
            .map(|(id, _)| id),
    );
    let rollups = newest_rollups(found);
    let mut covered = BTreeSet::new();
    for id in &keep {
        let meta = &found[id].meta;
        let rollup = rollups.get(&(meta.series.as_str(), Day::of_end(meta.end)));
        let inside = rollup.map(|id| &found[id].meta.consumed);
        let holds = |id: &u64| inside.is_some_and(|ids| ids.binary_search(id).is_ok());
        if holds(id) || (!meta.consumed.is_empty() && meta.consumed.iter().all(holds)) {
            covered.insert(*id);
        }
    }
    // Packed days and months include their windows, so separate files of these remain only from an
    // interrupted deletion.
    let packed = |id: &u64| {
        let meta = &found[id].meta;
        let rollup = rollups.get(&(meta.series.as_str(), Day::of_end(meta.end)));
        rollup.is_some_and(|id| found[id].meta.kind.is_packed())
    };
    covered.retain(|id| !packed(id) || !keep.remove(id));
    keep.extend(rollups.values());
    (keep, covered)
}

/// The newest rollup of each day. It includes the rows of all older ones.
fn newest_rollups(found: &BTreeMap<u64, FoundSegment>) -> BTreeMap<(&str, Day), u64> {
    // Only the newest file of a month counts: a day that it lacks but an older one has is expired.
    let packed = || found.iter().filter(|(_, file)| file.meta.kind == SegmentKind::PackedMonth);
    let month_of = |file: &FoundSegment| Day::of_moment(file.meta.start).first_of_month();
    let months: BTreeMap<(&str, Day), u64> =
        packed().map(|(id, file)| ((file.meta.series.as_str(), month_of(file)), *id)).collect();
    let mut rollups: BTreeMap<(&str, Day), u64> = BTreeMap::new();
    for (id, file) in found {
        let series = file.meta.series.as_str();
        match file.meta.kind {
            SegmentKind::Day | SegmentKind::PackedDay => {
                rollups.insert((series, Day::of_moment(file.meta.start)), *id);
            }
            SegmentKind::PackedMonth if months.get(&(series, month_of(file))) == Some(id) => {
                rollups.extend(file.meta.days().map(|(_, part)| ((series, Day::of_end(part.start)), *id)));
            }
            _ => {}
        }
    }
    rollups
}

/// The days whose rollup includes windows that no longer exist. Days of a packed month are always condensed.
fn condensed_days(found: &BTreeMap<u64, FoundSegment>, keep: &BTreeSet<u64>) -> Vec<Edit> {
    let kept = || keep.iter().map(|id| &found[id].meta);
    let windows = kept().filter(|meta| meta.kind == SegmentKind::Window);
    let there: BTreeSet<u64> = windows.flat_map(|meta| meta.consumed.iter().copied().chain([meta.id])).collect();
    let rollups =
        kept().filter(|meta| meta.kind == SegmentKind::Day && meta.consumed.iter().any(|id| !there.contains(id)));
    rollups.map(|meta| Edit::Condensed { series: meta.series.clone(), day: Day::of_moment(meta.start).0 }).collect()
}

fn last_deliveries(found: &BTreeMap<u64, FoundSegment>) -> Vec<Edit> {
    let mut highest: BTreeMap<&str, u64> = BTreeMap::new();
    for part in found.values().flat_map(|file| &file.meta.parts) {
        if let Some(sequence) = part.sequence {
            let known = highest.entry(&part.node).or_default();
            *known = (*known).max(sequence);
        }
    }
    highest.into_iter().map(|(node, sequence)| Edit::Delivered { node: node.into(), sequence }).collect()
}

/// All segments in the directory, listed or not.
pub(super) fn segment_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = read_dir(dir)?;
    files.extend(read_dir(&dir.join(ROLLUPS))?);
    files.retain(|path| !is_temporary(path) && is_segment(path));
    Ok(files)
}

fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(".tmp-"))
}

fn is_segment(path: &Path) -> bool {
    let mut magic = [0; 8];
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
        && &magic == crate::segment::MAGIC
}

/// Deletes what interrupted operations left: temporary files, and segments that the manifest does not list.
pub(super) fn remove_orphans(disk: &dyn Disk, dir: &Path, catalog: &Catalog) -> Result<()> {
    let listed: BTreeSet<&Path> = catalog.files().map(|(entry, _)| entry.path.as_path()).collect();
    for path in read_dir(dir)?.into_iter().chain(read_dir(&dir.join(ROLLUPS))?) {
        if is_temporary(&path) || (!listed.contains(path.as_path()) && is_segment(&path)) {
            disk.remove(&path).map_err(Error::io("remove", &path))?;
        }
    }
    Ok(())
}
