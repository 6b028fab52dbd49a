//! Opens a journal: determines its identity and its end, and repairs what an unclean shutdown left.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::{JournalError, Result};
use crate::fs::Fs;
use crate::layout::{self, BadHeader, IDENTITY_FILE, SEGMENT_HEADER_BYTES, TAIL_FILE, Uuid};
use crate::metadata::{self, Metadata};
use crate::options::Event;
use crate::recovery::{self, RecoveredSegment};
use crate::subscribers::{self, Registry};

/// Sequence numbers skipped after an unclean shutdown: more than can have been assigned to unsynced records.
pub(crate) const SEQUENCE_GAP: u64 = 1 << 22;

/// The state of a journal's directory after recovery.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) registry: Registry,
    /// The number after the last record on disk.
    pub(crate) end: u64,
    /// The number after the last record that was synced. Records from `end` up to it are lost.
    pub(crate) synced_end: u64,
    /// The number that the next record gets.
    pub(crate) next: u64,
    /// The last segment and the end of its last record; `None` in a new journal.
    pub(crate) last: Option<(u64, u64)>,
    pub(crate) cut_bytes: u64,
    pub(crate) events: Vec<Event>,
    pub(crate) metadata: Metadata,
}

/// Reads the journal's UUID; `None` if the directory holds no journal.
pub(crate) fn read_uuid(fs: &dyn Fs, dir: &Path) -> Result<Option<Uuid>> {
    let path = dir.join(IDENTITY_FILE);
    let identity = layout::read_header_file(fs, &path)?;
    match identity.as_deref().map(layout::parse_identity) {
        Some(Ok((uuid, _))) => Ok(Some(uuid)),
        Some(Err(BadHeader::Unsupported(what))) => Err(JournalError::UnsupportedFormat { path, what }),
        // Every segment's header has it, too.
        Some(Err(BadHeader::Damaged)) | None => uuid_of_segments(fs, dir),
    }
}

fn uuid_of_segments(fs: &dyn Fs, dir: &Path) -> Result<Option<Uuid>> {
    for first in layout::segments(fs, dir)? {
        let path = layout::segment_path(dir, first);
        let file = fs.open(&path, false).map_err(JournalError::io("open", &path))?;
        if let Ok(header) = layout::read_segment_header(&*file, &path)? {
            return Ok(Some(header.uuid));
        }
    }
    Ok(None)
}

/// Recovers or creates the journal in a directory that this process has locked.
pub(crate) fn open(fs: &Arc<dyn Fs>, dir: &Path) -> Result<Recovered> {
    let mut events = Vec::new();
    remove_temporary(&**fs, dir)?;
    let uuid = read_uuid(&**fs, dir)?;
    let segments = layout::segments(&**fs, dir)?;
    let uuid = match uuid {
        Some(uuid) if !segments.is_empty() => {
            restore_identity(&**fs, dir, uuid)?;
            uuid
        }
        // Only the identity is left. The numbers that were assigned are unknown, so it cannot continue as the
        // same journal.
        Some(_) => {
            events.push(Event::SegmentsMissing { path: dir.into() });
            create_identity(&**fs, dir)?
        }
        None if segments.is_empty() => create_identity(&**fs, dir)?,
        None => {
            let what = "there are segments, but nothing says which journal they are of".into();
            return Err(JournalError::NotAJournal { path: dir.into(), what });
        }
    };
    let registry = Registry { fs: Arc::clone(fs), dir: dir.into(), uuid };
    let damaged = registry.load()?.into_iter().filter(|subscriber| !subscriber.intact);
    events.extend(damaged.map(|subscriber| Event::DamagedSubscriber { name: subscriber.name }));
    let mut recovered = Recovered {
        registry,
        end: 1,
        synced_end: 1,
        next: 1,
        last: None,
        cut_bytes: 0,
        events,
        metadata: Metadata::new(),
    };
    recovered.recover_end(segments)?;
    recovered.check_synced_end()?;
    Ok(recovered)
}

impl Recovered {
    /// Reads the last segment, cuts a torn tail, and makes sure that the rest is on disk.
    fn recover_end(&mut self, mut segments: Vec<u64>) -> Result<()> {
        while let Some(first) = segments.pop() {
            let Registry { fs, dir, uuid } = &self.registry;
            let path = layout::segment_path(dir, first);
            let file = fs.open(&path, true).map_err(JournalError::io("open", &path))?;
            let length = file.length().map_err(JournalError::io("measure", &path))?;
            let header = match layout::read_segment_header(&*file, &path)? {
                Err(BadHeader::Unsupported(what)) => return Err(JournalError::UnsupportedFormat { path, what }),
                other => other.ok(),
            };
            if header.is_some_and(|header| header.uuid != *uuid) {
                return Err(JournalError::NotAJournal { path, what: "it is a segment of another journal".into() });
            }
            if header.is_none() && length <= SEGMENT_HEADER_BYTES as u64 {
                // Records are written only behind a synced header, so the segment was never used. Its own
                // number may not have been assigned either.
                self.end = self.end.max(first);
                self.next = self.next.max(first + SEQUENCE_GAP);
                fs.remove(&path).map_err(JournalError::io("remove", &path))?;
                fs.sync_dir(dir).map_err(JournalError::io("fsync", dir))?;
                self.events.push(Event::UnfinishedSegment { path });
                continue;
            }
            let segment = recovery::recover(&file, &path, *uuid, first, length)?;
            if segment.surplus_bytes > 0 {
                file.set_len(segment.end_offset).map_err(JournalError::io("cut", &path))?;
            }
            // Valid records may be in the page cache only, and readers are about to see them.
            file.sync_data().map_err(JournalError::io("fsync", &path))?;
            self.metadata = match &segment.metadata {
                Some(metadata) => metadata.clone(),
                None => self.older_metadata(segments)?,
            };
            self.set_end(first, path, &segment);
            return Ok(());
        }
        Ok(())
    }

    /// Reports damage if the journal ends before records that were synced. The file `tail` is written after each sync,
    /// so it may be behind the disk, but never ahead.
    fn check_synced_end(&mut self) -> Result<()> {
        self.synced_end = self.end;
        let Registry { fs, dir, uuid } = &self.registry;
        let Some(header) = layout::read_header_file(&**fs, &dir.join(TAIL_FILE))? else { return Ok(()) };
        let Ok((of_journal, synced, _)) = layout::parse_tail(&header) else { return Ok(()) };
        // The end of a segment without records may be a skipped number.
        let has_records = synced.next > synced.segment;
        if of_journal != *uuid || !has_records || synced.next <= self.end {
            return Ok(());
        }
        let path = layout::segment_path(dir, synced.segment);
        let kept_bytes = self.last.filter(|(first, _)| *first == synced.segment).map_or(0, |(_, offset)| offset);
        // These events say that nothing acknowledged is lost.
        self.events.retain(|event| !matches!(event, Event::TornTail { .. } | Event::UnfinishedSegment { .. }));
        self.events.push(Event::Corrupted { path, bytes: synced.offset.saturating_sub(kept_bytes) });
        self.synced_end = synced.next;
        self.next = self.next.max(synced.next + SEQUENCE_GAP);
        Ok(())
    }

    /// The metadata table from the newest of these segments that has one. They were synced completely before
    /// their successor was created.
    fn older_metadata(&self, segments: Vec<u64>) -> Result<Metadata> {
        let Registry { fs, dir, uuid } = &self.registry;
        for first in segments.into_iter().rev() {
            let path = layout::segment_path(dir, first);
            let file = fs.open(&path, false).map_err(JournalError::io("open", &path))?;
            let length = file.length().map_err(JournalError::io("measure", &path))?;
            if let Some(recovered) = metadata::read(&file, &path, *uuid, first, length)? {
                return Ok(recovered);
            }
        }
        Ok(Metadata::new())
    }

    fn set_end(&mut self, first: u64, path: PathBuf, segment: &RecoveredSegment) {
        let &RecoveredSegment { end_offset, next, clean, torn_bytes, torn_records, damaged_bytes, .. } = segment;
        if torn_bytes > 0 {
            let path = path.clone();
            self.events.push(Event::TornTail { path, offset: end_offset, bytes: torn_bytes, records: torn_records });
        }
        if damaged_bytes > 0 {
            self.events.push(Event::Corrupted { path, bytes: damaged_bytes });
        }
        self.last = Some((first, end_offset.max(SEGMENT_HEADER_BYTES as u64)));
        self.end = next;
        // An empty segment already has the name that its successor would get.
        self.next = self.next.max(if clean { next.max(first + 1) } else { next + SEQUENCE_GAP });
        self.cut_bytes = torn_bytes;
    }
}

fn create_identity(fs: &dyn Fs, dir: &Path) -> Result<Uuid> {
    let uuid = Uuid::from_random(fs.random());
    layout::replace_header_file(fs, dir, IDENTITY_FILE, &layout::encode_identity(uuid, fs.now_us()))?;
    Ok(uuid)
}

/// Restores a lost or damaged `journal` file.
fn restore_identity(fs: &dyn Fs, dir: &Path, uuid: Uuid) -> Result<()> {
    let identity = layout::read_header_file(fs, &dir.join(IDENTITY_FILE))?;
    if identity.as_deref().and_then(|bytes| layout::parse_identity(bytes).ok()).is_some() {
        return Ok(());
    }
    layout::replace_header_file(fs, dir, IDENTITY_FILE, &layout::encode_identity(uuid, fs.now_us()))
}

fn remove_temporary(fs: &dyn Fs, dir: &Path) -> Result<()> {
    for name in fs.list(dir).map_err(JournalError::io("list", dir))? {
        if subscribers::is_temporary(&name) {
            let path = dir.join(name);
            fs.remove(&path).map_err(JournalError::io("remove", &path))?;
        }
    }
    Ok(())
}
