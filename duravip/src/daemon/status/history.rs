//! The node's event history, for `duravip history`: the newest entries in memory, and on disk for later
//! processes. Recording an entry never waits for the disk or for the log ([`ec_daemon::telemetry`]): the event
//! loop with its heartbeats does it. Losing entries in a crash of the machine is acceptable.
//!
//! ```text
//! history: one JSON object per line, oldest first                        (`history.old`: the same, for older entries)
//! ```

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ec_daemon::os::files;
pub use ec_wire::daemons::duravip::HistoryEntry as Entry;
use jiff::Timestamp;

/// Number of entries kept in memory, and per file: days of a quiet cluster, and everything of an eventful
/// hour.
const KEPT: usize = 4096;
/// Limit of the queue to the disk. Further entries are only kept in memory.
const QUEUED: usize = 1024;
/// Read limit per file; a full one has about a tenth of this.
const FILE_BYTES: u64 = 8 << 20;

/// A handle to the history. Cheap to clone.
#[derive(Debug, Clone)]
pub struct History {
    // Bounded by KEPT: the oldest entry is dropped.
    entries: Arc<Mutex<VecDeque<Entry>>>,
    // Bounded by QUEUED: further entries are not written.
    disk: SyncSender<WriterRequest>,
}

#[derive(Debug)]
enum WriterRequest {
    Entry(Entry),
    /// Answered once all earlier entries are written.
    Done(SyncSender<()>),
}

impl History {
    /// Opens the history with the entries of earlier processes.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join("history");
        let mut entries: VecDeque<Entry> = [old(&path), path.clone()].iter().flat_map(|path| load(path)).collect();
        entries.drain(..entries.len().saturating_sub(KEPT));
        let (disk, receiver) = sync_channel(QUEUED);
        let writer = Writer { lines: load(&path).len(), path, started: false };
        std::thread::Builder::new().name("vip-history".into()).spawn(move || writer.run(&receiver))?;
        Ok(Self { entries: Arc::new(Mutex::new(entries)), disk })
    }

    /// Records an event, and logs it.
    pub fn record(&self, what: &'static str, detail: impl Into<String>) {
        let detail = detail.into();
        tracing::info!(what, "{detail}");
        let time = Timestamp::now().to_string();
        let entry = Entry { time, what: what.into(), detail };
        let _ = self.disk.try_send(WriterRequest::Entry(entry.clone()));
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() == KEPT {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    /// Waits until all entries are written, or until the timeout.
    pub fn flush(&self, timeout: Duration) {
        let (done, written) = sync_channel(1);
        if self.disk.try_send(WriterRequest::Done(done)).is_ok() {
            let _ = written.recv_timeout(timeout);
        }
    }

    /// The newest entries, in chronological order.
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.iter().skip(entries.len().saturating_sub(count)).cloned().collect()
    }
}

fn old(path: &Path) -> PathBuf {
    path.with_extension("old")
}

/// Reads a file; a line truncated by a crash is skipped.
fn load(path: &Path) -> Vec<Entry> {
    match files::read_limited(path, FILE_BYTES) {
        Ok(bytes) => {
            let bytes = bytes.unwrap_or_default();
            bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
        }
        Err(error) => {
            tracing::warn!(error = %ec_wire::error::Chain(&error), "the history of earlier runs cannot be read");
            Vec::new()
        }
    }
}

struct Writer {
    path: PathBuf,
    lines: usize,
    /// Whether this process has written to the file.
    started: bool,
}

impl Writer {
    /// Runs until all senders are dropped.
    fn run(mut self, receiver: &Receiver<WriterRequest>) {
        let mut complained = false;
        while let Ok(first) = receiver.recv() {
            let (mut some, mut waiting) = (Vec::new(), Vec::new());
            for request in std::iter::once(first).chain(receiver.try_iter().take(QUEUED)) {
                match request {
                    WriterRequest::Entry(entry) => some.push(entry),
                    WriterRequest::Done(done) => waiting.push(done),
                }
            }
            if !some.is_empty()
                && let Err(error) = self.write(&some)
                && !std::mem::replace(&mut complained, true)
            {
                tracing::warn!(%error, path = %self.path.display(), "the history cannot be written to disk");
            }
            for done in waiting {
                let _ = done.try_send(());
            }
        }
    }

    fn write(&mut self, entries: &[Entry]) -> io::Result<()> {
        if self.lines >= KEPT {
            std::fs::rename(&self.path, old(&self.path))?;
            self.lines = 0;
        }
        // Terminates a line that the previous process may have left incomplete.
        let mut text = if std::mem::replace(&mut self.started, true) { Vec::new() } else { vec![b'\n'] };
        for entry in entries {
            serde_json::to_writer(&mut text, entry)?;
            text.push(b'\n');
        }
        File::options().create(true).append(true).open(&self.path)?.write_all(&text)?;
        self.lines += entries.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Instant;

    /// Records entries, and waits until the last one is on disk.
    fn note(history: &History, dir: &Path, from: usize, to: usize) {
        for number in from..to {
            history.record("test", number.to_string());
            // No faster than the disk: entries beyond the queue's limit are not written, by design.
            if number % (QUEUED / 2) == 0 || number + 1 == to {
                let started = Instant::now();
                while load(&dir.join("history")).last().map(|entry| entry.detail.clone()) != Some(number.to_string()) {
                    assert!(started.elapsed() < Duration::from_secs(60), "entry {number} is not on disk");
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
        }
    }

    fn details(history: &History, count: usize) -> Vec<String> {
        history.newest(count).into_iter().map(|entry| entry.detail).collect()
    }

    #[test]
    fn entries_survive_restarts_and_stay_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let history = History::open(dir.path()).unwrap();
        note(&history, dir.path(), 0, 3);
        history.record("test", "last");
        history.flush(Duration::from_secs(30));
        assert_eq!(load(&dir.path().join("history")).last().unwrap().detail, "last");
        drop(history);
        // A crash while a line is written.
        File::options().append(true).open(dir.path().join("history")).unwrap().write_all(b"{\"time\":\"2").unwrap();
        let history = History::open(dir.path()).unwrap();
        assert_eq!(details(&history, 9), ["0", "1", "2", "last"]);
        note(&history, dir.path(), 3, 3 * KEPT);
        let history = History::open(dir.path()).unwrap();
        assert_eq!(details(&history, 2), [(3 * KEPT - 2).to_string(), (3 * KEPT - 1).to_string()]);
        assert_eq!(history.newest(usize::MAX).len(), KEPT);
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        let bytes: u64 =
            ["history", "history.old"].iter().map(|name| dir.path().join(name).metadata().unwrap().len()).sum();
        assert!(files == 2 && bytes < 2 * (KEPT as u64 + QUEUED as u64) * 120, "{files} files, {bytes} bytes");
    }
}
