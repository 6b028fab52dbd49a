//! The thread that writes aggregated files, each line exactly once.
//!
//! Streams submit [`Work`]: a block of records, with its start and end position in the source. The thread
//! takes all waiting blocks and commits them together: it records new files, writes the lines, syncs the
//! files, and then commits the lengths of all files together with the positions of all sources. Only after
//! that are the blocks acknowledged and the nodes' subscribers moved. A block that does not start at its
//! source's position was read by a stream that did not know of another one's block. It is discarded, and the
//! stream starts again. So is a block whose archive is missing or full, or whose files cannot be opened: its lines
//! wait at their node.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use config_documents::schema::logd::PathPattern;
use ec_wire::error::Chain;
use ec_wire::sync::locked;
use logd_journal::{JournalError, Space};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::files::{Claims, FileError, FileOptions, Files, truncate_uncommitted};
use super::floods::Shares;
use super::identity::{ArchiveError, Identity};
use super::losses::{Losses, is_shortened};
use super::ownership::{Ownership, Stem, stem_of_file};
use super::state::{Changes, SourceKey, State};
use super::{endings, mounts};
use crate::notes::Notes;
use crate::path::{Names, as_regex, render, root};
use crate::wire::protocol::{Gap, JournalPosition, records};

/// Capacity of the queue. The memory of the blocks is limited by the streams' permits, not here.
const QUEUE_BLOCKS: usize = 1024;
/// The size of a commit: enough that its syncs are a small part of the cost.
const COMMIT_BYTES: usize = 32 << 20;
/// The interval of retries while the disk is full.
const RETRY: Duration = Duration::from_millis(500);
/// The interval at which idle files are closed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the writer owns a file after closing it.
const RELEASE_AFTER: Duration = Duration::from_secs(60);
/// The disk counts as full for so long after it has refused a block. Streams try again every second.
const FULL_FOR: Duration = Duration::from_secs(3);
/// What the note about a missing archive is about.
pub(crate) const ARCHIVE: &str = "the archive";
/// What the note about a full disk is about.
pub(crate) const DISK: &str = "the disk of the aggregated files";
/// What the note about a file that another program has begun is about.
pub(super) const DIVERTED: &str = "late files";

#[derive(Debug)]
pub struct Work {
    pub source: SourceKey,
    /// The subcluster of the source's node.
    pub subcluster: String,
    /// The start of the block.
    pub from: JournalPosition,
    /// The end of the block.
    pub to: JournalPosition,
    /// The block may start anywhere, because the journal was replaced.
    pub jump: bool,
    /// The source has more records behind it.
    pub more: bool,
    /// The records, decompressed.
    pub raw: Bytes,
    /// The records that are missing among them.
    pub gaps: Vec<Gap>,
    /// Limits the memory of all blocks.
    pub permit: Option<OwnedSemaphorePermit>,
    /// Acknowledges the block once it is on disk; dropped if the block is discarded.
    pub done: oneshot::Sender<()>,
}

/// How files are named and created. May change between commits.
#[derive(Debug, Clone, PartialEq)]
pub struct Output {
    pub pattern: PathPattern,
    pub options: FileOptions,
    /// The nodes that the manager reads; `None` until that is known.
    pub nodes: Option<BTreeSet<String>>,
    /// The age at which the files of all logs have expired; `None`: never.
    pub longest_retention: Option<Duration>,
}

/// What a writer shares with the rest of its manager.
#[derive(Debug)]
pub struct Context {
    pub output: watch::Receiver<Output>,
    pub claims: Claims,
    pub ownership: Ownership,
    pub notes: Notes,
    pub stop: CancellationToken,
    /// Cancelled if the thread cannot continue.
    pub failed: CancellationToken,
}

/// Metrics of a manager since the daemon started.
#[derive(Debug, Default)]
pub struct ManagerMetrics {
    pub lines: AtomicU64,
    pub bytes: AtomicU64,
    pub commits: AtomicU64,
    /// Lines that went to a `.late` file.
    pub late_lines: AtomicU64,
    /// Records that nodes reported as missing.
    pub missing_records: AtomicU64,
    /// Uncommitted bytes that the start truncated.
    pub truncated_bytes: AtomicU64,
    pub open_files: AtomicU64,
    pub full: AtomicBool,
    /// The nodes whose logs cannot be read, with the reason.
    pub unreachable: Mutex<BTreeMap<String, String>>,
    /// The sources with lines that are not written yet, and the time of the first one if it is known.
    pub behind: Mutex<BTreeMap<SourceKey, Option<u64>>>,
}

/// The positions of all sources as of the last commit.
pub type Sources = watch::Receiver<Arc<HashMap<SourceKey, JournalPosition>>>;

/// Access to the writer for streams.
#[derive(Debug, Clone)]
pub struct WriterHandle {
    pub work: mpsc::Sender<Work>,
    pub positions: Sources,
    pub metrics: Arc<ManagerMetrics>,
    pub output: watch::Receiver<Output>,
    /// The pattern whose archive is present. Nothing is created below another one.
    pub present: watch::Receiver<Option<PathPattern>>,
    pub identity: Identity,
    pub ownership: Ownership,
    pub notes: Notes,
}

/// Why the writer cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum WriterError {
    #[error("cannot update the manager's state")]
    State(#[from] JournalError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The state of the thread.
#[derive(Debug)]
pub struct Writer {
    state: State,
    files: Files,
    output: watch::Receiver<Output>,
    /// Includes the blocks of the commit that is being written.
    positions: HashMap<SourceKey, JournalPosition>,
    paths: HashMap<SourceKey, (u64, PathBuf)>,
    published: watch::Sender<Arc<HashMap<SourceKey, JournalPosition>>>,
    metrics: Arc<ManagerMetrics>,
    stop: CancellationToken,
    closed_since: HashMap<PathBuf, Instant>,
    ownership: Ownership,
    notes: Notes,
    /// The pattern and the nodes for which all other files were given up.
    released: Option<(PathPattern, BTreeSet<String>)>,
    identity: Identity,
    present: watch::Sender<Option<PathPattern>>,
    /// Uncommitted lines were truncated since the archive appeared.
    is_recovered: bool,
    /// When the disk last refused a block.
    full_at: Option<Instant>,
    /// The mount points below the root that lack their file system.
    unmounted: Vec<PathBuf>,
    losses: Losses,
    shares: Shares,
}

/// The blocks of one commit, whose lines are buffered.
#[derive(Default)]
struct Accepted {
    blocks: Vec<Work>,
    /// The position of each block's source before that block.
    before: Vec<JournalPosition>,
    lines: u64,
    bytes: u64,
}

impl Writer {
    /// Opens the state and starts the thread.
    pub fn start(
        dir: &Path,
        node: &str,
        context: Context,
    ) -> Result<(WriterHandle, std::thread::JoinHandle<()>), WriterError> {
        let Context { output, claims, ownership, notes, stop, failed } = context;
        let state = State::open(dir, node)?;
        let metrics = Arc::new(ManagerMetrics::default());
        let positions: HashMap<_, _> =
            state.sources().iter().map(|(source, position)| (source.clone(), *position)).collect();
        let (published, committed) = watch::channel(Arc::new(positions.clone()));
        // Uncommitted lines may follow for these files, so the janitor must not touch them yet.
        for path in state.files().keys() {
            claims.claim_for_writer(path);
        }
        let (work, queue) = mpsc::channel(QUEUE_BLOCKS);
        let identity = Identity::load(dir, &state);
        let present = watch::Sender::new(None);
        let handle = WriterHandle {
            present: present.subscribe(),
            identity: identity.clone(),
            work,
            positions: committed,
            metrics: metrics.clone(),
            output: output.clone(),
            ownership: ownership.clone(),
            notes: notes.clone(),
        };
        let writer = Self {
            state,
            files: Files::new(claims),
            output,
            positions,
            paths: HashMap::new(),
            published,
            metrics,
            stop,
            closed_since: HashMap::new(),
            ownership,
            losses: Losses::new(notes.clone()),
            shares: Shares::default(),
            unmounted: Vec::new(),
            notes,
            released: None,
            identity,
            present,
            is_recovered: false,
            full_at: None,
        };
        let runtime = tokio::runtime::Handle::current();
        let thread = std::thread::Builder::new().name("log-manager".into()).spawn(move || {
            if let Err(error) = writer.run(queue, &runtime) {
                tracing::error!(error = %Chain(&error), "aggregated files cannot be written");
                failed.cancel();
            }
        });
        let thread = thread.map_err(|source| FileError { action: "start the writer of", path: dir.into(), source })?;
        Ok((handle, thread))
    }

    /// Returns how files are written, if they may be written now.
    fn prepare(&mut self) -> Option<Output> {
        let output = self.output.borrow_and_update().clone();
        // The configuration that started the manager may still be refused.
        output.nodes.as_ref()?;
        if let Err(error) = self.identity.ensure(&output, &self.ownership) {
            self.leave_archive(&error);
            return None;
        }
        let unmounted = mounts::unmounted(&output.pattern);
        if unmounted != self.unmounted {
            // The same paths name other files now.
            self.files.close_surplus(0);
            self.is_recovered = false;
            self.unmounted = unmounted;
        }
        // The same manager may still run on another machine, or the network file system may think so. The streams
        // report that.
        if !self.is_recovered && self.ownership.lock(&output.pattern).is_ok() {
            match self.truncate_uncommitted() {
                Ok(()) => {
                    self.is_recovered = true;
                    self.check_losses(&output);
                }
                // The archive still counts as present, so that the janitor starts and can free space.
                Err(WriterError::File(error)) if error.is_full() => self.report_full(&root(&output.pattern)),
                Err(error) => {
                    self.notes.set(ARCHIVE, &format!("lines wait at their nodes: {}", Chain(&error)));
                    return None;
                }
            }
        }
        self.note_unmounted();
        if self.present.borrow().as_ref() != Some(&output.pattern) {
            self.paths.clear();
            self.present.send_replace(Some(output.pattern.clone()));
        }
        self.is_recovered.then_some(output)
    }

    fn note_unmounted(&self) {
        let Some(mount) = self.unmounted.first() else { return self.notes.clear(ARCHIVE) };
        let error = ArchiveError::NotMounted { mount: mount.clone() };
        self.notes.set(ARCHIVE, &format!("lines wait at their nodes: {error}"));
    }

    fn note_diverted(&self) {
        let Some(path) = self.files.first_diverted() else { return self.notes.clear(DIVERTED) };
        let path = path.display();
        self.notes.set(DIVERTED, &format!("another program has begun {path}, so lines go to {path}.late"));
    }

    fn is_unmounted(&self, path: &Path) -> bool {
        self.unmounted.iter().any(|mount| path.starts_with(mount))
    }

    /// Looks for committed lines that the archive no longer has. Called between commits.
    fn check_losses(&mut self, output: &Output) {
        self.losses.check_files(&mut self.state, &mut self.files, &output.pattern, output.options.dir);
        if let Some(generation) = self.identity.generation() {
            self.losses.check_generation(&generation, &output.pattern, output.options.dir);
        }
        self.losses.expire();
    }

    /// Closes everything in an archive that cannot be used. It may return as another mount.
    fn leave_archive(&mut self, error: &ArchiveError) {
        self.present.send_replace(None);
        self.notes.set(ARCHIVE, &format!("lines wait at their nodes: {}", Chain(error)));
        self.files.close_surplus(0);
        self.ownership.unlock();
        self.is_recovered = false;
    }

    /// Truncates files to their last commit, except for those that another manager took over meanwhile.
    fn truncate_uncommitted(&mut self) -> Result<(), WriterError> {
        let stems = self.stems();
        let foreign = stems.iter().filter(|(_, stem)| self.ownership.is_foreign(stem));
        let files = foreign.map(|(path, _)| (path.clone(), None)).collect();
        self.state.commit(Changes { sources: Vec::new(), files })?;
        let truncated = truncate_uncommitted(&self.state)?;
        if truncated > 0 {
            tracing::info!(bytes = truncated, "truncated uncommitted lines; they are read from the nodes again");
            self.metrics.truncated_bytes.store(truncated, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The stems of the files that may have uncommitted lines.
    fn stems(&self) -> Vec<(PathBuf, Stem)> {
        let pattern = self.output.borrow().pattern.clone();
        let Some(names) = as_regex(&pattern) else { return Vec::new() };
        let stem = |path: &PathBuf| Some((path.clone(), stem_of_file(&pattern, &names, path)?));
        self.state.files().keys().filter_map(stem).collect()
    }

    /// Gives up the files of nodes that the manager no longer reads, and of a former `logfile`, once they have
    /// no uncommitted lines.
    fn release_unread(&mut self) {
        let Output { pattern, nodes, .. } = self.output.borrow().clone();
        let Some(nodes) = nodes else { return };
        let written = (pattern, nodes);
        if self.released.as_ref() == Some(&written) {
            return;
        }
        let stems = self.stems();
        // Only files of a former pattern have no stem.
        let former_busy = stems.len() < self.state.files().len();
        let busy: HashSet<Stem> = stems.into_iter().map(|(_, stem)| stem).collect();
        if self.ownership.release_unread(&written.0, &written.1, &busy, former_busy) {
            self.released = Some(written);
        }
    }

    fn run(mut self, mut queue: mpsc::Receiver<Work>, runtime: &tokio::runtime::Handle) -> Result<(), WriterError> {
        let mut checked = Instant::now();
        loop {
            let next = runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = self.stop.cancelled() => None,
                    Ok(()) = self.output.changed() => Some(Vec::new()),
                    work = queue.recv() => work.map(|first| vec![first]),
                    () = tokio::time::sleep(CHECK_INTERVAL) => Some(Vec::new()),
                }
            });
            let Some(mut blocks) = next else { return Ok(()) };
            let Some(output) = self.prepare() else {
                blocks.into_iter().for_each(|work| self.discard(work));
                continue;
            };
            gather(&mut blocks, &mut queue, output.options.max_open);
            if !blocks.is_empty() && !self.commit(blocks, &output)? {
                return Ok(());
            }
            self.files.close_surplus(output.options.max_open);
            if checked.elapsed() >= CHECK_INTERVAL {
                checked = Instant::now();
                self.check_losses(&output);
                self.files.close_idle(output.options);
                self.note_diverted();
                self.release_closed()?;
                self.release_unread();
                self.metrics.open_files.store(self.files.count() as u64, Ordering::Relaxed);
                if self.full_at.take_if(|full_at| full_at.elapsed() >= FULL_FOR).is_some() {
                    self.metrics.full.store(false, Ordering::Relaxed);
                    self.notes.clear(DISK);
                }
            }
        }
    }

    /// Writes and commits blocks. False if the daemon stops while the disk of its state is full.
    fn commit(&mut self, blocks: Vec<Work>, output: &Output) -> Result<bool, WriterError> {
        let accepted = self.accept(blocks, output);
        // Crash safety depends on this order: new files are committed before they are written, lines are
        // synced before the positions behind them are committed, and blocks are acknowledged last.
        let new = Changes { sources: Vec::new(), files: self.files.unrecorded(&self.state) };
        if !self.commit_state(&new)? {
            return Ok(false);
        }
        let files = match self.files.write() {
            Ok(files) => files,
            Err(error) if error.is_full() => {
                self.report_full(&root(&output.pattern));
                self.roll_back(accepted);
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        };
        // Checked after the write, so that no deletion before it is missed. The nodes send the lines again.
        if self.files.has_lines_in_deleted() {
            self.roll_back(accepted);
            return Ok(true);
        }
        let sources = accepted.blocks.iter().map(|work| (work.source.clone(), work.to)).collect();
        if !self.commit_state(&Changes { sources, files })? {
            return Ok(false);
        }
        if accepted.lines > 0
            && let Some(generation) = self.identity.generation()
        {
            self.losses.committed(&generation, !new.files.is_empty());
        }
        self.metrics.late_lines.fetch_add(self.files.late_lines(), Ordering::Relaxed);
        self.files.committed();
        self.metrics.lines.fetch_add(accepted.lines, Ordering::Relaxed);
        self.metrics.bytes.fetch_add(accepted.bytes, Ordering::Relaxed);
        self.metrics.commits.fetch_add(1, Ordering::Relaxed);
        for (work, before) in accepted.blocks.iter().zip(&accepted.before) {
            if work.jump && !endings::take(self.identity.dir(), before.uuid) {
                self.losses.report_replaced(&work.source);
            }
        }
        self.publish();
        accepted.blocks.into_iter().for_each(|work| self.acknowledge(work));
        Ok(true)
    }

    /// Buffers the lines of the blocks that can be written, and discards the others.
    fn accept(&mut self, blocks: Vec<Work>, output: &Output) -> Accepted {
        let root = root(&output.pattern);
        let space = Space::of(&root);
        let mut accepted = Accepted::default();
        for work in blocks {
            let position = self.positions.get(&work.source).copied().unwrap_or(work.from);
            if position != work.from && !work.jump {
                tracing::debug!(source = ?work.source, "discarded a block that does not start at its source's position");
                continue;
            }
            let left = Space { free_bytes: space.free_bytes.saturating_sub(accepted.bytes), ..space };
            if !self.shares.admit(&work.source.log, work.raw.len() as u64, left) {
                self.report_full(&root);
                self.discard(work);
                continue;
            }
            // The stream claimed its files before it read, but `logfile` may have changed since.
            let is_owner = self.ownership.claim(&output.pattern, &names_of(&work)).is_ok();
            let runs = self.runs_of(&work, &output.pattern);
            if !is_owner || !self.open_files(&work.source, &runs, output) {
                self.shares.refund(&work.source.log, work.raw.len() as u64);
                self.discard(work);
                continue;
            }
            if output.nodes.as_ref().is_some_and(|nodes| !nodes.contains(&work.source.node)) {
                // The last blocks of a node that is no longer read may claim files that were given up.
                self.released = None;
            }
            let mut rest = records(&work.raw).inspect(|(_, line)| accepted.bytes += line.len() as u64 + 1);
            for (path, count) in runs {
                self.files.add(&path, rest.by_ref().take(count));
                accepted.lines += count as u64;
            }
            drop(rest);
            self.positions.insert(work.source.clone(), work.to);
            accepted.before.push(position);
            accepted.blocks.push(work);
        }
        accepted
    }

    /// Leaves the lines of a block at their node. The blocks behind it are discarded, too.
    fn discard(&mut self, work: Work) {
        self.positions.entry(work.source).or_insert(work.from);
    }

    /// The same for blocks that could not be written.
    fn roll_back(&mut self, accepted: Accepted) {
        self.files.discard();
        for (work, before) in accepted.blocks.into_iter().zip(accepted.before).rev() {
            self.positions.insert(work.source, before);
        }
    }

    fn acknowledge(&self, work: Work) {
        // Only now, because a discarded block comes again.
        for gap in &work.gaps {
            self.metrics.missing_records.fetch_add(gap.records, Ordering::Relaxed);
            let SourceKey { node, log } = &work.source;
            tracing::error!(node, log, records = gap.records, what = gap.message, "lines are missing");
        }
        if work.more {
            let last_us = records(&work.raw).last().map(|(time_us, _)| time_us);
            // The stream removes its entry when it ends.
            locked(&self.metrics.behind).entry(work.source).and_modify(|since_us| *since_us = last_us);
        } else {
            locked(&self.metrics.behind).remove(&work.source);
        }
        // The stream may have ended meanwhile.
        let _ = work.done.send(());
    }

    /// The files of a block's lines in their order, each with its number of lines.
    fn runs_of(&mut self, work: &Work, pattern: &PathPattern) -> Vec<(PathBuf, usize)> {
        let (mut runs, mut second) = (Vec::<(PathBuf, usize)>::new(), u64::MAX);
        for (time_us, _) in records(&work.raw) {
            if second != time_us / 1_000_000 {
                second = time_us / 1_000_000;
                runs.push((self.path_of(work, pattern, time_us), 0));
            }
            if let Some((_, count)) = runs.last_mut() {
                *count += 1;
            }
        }
        runs
    }

    /// The path for a record, cached per second.
    fn path_of(&mut self, work: &Work, pattern: &PathPattern, time_us: u64) -> PathBuf {
        let second = time_us / 1_000_000;
        if let Some((of_second, path)) = self.paths.get(&work.source)
            && *of_second == second
        {
            return path.clone();
        }
        let path = render(pattern, &names_of(work), time_us);
        self.paths.insert(work.source.clone(), (second, path.clone()));
        path
    }

    /// Opens the files of a block. False if one cannot be opened.
    fn open_files(&mut self, source: &SourceKey, runs: &[(PathBuf, usize)], output: &Output) -> bool {
        // A write behind the end of a shortened file would leave a hole, and hide the loss from the next check.
        let mut paths = runs.chunk_by(|a, b| a.0 == b.0).map(|same| &same[0].0);
        if paths.any(|path| self.is_unmounted(path) || is_shortened(&self.state, path)) {
            return false;
        }
        let root = root(&output.pattern);
        let opened = runs.iter().try_for_each(|(path, _)| self.files.open(&root, path, &self.state, output.options));
        match &opened {
            Ok(()) => self.notes.clear(&about_files(source)),
            Err(error) if error.is_full() => self.report_full(&root),
            Err(error) => {
                self.notes.set(&about_files(source), &format!("lines wait at their nodes: {}", error.obstacle()));
            }
        }
        opened.is_ok()
    }

    /// Commits changes once there is free space. False if the daemon stops first.
    fn commit_state(&mut self, changes: &Changes) -> Result<bool, WriterError> {
        loop {
            match self.state.commit(changes.clone()) {
                Ok(()) => return Ok(true),
                Err(JournalError::DiskFull { path, .. } | JournalError::SyncFailed { path, .. }) => {
                    self.report_full(path.parent().unwrap_or(&path));
                }
                Err(error) => return Err(error.into()),
            }
            if self.stop.is_cancelled() {
                return Ok(false);
            }
            self.files.close_deleted();
            std::thread::sleep(RETRY);
        }
    }

    fn report_full(&mut self, dir: &Path) {
        self.full_at = Some(Instant::now());
        self.metrics.full.store(true, Ordering::Relaxed);
        let note = format!("the disk is full: nodes keep their lines until there is free space in {}", dir.display());
        self.notes.set(DISK, &note);
    }

    fn publish(&self) {
        self.published.send_replace(Arc::new(self.positions.clone()));
    }

    /// Releases files that were closed a while ago: they have no uncommitted lines, so the janitor may
    /// process them.
    fn release_closed(&mut self) -> Result<(), WriterError> {
        // A file that is not mounted may still have uncommitted lines.
        let closed = self.state.files().keys().filter(|path| !self.files.is_open(path) && !self.is_unmounted(path));
        let closed: Vec<PathBuf> = closed.cloned().collect();
        let now = Instant::now();
        self.closed_since.retain(|path, _| closed.contains(path));
        for path in closed {
            self.closed_since.entry(path).or_insert(now);
        }
        let quiet = self.closed_since.iter().filter(|(_, since)| since.elapsed() >= RELEASE_AFTER);
        let expired: Vec<PathBuf> = quiet.map(|(path, _)| path.clone()).collect();
        let files = expired.iter().map(|path| (path.clone(), None)).collect();
        let changes = Changes { sources: Vec::new(), files };
        if self.commit_state(&changes)? {
            for path in expired {
                self.closed_since.remove(&path);
                self.files.claims().release_writer(&path);
            }
        }
        Ok(())
    }
}

/// Adds the waiting blocks to a commit. A block has one source, and so rarely more than one file.
fn gather(blocks: &mut Vec<Work>, queue: &mut mpsc::Receiver<Work>, max_open: usize) {
    let mut bytes: usize = blocks.iter().map(|work| work.raw.len()).sum();
    while bytes < COMMIT_BYTES
        && blocks.len() < max_open
        && let Ok(work) = queue.try_recv()
    {
        bytes += work.raw.len();
        blocks.push(work);
    }
}

/// What the note about files that cannot be opened is about.
pub fn about_files(source: &SourceKey) -> String {
    format!("the files of {}/{}", source.node, source.log)
}

fn names_of(work: &Work) -> Names {
    let SourceKey { node, log } = work.source.clone();
    Names { log, node, subcluster: work.subcluster.clone() }
}
