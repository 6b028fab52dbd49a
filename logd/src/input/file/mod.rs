//! Growing files as a source of lines, across rotation and restarts.
//!
//! Invariant: the position up to which a file was read is stored in the journal atomically with its lines, so
//! neither a crash nor a rotation repeats or loses one. A file is followed by its inode while it is open. When
//! that has another text ([`position::Mark`]), or is gone at a start, the rest of the old text is searched in
//! renamed, copied and compressed files ([`recovery`]). If it is not found, the log says what may be missing.
//!
//! A copy of a followed file that matches the pattern, too, is not read as another log, and compressed files
//! are not read as text. A renamed file stays open for old workers, until it is deleted or has been quiet for
//! `max_quiet`. [`generations`] has the order of reading.

mod ages;
mod dates;
mod drain;
mod edited;
mod events;
mod generations;
mod headers;
mod kinship;
mod lookup;
mod missed;
mod nearby;
mod pattern;
mod position;
mod recovery;
mod rotated;
mod tailed;
mod unmounted;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use config_documents::schema::logd::PathPattern;
use ec_wire::sync::blocking;
use logd_journal::Batch;

use super::Feed;
use super::container::{Containers, max_wrapper_bytes};
use super::lines::Encoding;
use crate::log::problems::Kind;
use crate::log::{Closed, Receipt};
use crate::path::Names;
use dates::Dates;
use events::Watch;
use generations::{Rest, store_rest};
use lookup::Lookup;
use missed::Rotated;
use pattern::Pattern;
use position::{Inode, Mark, Position, Repeated, State, key_of};
use recovery::Generation;
use rotated::Compression;
use tailed::{Look, Splitting, TailedFile};

/// The size of a read, which becomes one chunk for the log's writer.
const READ_BYTES: usize = 128 << 10;
/// The chunks of a new file that are read in a row. A round over all files is then a small part of the cost.
const FIRST_CHUNKS: usize = 8;
/// Chunks that may wait for their acknowledgement.
const MAX_UNACKNOWLEDGED: usize = 4;
/// How long a deleted file must be quiet before it is closed: processes that have it open continue to write
/// for a while. At least as long, a last line waits for its line break.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// The interval at which the positions of files that are gone are removed.
const CLEAN_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How long a new file that begins like another one may be the copy that precedes a truncation.
const COPY_PERIOD: Duration = Duration::from_secs(10);

/// Follows the files that a pattern names.
pub(super) fn start(feed: &Feed, pattern: &PathPattern, names: &Names) {
    let (feed, dates) = (feed.clone(), Dates::new(pattern, names));
    let Ok((wake, stopped)) = UnixStream::pair() else {
        return feed.log.problems.begin("files", "the input cannot be started: too many open files");
    };
    let stop = feed.stop.clone();
    feed.spawn(async move {
        stop.cancelled().await;
        drop(wake);
    });
    feed.clone().spawn(async move {
        let run = blocking(move || {
            let log = feed.log.clone();
            let _source = log.source.blocking_lock();
            let mut tailer = Tailer::new(feed, dates, stopped);
            // An error means that the log is closed, which it has logged itself, or that the input is stopped.
            let _ = tailer.run();
            let _ = tailer.wait_for_acks(0);
        });
        let _ = run.await;
    });
}

struct Tailer {
    feed: Feed,
    pattern: Pattern,
    dates: Dates,
    splitting: Splitting,
    containers: Containers,
    files: BTreeMap<Inode, TailedFile>,
    lookup: Lookup,
    /// Compressed files that match the pattern. With another name, the inode may be that of a new log.
    archives: BTreeMap<Inode, PathBuf>,
    /// Length and time of files of former dates that were read and closed. They are opened again if they change.
    complete: BTreeMap<Inode, (u64, i64, i64)>,
    /// Texts that were replaced, and whose rest is to be searched.
    lost: Vec<Generation>,
    /// The stored positions of files that are away, by their mount point.
    unmounted: BTreeMap<PathBuf, Vec<(Inode, Position)>>,
    /// Files that were renamed since the last search for later ones.
    rotated: Vec<Rotated>,
    /// The ends of rotated texts, by the name under which the next text will appear.
    rests: BTreeMap<PathBuf, Rest>,
    /// Some file has matched the pattern, and since when none does.
    matched_once: bool,
    nothing_since: Option<Instant>,
    unacknowledged: Vec<Receipt>,
    buffer: Vec<u8>,
    watch: Option<Watch>,
    /// Becomes readable when the input is stopped.
    stopped: UnixStream,
}

impl Tailer {
    fn new(feed: Feed, dates: Dates, stopped: UnixStream) -> Self {
        let splitting = match feed.container {
            // `max_line` and `multiline` apply to the unwrapped lines.
            Some(_) => Splitting { max_line_bytes: max_wrapper_bytes(feed.max_line_bytes), multiline: None },
            None => Splitting { max_line_bytes: feed.max_line_bytes, multiline: feed.multiline.clone() },
        };
        Self {
            pattern: dates.files(feed.exclude.clone()),
            dates,
            containers: Containers::load(&feed),
            feed,
            splitting,
            files: BTreeMap::new(),
            lookup: Lookup::default(),
            archives: BTreeMap::new(),
            complete: BTreeMap::new(),
            lost: Vec::new(),
            unmounted: BTreeMap::new(),
            rotated: Vec::new(),
            rests: BTreeMap::new(),
            matched_once: false,
            nothing_since: None,
            unacknowledged: Vec::new(),
            buffer: vec![0; READ_BYTES],
            watch: None,
            stopped,
        }
    }

    fn run(&mut self) -> Result<(), Closed> {
        let stored = self.stored_positions();
        self.dates.continue_behind(&stored);
        self.load_rests();
        let stored = self.defer_unmounted(stored);
        let created = self.find_files();
        self.resume(&stored)?;
        // Not before the missed texts are read: after a crash, they are searched behind the newest known one.
        self.remember_created(&created)?;
        let (mut checked, mut names_changed, mut cleaned) = (Instant::now(), false, None);
        while !self.feed.stop.is_cancelled() {
            if !self.read_all()? {
                self.finish_quiet()?;
                self.finish_quiet_containers()?;
                self.wait();
            }
            names_changed |= self.notice_events();
            let is_due = checked.elapsed() >= self.check_interval();
            if is_due {
                checked = Instant::now();
            }
            if is_due || std::mem::take(&mut names_changed) {
                self.resume_mounted()?;
                self.match_pattern()?;
                self.recover_lost()?;
                let rotated = std::mem::take(&mut self.rotated);
                self.read_missed_behind(rotated)?;
                if cleaned.is_none_or(|cleaned: Instant| cleaned.elapsed() >= CLEAN_INTERVAL) {
                    cleaned = Some(Instant::now());
                    self.forget_gone();
                }
            }
        }
        Ok(())
    }

    /// Matches the pattern, and reads what was rotated before new files.
    fn match_pattern(&mut self) -> Result<(), Closed> {
        let created = self.find_files();
        let before = self.texts_before(&created);
        self.read_missed_behind(before)?;
        self.remember_created(&created)
    }

    /// Opens new files, which are returned, and notices renamed ones.
    fn find_files(&mut self) -> Vec<Inode> {
        let (found, past) = (self.pattern.find(), self.dates.past());
        let (mut matched, mut created, mut problems) = (BTreeSet::new(), Vec::new(), Vec::new());
        let mut report = |feed: &Feed, path: &Path, error: &io::Error| {
            let about = format!("file:{}", path.display());
            feed.log.problems.begin(&about, format!("{} cannot be read: {error}", path.display()));
            problems.push(about);
        };
        found.errors.iter().for_each(|(dir, error)| report(&self.feed, dir, error));
        let unreadable = self.files.values().filter_map(|file| Some((file.path.clone(), file.unreadable.as_ref()?)));
        unreadable.for_each(|(path, error)| report(&self.feed, &path, error));
        for path in found.paths {
            let metadata = match std::fs::metadata(&path) {
                Ok(metadata) if metadata.is_file() => metadata,
                Ok(_) => continue,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => {
                    report(&self.feed, &path, &error);
                    continue;
                }
            };
            let inode = (metadata.dev(), metadata.ino());
            if !matched.insert(inode) {
                continue;
            }
            let seen = (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
            let is_over = || past.as_ref().is_some_and(|past| past.is_over(&path, &metadata));
            if self.files.get(&inode).is_some_and(|file| file.is_at_rest(&metadata)) && is_over() {
                self.files.remove(&inode);
                self.complete.insert(inode, seen);
            }
            match self.files.get_mut(&inode) {
                Some(known) => {
                    known.active |= known.has_changed(&metadata);
                    if known.path != path {
                        known.real_path = nearby::without_links(&path);
                        known.former_path = Some(std::mem::replace(&mut known.path, path));
                    }
                }
                None if self.archives.get(&inode) == Some(&path) || self.complete.get(&inode) == Some(&seen) => {}
                None if past.as_ref().is_some_and(|past| past.has(&path, &metadata, &self.feed.log)) => {}
                None => match self.open(inode, &path) {
                    Ok(true) => created.push(inode),
                    Ok(false) => {}
                    Err(error) => report(&self.feed, &path, &error),
                },
            }
        }
        self.feed.log.problems.end_others("file:", &problems);
        self.report_nothing(matched.is_empty() && problems.is_empty());
        self.archives.retain(|inode, _| matched.contains(inode));
        self.end_removed(&matched);
        self.complete.retain(|inode, _| matched.contains(inode) && !self.files.contains_key(inode));
        for (inode, file) in &mut self.files {
            match (matched.contains(inode), file.renamed) {
                (true, _) => (file.renamed, file.is_over) = (None, false),
                (false, None) => {
                    file.renamed = Some(Instant::now());
                    self.rotated.push(Rotated::followed(file));
                }
                (false, Some(_)) => {}
            }
            file.check_renamed(self.feed.max_quiet);
        }
        self.lookup = Lookup::of(&self.files);
        let real_dirs = self.files.values().filter_map(|file| file.real_path.parent().map(Path::to_path_buf));
        let mut dirs: Vec<PathBuf> = found.dirs.into_iter().chain(real_dirs).collect();
        dirs.sort();
        dirs.dedup();
        self.watch_dirs(dirs);
        created
    }

    /// Stores that closed files which are gone were read to their end. Otherwise their rest would be searched when
    /// a new file gets the inode.
    fn end_removed(&mut self, matched: &BTreeSet<Inode>) {
        let gone = self.complete.keys().filter(|inode| !matched.contains(*inode));
        let end = |inode: &Inode| Some((*inode, Position { state: State::Finished, ..self.stored_position(*inode)? }));
        let positions: Vec<(Inode, Position)> = gone.filter_map(end).collect();
        // An error means that the log is closed, which ends the next write, too.
        let _ = self.store(Batch::new(), &positions);
    }

    fn stored_position(&self, inode: Inode) -> Option<Position> {
        self.feed.log.journal().metadata(&key_of(inode)).and_then(|value| Position::parse(&value))
    }

    /// Reports that no file matches; while the daemon runs, not in the instant of a rotation.
    fn report_nothing(&mut self, nothing: bool) {
        if !nothing {
            (self.matched_once, self.nothing_since) = (true, None);
            return self.feed.log.problems.end("files");
        }
        let since = *self.nothing_since.get_or_insert_with(Instant::now);
        if !self.matched_once || since.elapsed() >= QUIET_PERIOD {
            self.feed.log.problems.begin_as(Kind::Warning, "files", self.pattern.explain_nothing());
        }
    }

    /// Opens a file of the pattern. True if nothing is stored of it yet.
    fn open(&mut self, inode: Inode, path: &Path) -> io::Result<bool> {
        let file = File::open(path)?;
        // The name may belong to another file since the pattern was matched.
        if !file.metadata().is_ok_and(|found| (found.dev(), found.ino()) == inode) {
            return Ok(false);
        }
        if Compression::of(path, &file).is_some() {
            if self.archives.insert(inode, path.into()).is_none() {
                tracing::info!(log = self.feed.log.name(), path = %path.display(), "a compressed file is not read as text");
            }
            return Ok(false);
        }
        // It was read to its end.
        let was_closed = self.complete.contains_key(&inode);
        let (mark, is_new) = match self.stored_position(inode) {
            None => (Mark::default(), true),
            Some(stored) if stored.mark.is_in(&file) => match Repeated::in_file(&file, &stored)? {
                Repeated::No => (stored.mark, false),
                // It has grown, or only its time has changed.
                _ if was_closed && stored.path == path => (stored.mark, false),
                Repeated::Perhaps if was_closed || !self.was_rotated(&file, &stored) => {
                    // Only a truncation followed by the very same first lines would look like this, too.
                    tracing::info!(log = self.feed.log.name(), path = %path.display(), "it has grown while logd was stopped");
                    (stored.mark, false)
                }
                // A new file with the first words and the inode of one that is gone.
                Repeated::Yes if was_closed || stored.state == State::Finished => (Mark::default(), true),
                Repeated::Yes | Repeated::Perhaps => {
                    self.lost.push(Generation::stored(inode, stored));
                    (Mark::default(), false)
                }
            },
            // The inode of a file that is gone.
            Some(stored) if was_closed || stored.state == State::Finished => (Mark::default(), true),
            Some(stored) => {
                self.lost.push(Generation::stored(inode, stored));
                (Mark::default(), false)
            }
        };
        tracing::debug!(log = self.feed.log.name(), path = %path.display(), offset = mark.position, "following");
        let mut file = TailedFile::new(path.into(), file, mark, self.splitting.clone())?;
        file.writer = self.writer_of_new(path);
        // After a truncation in between, it would take the new text for the known one.
        if !mark.is_in(&file.file) {
            return self.open(inode, path);
        }
        self.files.insert(inode, file);
        Ok(is_new)
    }

    /// Stores that files exist, so that their lines are searched if they are rotated before the first read.
    fn remember_created(&mut self, created: &[Inode]) -> Result<(), Closed> {
        let files = &mut self.files;
        let positions = created.iter().filter_map(|inode| Some((*inode, files.get_mut(inode)?.position(State::Open))));
        let positions: Vec<(Inode, Position)> = positions.collect();
        self.store(Batch::new(), &positions)
    }

    /// Reads one chunk of every active file, unless an earlier generation has more. New ones wait until the others
    /// are read, because only then it is clear whether they are copies. True if there is more to read.
    fn read_all(&mut self) -> Result<bool, Closed> {
        let mut more = false;
        // A file that was read may have more, which a new one could be a copy of.
        let mut is_unsettled = false;
        let mut behind = Vec::new();
        for inode in self.ranked(|file| file.active || file.is_just_renamed() || file.is_suspicious()) {
            let Some(file) = self.files.get(&inode).filter(|_| !self.feed.stop.is_cancelled()) else { continue };
            let was_new = file.is_new;
            // Others may always have more.
            let may_be_copy = was_new && is_unsettled && file.grown.elapsed() < COPY_PERIOD;
            let mut earlier = behind.iter().filter_map(|inode| self.files.get(inode));
            if may_be_copy || earlier.any(|earlier| earlier.precedes(file)) {
                continue;
            }
            if !self.read_chunks(inode, if was_new { FIRST_CHUNKS } else { 1 })? {
                continue;
            }
            more = true;
            let file = self.files.get(&inode);
            let is_read_whole = was_new && file.is_some_and(|file| file.offset > 0 && !file.is_behind());
            is_unsettled |= !is_read_whole;
            if file.is_some_and(TailedFile::is_behind) {
                behind.push(inode);
            }
        }
        Ok(more)
    }

    /// Reads a file while it is behind, up to so many chunks. True if it had something.
    fn read_chunks(&mut self, inode: Inode, most: usize) -> Result<bool, Closed> {
        let has_read = self.read(inode)?;
        for _ in 1..most {
            if !has_read || !self.files.get(&inode).is_some_and(TailedFile::is_behind) || !self.read(inode)? {
                break;
            }
        }
        Ok(has_read)
    }

    fn read(&mut self, inode: Inode) -> Result<bool, Closed> {
        self.read_missed_copies(inode)?;
        if self.files.get(&inode).is_some_and(|file| file.is_new) && !self.may_read_new(inode) {
            return Ok(false);
        }
        if !self.skip_edited(inode)? {
            return Ok(false);
        }
        let Some(file) = self.files.get_mut(&inode) else { return Ok(false) };
        let look = match file.look(&mut self.buffer) {
            Ok(look) => look,
            Err(error) => {
                // Reported with the others, when the pattern is matched.
                (file.active, file.unreadable) = (false, Some(error));
                return Ok(false);
            }
        };
        // Once a position in this text is stored, nothing before it is searched.
        if file.may_have_missed_texts() {
            return Ok(true);
        }
        let mut rest = Vec::new();
        if let (Look::Data(range), false) = (&look, file.has_text) {
            let (path, encoding) = (file.original_path.clone(), Encoding::of_mark(&self.buffer[range.clone()]).0);
            rest = self.begin_generation(&path, encoding)?;
        }
        let Some(file) = self.files.get_mut(&inode) else { return Ok(false) };
        let mut batch = Batch::new();
        let counts = match look {
            Look::Nothing => {
                file.active = false;
                return Ok(false);
            }
            Look::Replaced => {
                self.replaced(inode)?;
                return Ok(true);
            }
            Look::Data(range) => {
                // Lines of the usual 200 bytes grow by an eighth as records.
                batch.reserve(range.len() + range.len() / 8);
                file.take(rest, &self.buffer[range], self.containers.lines_of(&file.original_path, &mut batch))
            }
            Look::Blank(end) => {
                let counts = file.finish(self.containers.lines_of(&file.original_path, &mut batch));
                file.skip_to(end);
                counts
            }
        };
        self.update_lookup(inode);
        self.feed.count_truncated(counts.truncated);
        self.send(batch, inode, State::Open)?;
        Ok(true)
    }

    /// Writes entries of a file with the position behind them.
    fn send(&mut self, mut batch: Batch, inode: Inode, state: State) -> Result<(), Closed> {
        if !self.has_news(&batch) && state == State::Open {
            return Ok(());
        }
        let position = self.position_for(&mut batch, inode, state);
        self.store(batch, position.as_slice())
    }

    /// The position of a file behind the entries of a batch. If the file began with the rest of another one, the
    /// batch gets what is left of that.
    fn position_for(&mut self, batch: &mut Batch, inode: Inode, state: State) -> Option<(Inode, Position)> {
        let file = self.files.get_mut(&inode)?;
        if let Some(left) = file.rest_to_store() {
            store_rest(batch, &file.original_path, &left);
        }
        Some((inode, file.position(state)))
    }

    /// True if lines were taken since the last write. Those of a container may still wait for their end.
    fn has_news(&self, batch: &Batch) -> bool {
        !batch.is_empty() || self.containers.has_unstored()
    }

    /// Writes entries and positions atomically.
    fn store(&mut self, mut batch: Batch, positions: &[(Inode, Position)]) -> Result<(), Closed> {
        if !self.has_news(&batch) && positions.is_empty() {
            return Ok(());
        }
        self.containers.store(&mut batch);
        for (inode, position) in positions {
            if let Err(error) = batch.set_metadata(&key_of(*inode), &position.encode()) {
                tracing::warn!(log = self.feed.log.name(), path = %position.path.display(), %error, "its position cannot be stored: a crash may duplicate its lines");
            }
        }
        let receipt = self.feed.log.write_blocking(batch, false)?;
        self.unacknowledged.push(receipt);
        self.wait_for_acks(MAX_UNACKNOWLEDGED)
    }

    /// Waits until at most `most` chunks are unacknowledged.
    fn wait_for_acks(&mut self, most: usize) -> Result<(), Closed> {
        while self.unacknowledged.len() > most {
            self.unacknowledged.remove(0).wait_blocking()?;
        }
        Ok(())
    }
}
