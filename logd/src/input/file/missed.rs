//! Finds texts that came and went without being noticed: while the daemon was stopped or waited for free space,
//! or between two looks.
//!
//! Nothing was read of them, so names and times decide. What is searched are files that are newer than the last
//! known text of the same name ([`Rotated`]), and whose names come from rotation or differ only in numbers from that
//! of this text. A text that was read, or that is followed under another name, is recognized by its content and
//! skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use logd_journal::Batch;

use super::ages::birth_of;
use super::generations::rank_by_name;
use super::nearby::{Candidate, Nearby, without_links};
use super::position::{COPY_BYTES, Inode, Mark, Position, State, inode_of, read_up_to};
use super::rotated::{Text, is_numbered_like, is_rotated_name};
use super::{QUIET_PERIOD, TailedFile, Tailer};
use crate::log::{Closed, FILE_KEY, SOURCE_EXPIRY, SourcePosition};
use crate::path::now_us;

/// A text that was rotated, and behind which others may have been before they were noticed.
#[derive(Debug)]
pub(super) struct Rotated {
    /// The name that the pattern gives it.
    pub(super) path: PathBuf,
    /// Where it is, and where later ones are.
    dir: PathBuf,
    /// The name that rotation gave it, if it is known.
    name: Option<OsString>,
    pub(super) changed: (i64, i64),
}

impl Rotated {
    pub(super) fn found(path: &Path, file: &Candidate) -> Self {
        let dir = file.path.parent().unwrap_or(Path::new("/")).into();
        Self { path: path.into(), dir, name: file.path.file_name().map(OsStr::to_owned), changed: file.changed }
    }

    /// A file that was renamed while the daemon was stopped. Late lines may have made it newer than its successors.
    pub(super) fn renamed(stored: &Position, file: &Candidate) -> Self {
        let born = file.file.metadata().ok().and_then(|found| birth_of(&found)).unwrap_or_default();
        Self { changed: born.max((stored.modified_s, 0)).min(file.changed), ..Self::found(&stored.path, file) }
    }

    /// A text that is not found, so that later ones are expected beside the original.
    pub(super) fn not_found(path: &Path, modified_s: i64) -> Self {
        let dir = without_links(path).parent().unwrap_or(Path::new("/")).into();
        Self { path: path.into(), dir, name: None, changed: (modified_s, 0) }
    }

    /// A followed file, which was renamed.
    pub(super) fn followed(file: &TailedFile) -> Self {
        let name = std::fs::read_link(file.open_path());
        let name = name.unwrap_or_else(|_| file.real_path.clone());
        let dir = name.parent().unwrap_or(Path::new("/")).into();
        let name = name.file_name().map(OsStr::to_owned);
        Self { path: file.original_path.clone(), dir, name, changed: file.modified }
    }
}

/// What was seen of a file before its first read. Until then, a truncation leaves no other trace in it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unread {
    /// Copies from this time on may have texts that were in the file.
    since: (i64, i64),
    /// Its first bytes and its time, when copies were searched last.
    seen: Option<(Mark, (i64, i64))>,
}

impl Unread {
    pub(super) fn opened(file: &File) -> io::Result<Self> {
        let (start, (seconds, nanoseconds)) = start_of(file)?;
        // A copy with the time of an empty file is from before its truncation.
        let since = (seconds, nanoseconds + i64::from(start.is_empty()));
        Ok(Self { since, seen: Some((start, (seconds, nanoseconds))) })
    }

    /// A file that was truncated at most so long ago.
    pub(super) fn truncated(ago: Duration) -> Self {
        let since = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(ago);
        Self { since: (i64::try_from(since.as_secs()).unwrap_or_default(), since.subsec_nanos().into()), seen: None }
    }

    /// True if the file may have had another text since copies were searched.
    pub(super) fn is_outdated(&self, file: &File) -> bool {
        match self.seen {
            None => true,
            Some(seen) if seen.0.is_empty() => start_of(file).is_ok_and(|now| now != seen),
            Some((start, _)) => !start.is_in(file),
        }
    }
}

/// True if a file has one of the texts with stored positions.
pub(super) fn is_known_text(file: &Candidate, stored: &[(Inode, Position)]) -> bool {
    let mut marks = stored.iter().map(|(_, position)| position.mark).filter(|mark| !mark.is_empty());
    // Services may begin several files with the same few words.
    let is_same = |mut text: Text| text.is_distinctive() || text.read(&mut [0]).is_ok_and(|read| read == 0);
    marks.any(|mark| Text::behind(file, &mark).is_some_and(is_same))
}

/// True if a file begins with all of a text. The first lines are not enough: every generation may have them.
pub(super) fn is_start_of(mut text: Text, file: &File) -> bool {
    let (mut buffer, mut offset) = (vec![0; 64 << 10], 0);
    loop {
        // An archive that is being written ends with an error.
        let read = text.read(&mut buffer).unwrap_or_default();
        if read == 0 {
            return offset > 0;
        }
        if !read_up_to(file, offset, read as u64).is_ok_and(|own| own == buffer[..read]) {
            return false;
        }
        offset += read as u64;
    }
}

/// The mark of a file's first bytes, and its time.
fn start_of(file: &File) -> io::Result<(Mark, (i64, i64))> {
    let found = file.metadata()?;
    Ok((Mark::of(file, found.len().min(COPY_BYTES))?, (found.mtime(), found.mtime_nsec())))
}

impl Tailer {
    /// Searches files that were rotated after others, and before these rotations were noticed.
    pub(super) fn read_missed_behind(&mut self, rotated: Vec<Rotated>) -> Result<(), Closed> {
        if rotated.is_empty() {
            return Ok(());
        }
        // A renamed file may be compressed already. Its archive is recognized by what was read of the file.
        self.read_to_end(&self.ranked(|file| file.renamed.is_some()))?;
        // The second search finds what was being compressed during the first.
        for _ in 0..2 {
            self.wait_for_acks(0)?;
            let stored = self.stored_positions();
            rotated.iter().try_for_each(|rotated| self.read_missed(rotated, &stored))?;
        }
        Ok(())
    }

    /// The last known texts under the names of new files. Between the two, others may have come and gone
    /// without being noticed.
    pub(super) fn texts_before(&self, created: &[Inode]) -> Vec<Rotated> {
        if created.is_empty() {
            return Vec::new();
        }
        let mut newest: BTreeMap<PathBuf, Rotated> = BTreeMap::new();
        let stored = self.stored_positions().into_iter().filter(|(_, position)| !position.mark.is_empty());
        let stored = stored.map(|(_, position)| Rotated::not_found(&position.path, position.modified_s));
        let renamed = self.files.values().filter(|file| file.renamed.is_some()).map(Rotated::followed);
        for text in stored.chain(renamed) {
            match newest.get(&text.path) {
                Some(known) if known.changed >= text.changed => {}
                _ => drop(newest.insert(text.path.clone(), text)),
            }
        }
        let paths = created.iter().filter_map(|inode| self.files.get(inode).map(|file| &file.path));
        paths.filter_map(|path| newest.remove(path)).collect()
    }

    /// Reads the copies of texts that came and went before the first read of a file.
    pub(super) fn read_missed_copies(&mut self, inode: Inode) -> Result<(), Closed> {
        let Some(file) = self.files.get_mut(&inode).filter(|file| file.may_have_missed_texts()) else { return Ok(()) };
        let Some(Unread { since, .. }) = file.unread else { return Ok(()) };
        // The error of a file that cannot be read is reported by its next look.
        file.unread = start_of(&file.file).ok().map(|seen| Unread { since, seen: Some(seen) });
        let rotated = Rotated { changed: since, ..Rotated::followed(file) };
        self.read_missed_behind(vec![rotated])
    }

    /// Reads files that came and went without being noticed, because the daemon was stopped or waited for free
    /// space: the rotated ones that are newer than the last text that was known.
    pub(super) fn read_missed(&mut self, rotated: &Rotated, stored: &[(Inode, Position)]) -> Result<(), Closed> {
        let path = rotated.path.as_path();
        let nearby = Nearby::in_dir(&rotated.dir, path);
        let names = nearby.names();
        let mut missed = nearby.by_name(|file, found| {
            let name = file.file_name().unwrap_or_default();
            let is_next = |known: &OsString| is_numbered_like(path, known, name);
            // A copy is empty at first. Its text is still in the original.
            let is_fresh = || found.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age < QUIET_PERIOD));
            (found.mtime(), found.mtime_nsec()) >= rotated.changed
                && (found.len() > 0 || !is_fresh())
                && (names.iter().any(|original| is_rotated_name(original, name))
                    || rotated.name.as_ref().is_some_and(is_next))
                && !self.files.contains_key(&(found.dev(), found.ino()))
        });
        missed.retain(|file| {
            // A file that is gone may have had the same inode.
            let is_finished = |(inode, position): &(Inode, Position)| {
                *inode == file.inode
                    && position.state == State::Finished
                    && position.mark.is_empty() == (file.bytes == 0)
                    && position.mark.is_in(&file.file)
            };
            !stored.iter().any(is_finished) && !self.is_followed_text(path, file) && !is_known_text(file, stored)
        });
        // Late lines change the time of a file, and an archive is created long after its text.
        let born = |file: &Candidate| birth_of(&file.file.metadata().ok().filter(|_| file.compression.is_none())?);
        missed.sort_by_cached_key(|file| (born(file).unwrap_or(file.changed), rank_by_name(&file.path)));
        for file in missed {
            self.catch_up(path, born(&file).unwrap_or(file.changed))?;
            tracing::info!(log = self.feed.log.name(), path = %file.path.display(), "reading a file that was rotated before it was noticed");
            if file.compression.is_none() {
                // A program may still write to it.
                self.follow_renamed(path, &file, Mark::default());
                let position = self.files.get_mut(&file.inode).map(|file| file.position(State::Open));
                let positions: Vec<(Inode, Position)> = position.map(|at| (file.inode, at)).into_iter().collect();
                self.store(Batch::new(), &positions)?;
                self.read_to_end(&[file.inode])?;
            } else if let Some(text) = Text::behind(&file, &Mark::default()) {
                self.drain(text, file.inode, path, file.changed)?;
                self.finish_copy(&file, path)?;
            }
        }
        Ok(())
    }

    /// True if a file is a copy or an archive of one that is followed under a name, of which nothing may be read
    /// yet.
    fn is_followed_text(&self, path: &Path, found: &Candidate) -> bool {
        let mut followed = self.files.values().filter(|file| file.original_path == path);
        followed.any(|file| Text::behind(found, &Mark::default()).is_some_and(|text| is_start_of(text, &file.file)))
    }

    pub(super) fn follow_renamed(&mut self, original: &Path, found: &Candidate, mark: Mark) {
        let Ok(file) = found.file.try_clone() else { return };
        let Ok(mut file) = TailedFile::new(original.into(), file, mark, self.splitting.clone()) else { return };
        (file.renamed, file.is_new, file.unread) = (Some(Instant::now()), false, None);
        file.real_path.clone_from(&found.path);
        file.path.clone_from(&found.path);
        self.files.insert(found.inode, file);
        self.update_lookup(found.inode);
    }

    /// Removes the old positions of files that are not followed any more, which rotation would accumulate.
    pub(super) fn forget_gone(&self) {
        let journal = self.feed.log.journal();
        let oldest_s = (now_us() / 1_000_000).saturating_sub(SOURCE_EXPIRY.as_secs());
        let is_old = |value: &[u8]| SourcePosition::parse(value).is_none_or(|position| position.last_used_s < oldest_s);
        let away: BTreeSet<Inode> = self.unmounted.values().flatten().map(|(inode, _)| *inode).collect();
        let is_there = |inode: Inode| {
            self.files.contains_key(&inode) || self.complete.contains_key(&inode) || away.contains(&inode)
        };
        let is_followed = |key: &[u8]| inode_of(key).is_some_and(is_there);
        let stored = journal.all_metadata();
        let gone = stored.iter().filter(|(key, value)| key.starts_with(FILE_KEY) && !is_followed(key) && is_old(value));
        journal.remove_metadata(gone.map(|(key, _)| key.as_slice()));
    }
}
