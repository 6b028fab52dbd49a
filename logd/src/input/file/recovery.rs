//! Finds the rest of texts that are not in their files any more, and reads it.
//!
//! ```text
//! renamed            the same inode under another name           followed to its end
//! copied, truncated  a file with the text up to the position     its rest is read
//! compressed         the same, decompressed
//! edited, trimmed    its last lines in the file of its name      continued behind them
//! none of them       reported: lines may be missing
//! ```
//! The position in a text stays stored under its original inode until its rest and everything that came after
//! it are read, so that a crash in between repeats the search and not the lines.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use logd_journal::Batch;

use super::ages::birth_of;
use super::generations::store_rest;
use super::kinship::{Kinship, by_directory};
use super::missed::{Rotated, Unread};
use super::nearby::{Candidate, Nearby, Range};
use super::position::{COPY_BYTES, MARK_BYTES, Mark, Position, State, inode_of, key_of, of_archive, read_up_to};
use super::rotated::{Text, is_rotated_name};
use super::{COPY_PERIOD, Inode, TailedFile, Tailer};
use crate::log::{Closed, SourcePosition};
use crate::path::rfc3339_local;

/// A text that was read in part, and is not in its file any more.
#[derive(Debug)]
pub(super) struct Generation {
    inode: Inode,
    path: PathBuf,
    /// Positions in it, the newest last.
    marks: Vec<Mark>,
    /// The end of what was read, by which a text is recognized of which nothing was emitted.
    seen: Mark,
    modified_s: i64,
    /// The state that an earlier run stored; `None` for a file that was followed until now.
    stored: Option<State>,
}

impl Generation {
    pub(super) fn stored(inode: Inode, position: Position) -> Self {
        let Position { mark, state, path, modified_s } = position;
        Self { inode, path, marks: vec![mark], seen: mark, modified_s, stored: Some(state) }
    }

    fn newest(&self) -> Mark {
        self.marks.last().copied().unwrap_or_default()
    }

    /// The text of a file behind the newest position that it has.
    fn text_in(&self, file: &Candidate) -> Option<Text> {
        if self.newest().is_empty() {
            Text::behind(file, &self.seen)?;
            return Text::behind(file, &Mark::default());
        }
        self.marks.iter().rev().filter(|mark| !mark.is_empty()).find_map(|mark| Text::behind(file, mark))
    }
}

/// The copy of a text.
struct Found {
    copy: Candidate,
    /// The last bytes of it that were read.
    last_lines: Vec<u8>,
    /// False if it was made before the last read, and has nothing more.
    has_rest: bool,
}

impl Tailer {
    /// Continues the texts of an earlier run whose files have other names, or are gone. `stored` are the
    /// positions that it left.
    pub(super) fn resume(&mut self, stored: &[(Inode, Position)]) -> Result<(), Closed> {
        let mut known: Vec<Rotated> = Vec::new();
        // Files with the name and the text that they had. Nothing can have come after them.
        let is_unchanged = |(inode, position): &&(Inode, Position)| {
            let file = self.files.get(inode).filter(|file| file.path == position.path && !file.is_new);
            file.is_some() && !position.mark.is_empty()
        };
        let unchanged = stored.iter().filter(is_unchanged).map(|(_, position)| position.path.as_path());
        let unchanged: BTreeSet<&Path> = unchanged.collect();
        let mut gone: BTreeMap<&Path, Vec<(Inode, &Position)>> = BTreeMap::new();
        for (inode, position) in stored {
            if position.state == State::Finished && unchanged.contains(position.path.as_path()) {
                continue;
            }
            match self.files.contains_key(inode) {
                true => known.push(Rotated::not_found(&position.path, position.modified_s)),
                false => gone.entry(&position.path).or_default().push((*inode, position)),
            }
        }
        for (path, texts) in gone {
            let numbers: Vec<u64> = texts.iter().map(|((_, number), _)| *number).collect();
            let files = Nearby::around(path, Range::Neighbours).by_number(&numbers);
            for (inode, position) in texts {
                // The first release read compressed files that match the pattern as text.
                match files.iter().find(|file| file.inode == inode || file.inode == of_archive(inode)) {
                    Some(file) if self.resume_renamed(inode, position, file) => {
                        known.push(Rotated::renamed(position, file));
                    }
                    _ if position.state == State::Finished => known.push(Rotated::not_found(path, position.modified_s)),
                    _ => self.lost.push(Generation::stored(inode, position.clone())),
                }
            }
        }
        let recent = if self.lost.is_empty() { Vec::new() } else { self.recent_lines() };
        self.lost.sort_by_key(|lost| lost.modified_s);
        for lost in std::mem::take(&mut self.lost) {
            known.push(match self.read_rest(&lost, &recent)? {
                Some(found) => Rotated::found(&lost.path, &found.copy),
                None => Rotated::not_found(&lost.path, lost.modified_s),
            });
            self.lost.push(lost);
        }
        known.retain(|text| !unchanged.contains(text.path.as_path()));
        // What is behind the newest known text of a name was not known.
        known.sort_by(|a, b| (&a.path, b.changed).cmp(&(&b.path, a.changed)));
        known.dedup_by(|next, newest| next.path == newest.path);
        self.wait_for_acks(0)?;
        known.iter().for_each(|text| self.report_equal_generations(text, stored));
        // What was read until now is known, too, and so are positions that new files have replaced.
        let stored = [stored, self.stored_positions().as_slice()].concat();
        for rotated in known {
            self.read_missed(&rotated, &stored)?;
        }
        self.forget_lost()
    }

    /// Searches the rest of texts that were replaced.
    pub(super) fn recover_lost(&mut self) -> Result<(), Closed> {
        if self.lost.is_empty() {
            return Ok(());
        }
        let recent = self.recent_lines();
        for lost in std::mem::take(&mut self.lost) {
            self.read_rest(&lost, &recent)?;
            self.lost.push(lost);
        }
        self.forget_lost()
    }

    /// A followed file has another text than before.
    pub(super) fn replaced(&mut self, inode: Inode) -> Result<(), Closed> {
        if self.skip_rewritten(inode)? {
            return Ok(());
        }
        // The copy may not have been noticed yet.
        self.match_pattern()?;
        let Some(file) = self.files.get_mut(&inode) else { return Ok(()) };
        let Position { path, modified_s, .. } = file.position(State::Open);
        let (marks, was_behind) = (file.marks.iter().copied().collect(), file.was_behind);
        let lost = Generation { inode, path, marks, seen: file.seen(), modified_s, stored: None };
        // The copy is read from its start then, and continues the same rest.
        let rest = file.rest_left().to_vec();
        let began_with_rest = !rest.is_empty();
        if began_with_rest {
            self.return_rest(&lost.path, rest);
        }
        let copy = self.read_rest(&lost, &[])?;
        let Some(mut file) = self.files.remove(&inode) else { return Ok(()) };
        let (path, log, mut batch) = (file.path.clone(), &self.feed.log, Batch::new());
        if !copy.as_ref().is_some_and(|found| found.has_rest) {
            // What is known of its last line.
            file.finish(self.containers.lines_of(&file.original_path, &mut batch));
            if began_with_rest {
                self.rests.remove(&lost.path);
                store_rest(&mut batch, &lost.path, b"");
            }
        }
        if copy.is_none() {
            match was_behind {
                true => log
                    .problems
                    .may_be_missing(format!("{} was truncated before its last lines were read", path.display())),
                // Many services do this at each start, so it is no symptom.
                false => log.problems.list_loss(
                    &format!("truncated:{}", path.display()),
                    format!(
                        "{} was truncated without a copy: lines that it got just before would be missing",
                        path.display()
                    ),
                ),
            }
        }
        let unread = Unread::truncated(file.rewritten_for());
        // If this fails, the file is opened again by its name.
        if let Ok(mut again) = TailedFile::new(path, file.file, Mark::default(), self.splitting.clone()) {
            (again.renamed, again.is_new, again.original_path) = (file.renamed, false, file.original_path);
            (again.unread, again.writer) = (Some(unread), file.writer);
            self.files.insert(inode, again);
        }
        let position = Position::new(Mark::default(), State::Open, lost.path.clone(), modified_s);
        self.store(batch, &[(inode, position)])?;
        match copy {
            Some(found) => self.read_missed_behind(vec![Rotated::found(&lost.path, &found.copy)]),
            None => Ok(()),
        }
    }

    /// True once it is clear that a new file is no copy of another one.
    ///
    /// logrotate copies a file before it truncates it. Then [`Tailer::replaced`] finds the copy and reads what
    /// the original had beyond the last read. A copy whose original is not truncated is skipped.
    pub(super) fn may_read_new(&mut self, inode: Inode) -> bool {
        let Some(new) = self.files.get_mut(&inode) else { return false };
        let Ok(found) = new.file.metadata() else { return false };
        // A copy is empty at first, and may have its text before a read that follows this check.
        if found.len() == 0 {
            new.active = false;
            return false;
        }
        let new = &self.files[&inode];
        let Ok(head) = read_up_to(&new.file, 0, MARK_BYTES as u64) else { return true };
        let is_original = |other: &&TailedFile| {
            // A file that has another one's name is its successor.
            let is_successor = other.path == new.path || other.former_path.as_ref() == Some(&new.path);
            !is_successor && other.renamed.is_none() && is_copy(new, &head, found.len(), other)
        };
        let others = self.files_beginning_like(&head).filter(|(other, _)| **other != inode);
        let original = others.map(|(_, file)| file).find(is_original).map(|other| other.path.clone());
        let Some(original) = original else { return true };
        let Some(new) = self.files.get_mut(&inode) else { return false };
        if new.length != found.len() {
            (new.length, new.grown) = (found.len(), Instant::now());
        }
        if new.grown.elapsed() < COPY_PERIOD {
            return false;
        }
        if found.len() >= COPY_BYTES {
            tracing::info!(log = self.feed.log.name(), path = %new.path.display(), original = %original.display(), "a copy of a file that is followed is not read");
            self.skip_copy(inode, found.len());
        }
        true
    }

    /// Continues with a file at a position, without reading what is before it.
    pub(super) fn skip_copy(&mut self, inode: Inode, position: u64) -> Option<Position> {
        let file = self.files.get(&inode)?;
        let mark = Mark::of(&file.file, position).ok()?;
        let copy = TailedFile::new(file.path.clone(), file.file.try_clone().ok()?, mark, self.splitting.clone());
        let mut copy = copy.ok()?;
        let position = copy.position(State::Open);
        self.files.insert(inode, copy);
        self.update_lookup(inode);
        Some(position)
    }

    /// Follows a file that was renamed while the daemon was stopped, unless it was read to its end. False if its inode
    /// has another text.
    fn resume_renamed(&mut self, inode: Inode, stored: &Position, found: &Candidate) -> bool {
        let is_text = found.compression.is_none();
        // Without any text, the inode may have become that of any other file, also of another service.
        let is_same = match stored.mark.is_empty() {
            true => {
                let [name, rotated] = [&stored.path, &found.path].map(|path| path.file_name().unwrap_or_default());
                is_rotated_name(name, rotated) && is_below(&found.path, &stored.path) && is_text
            }
            false => stored.mark.is_in(&found.file) && !self.is_reused(inode, stored, found),
        };
        if is_same && is_text && (stored.state != State::Finished || found.bytes > stored.mark.position) {
            self.follow_renamed(&stored.path, found, stored.mark);
        }
        is_same
    }

    /// True if a file with the inode and the first lines of a stored text is another one, which got the inode later.
    fn is_reused(&self, inode: Inode, stored: &Position, found: &Candidate) -> bool {
        let used = self.feed.log.journal().metadata(&key_of(inode)).and_then(|value| SourcePosition::parse(&value));
        let used_s = used.and_then(|used| i64::try_from(used.last_used_s).ok()).unwrap_or(i64::MAX);
        match found.file.metadata().ok().and_then(|found| birth_of(&found)) {
            // A file server's clock may be ahead, but then so is the time of the text.
            Some((born_s, _)) if born_s > used_s.max(stored.modified_s) => true,
            Some((born_s, _)) if born_s < stored.modified_s => false,
            _ => {
                let originals = Nearby::around(&stored.path, Range::Directory).originals;
                originals.iter().all(|original| by_directory(&found.path, original) == Kinship::Foreign)
            }
        }
    }

    /// Reads the rest of a text from a copy of it, which is returned. Without one, the `recent` lines of the journal
    /// show whether a text of an earlier run was edited.
    fn read_rest(&mut self, lost: &Generation, recent: &[u8]) -> Result<Option<Found>, Closed> {
        if lost.seen.is_empty() {
            return Ok(None);
        }
        // The second search finds what was being compressed during the first.
        let mut found = self.search_rest(lost)?;
        if found.is_none() {
            found = self.search_rest(lost)?;
        }
        if lost.stored != Some(State::Open) {
            return Ok(found);
        }
        // The position has moved if the copy had more lines.
        self.wait_for_acks(0)?;
        let mark = self.stored_position(lost.inode).map_or(lost.newest(), |position| position.mark);
        let known = found.as_ref().map_or(recent, |found| &found.last_lines);
        let was_edited = self.skip_edited_while_stopped(&lost.path, mark, known, found.is_some())?;
        if found.is_none() && !was_edited && !self.dates.is_complete(lost.modified_s) {
            let since = rfc3339_local(u64::try_from(lost.modified_s).unwrap_or_default() * 1_000_000);
            self.feed.log.problems.may_be_missing(format!(
                "{} was rotated or truncated while logd was stopped, and the rest of its old text was not found: \
                 lines after {} may be missing; if it was edited, earlier ones are read again",
                lost.path.display(),
                &since[..19]
            ));
        }
        Ok(found)
    }

    fn search_rest(&mut self, lost: &Generation) -> Result<Option<Found>, Closed> {
        let range = if lost.stored.is_some() { Range::Neighbours } else { Range::Directory };
        let nearby = Nearby::around(&lost.path, range);
        let names = nearby.names();
        // logrotate gives the archive of a copy the time of the original's last line, which is older than the copy.
        let is_its_archive =
            |path: &Path| path.with_extension("").file_name().is_some_and(|name| names.contains(&name));
        // Older texts may begin with the same lines.
        let is_recent = |path: &Path, found: &Metadata| found.mtime() >= lost.modified_s || is_its_archive(path);
        // Copies that match the pattern may have any name. They precede their archives, which have the same time.
        let new = self.files.values().filter(|file| file.is_new);
        let new = new.filter(|file| file.file.metadata().is_ok_and(|found| is_recent(&file.path, &found)));
        let mut candidates: Vec<Candidate> =
            new.filter_map(|file| Candidate::new(file.path.clone(), file.file.try_clone().ok()?)).collect();
        let is_open = |found: &Metadata| self.files.contains_key(&(found.dev(), found.ino()));
        candidates.extend(nearby.by_name(|path, found| is_recent(path, found) && !is_open(found)));
        // The text that replaced this one may begin with the same lines. Only an archive that was read in part has its
        // position under its own inode.
        candidates.retain(|candidate| candidate.inode != lost.inode || candidate.compression.is_some());
        let kinship = |candidate: &Candidate| Kinship::of(&candidate.path, &nearby.originals);
        let is_apart =
            |candidate: &Candidate| !nearby.originals.iter().any(|original| is_below(&candidate.path, original));
        candidates
            .sort_by_cached_key(|candidate| (kinship(candidate), is_apart(candidate), Reverse(candidate.changed)));
        if lost.stored.is_some()
            && let Some(oldest) = self.generations_with(&lost.newest(), &lost.path, lost.modified_s).first()
        {
            candidates.sort_by_key(|candidate| candidate.inode != oldest.inode);
        }
        for candidate in candidates {
            let kinship = kinship(&candidate);
            if kinship == Kinship::Foreign && !self.files.contains_key(&candidate.inode) {
                continue;
            }
            let Some(mut text) = lost.text_in(&candidate) else { continue };
            // Without the bytes before the position, any file with the same header has this text.
            if !lost.newest().is_exact() && !text.begins_with_time() {
                continue;
            }
            // Another service may have begun its log with the same lines.
            let is_explained = kinship == Kinship::Rotated && (text.is_distinctive() || !is_apart(&candidate));
            if !is_explained && !text.is_unique() {
                let is_read_anyway = self.files.contains_key(&candidate.inode);
                if lost.stored.is_none() && !is_read_anyway && text.read(&mut [0]).is_ok_and(|read| read > 0) {
                    self.report_doubt(lost, &candidate);
                }
                continue;
            }
            tracing::info!(log = self.feed.log.name(), path = %lost.path.display(), copy = %candidate.path.display(), "the rest of a rotated file is in its copy");
            let has_rest = text.position == lost.newest().position;
            let last_lines = if has_rest {
                self.catch_up(&lost.path, candidate.changed)?;
                self.drain(text, lost.inode, &lost.path, candidate.changed)?
            } else {
                text.tail
            };
            self.finish_copy(&candidate, &lost.path)?;
            return Ok(Some(Found { copy: candidate, last_lines, has_rest }));
        }
        Ok(None)
    }

    fn report_doubt(&self, lost: &Generation, candidate: &Candidate) {
        let (path, other) = (lost.path.display(), candidate.path.display());
        let message = format!(
            "{path} was truncated, and lines may be missing: {other} begins like it, but is not read, because it may \
             be another service's log"
        );
        self.feed.log.problems.may_be_missing_of(&format!("copy:{path}"), message);
    }

    /// Stores that a copy is read to its end.
    pub(super) fn finish_copy(&mut self, copy: &Candidate, path: &Path) -> Result<(), Closed> {
        let position = match self.files.contains_key(&copy.inode) {
            true => self.skip_copy(copy.inode, copy.bytes),
            false => Mark::of(&copy.file, copy.bytes)
                .ok()
                .map(|mark| Position::new(mark, State::Finished, path.into(), copy.changed.0)),
        };
        let positions: Vec<(Inode, Position)> = position.map(|position| (copy.inode, position)).into_iter().collect();
        self.store(Batch::new(), &positions)
    }

    /// The positions of the pattern's files, also of those that are gone.
    pub(super) fn stored_positions(&self) -> Vec<(Inode, Position)> {
        let stored = self.feed.log.journal().all_metadata();
        let stored = stored.iter().filter_map(|(key, value)| Some((inode_of(key)?, Position::parse(value)?)));
        stored.filter(|(_, position)| self.pattern.matches(&position.path)).collect()
    }

    /// Ends the texts whose rest was searched.
    fn forget_lost(&mut self) -> Result<(), Closed> {
        let lost = std::mem::take(&mut self.lost).into_iter().map(|lost| {
            let position = match self.files.get_mut(&lost.inode) {
                // Its inode has another text, some of which may be read.
                Some(file) if !file.is_new => file.position(State::Open),
                Some(_) => Position::new(Mark::default(), State::Open, lost.path, lost.modified_s),
                None => Position::new(lost.newest(), State::Finished, lost.path, lost.modified_s),
            };
            (lost.inode, position)
        });
        let positions: Vec<(Inode, Position)> = lost.collect();
        self.store(Batch::new(), &positions)
    }
}

/// True if a file is in the directory of another one, or below it.
fn is_below(path: &Path, other: &Path) -> bool {
    let dir = |path: &Path| std::fs::canonicalize(path.parent()?).ok();
    matches!((dir(path), dir(other)), (Some(dir), Some(other)) if dir.starts_with(&other))
}

/// True if a new file, which begins with `head`, has the text of another one as far as both go.
fn is_copy(new: &TailedFile, head: &[u8], length: u64, other: &TailedFile) -> bool {
    let common = head.len().min(other.head.len());
    if common == 0 || !other.head.starts_with(&head[..common]) {
        return false;
    }
    // Files of one service may begin with the same header. Until the other one is truncated, it has all the text
    // of its copy.
    let is_same_text = Mark::of(&other.file, length).is_ok_and(|mark| mark.is_in(&new.file));
    if other.is_intact() {
        return is_same_text;
    }
    let newest_common = other.marks.iter().rev().find(|mark| mark.position <= length);
    newest_common.is_none_or(|mark| mark.is_in(&new.file))
}
