//! Writes the voter's state on a thread of its own, so that no heartbeat waits for the disk, and measures the disk.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use duravip_core::{Event, HardState};
use ec_wire::error::Chain;
use ec_wire::sync::locked;

use super::inbox::Inbox;
use super::status::history::History;
use super::store::Store;

/// Pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The state changes rarely, so the disk is measured in between.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a daemon that ends waits for its last write.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// The file, and then its directory.
const SYNCS_PER_WRITE: u32 = 2;

#[derive(Debug)]
pub struct Writer {
    // Grows only while a write hangs, by one state for each election or command.
    states: Sender<Arc<HardState>>,
    ended: Receiver<()>,
    disk: Arc<Mutex<Disk>>,
}

#[derive(Debug, Default)]
struct Disk {
    fails: bool,
    /// The last three sync times. The shortest counts, since a busy moment is no slow disk.
    syncs: [Option<Duration>; 3],
    busy_since: Option<Instant>,
}

struct Worker {
    store: Store,
    inbox: Inbox,
    history: History,
    disk: Arc<Mutex<Disk>>,
}

impl Writer {
    /// Writes the first state of this incarnation, which blocks, and starts the thread.
    pub fn start(store: Store, first: Arc<HardState>, inbox: Inbox, history: History) -> io::Result<Self> {
        let ((states, queue), (end, ended)) = (channel(), channel());
        let worker = Worker { store, inbox, history, disk: Arc::default() };
        let disk = worker.disk.clone();
        let unsaved = Some(first).filter(|state| !worker.save(state));
        std::thread::Builder::new().name("vip-writer".into()).spawn(move || {
            worker.run(&queue, unsaved);
            let _ = end.send(());
        })?;
        Ok(Self { states, ended, disk })
    }

    /// Queues a state. The event loop gets `Persisted` for it, or for a newer one.
    pub fn write(&self, state: Arc<HardState>) {
        let _ = self.states.send(state);
    }

    /// Whether the last write has failed. The member is silent until one succeeds.
    pub fn fails(&self) -> bool {
        locked(&self.disk).fails
    }

    /// How long a sync takes, or how long one has hung.
    pub fn sync_time(&self) -> Option<Duration> {
        let disk = locked(&self.disk);
        let hanging = disk.busy_since.map(|since| since.elapsed()).filter(|busy| *busy > END_TIMEOUT);
        disk.syncs.into_iter().min().flatten().max(hanging)
    }

    /// Waits for the queued states, unless the disk hangs.
    pub fn end(self) {
        drop(self.states);
        let _ = self.ended.recv_timeout(END_TIMEOUT);
    }
}

impl Worker {
    fn run(&self, queue: &Receiver<Arc<HardState>>, mut unsaved: Option<Arc<HardState>>) {
        loop {
            match queue.recv_timeout(if unsaved.is_some() { RETRY_DELAY } else { PROBE_INTERVAL }) {
                Ok(state) => unsaved = queue.try_iter().last().or(Some(state)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if unsaved.is_none() {
                let _ = self.measure(1, || self.store.probe());
            }
            unsaved = unsaved.filter(|state| !self.save(state));
        }
    }

    /// Returns whether the state is on disk.
    fn save(&self, state: &Arc<HardState>) -> bool {
        let saved = self.measure(SYNCS_PER_WRITE, || self.store.save(state));
        let had_failed = std::mem::replace(&mut locked(&self.disk).fails, saved.is_err());
        match &saved {
            Ok(()) if had_failed => self.history.record("disk", "the state is on disk again"),
            Err(error) if !had_failed => {
                tracing::error!(error = %Chain(error), "the state cannot be made durable; silent until it is");
                self.history.record("disk", format!("silent, since the state cannot be written: {}", Chain(error)));
            }
            _ => {}
        }
        if saved.is_ok() {
            self.inbox.event(Event::Persisted(state.clone()));
        }
        saved.is_ok()
    }

    fn measure<E>(&self, syncs: u32, write: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let begun = Instant::now();
        locked(&self.disk).busy_since = Some(begun);
        let written = write();
        let mut disk = locked(&self.disk);
        disk.busy_since = None;
        if written.is_ok() {
            disk.syncs = [disk.syncs[1], disk.syncs[2], Some(begun.elapsed() / syncs)];
        }
        written
    }
}
