//! A file system in memory that loses what was not synced.
//!
//! It stops at a chosen call (for a write, at a chosen byte of it), and every later call fails.
//! [`SimulatedFs::after_kill`] is the state that the next process finds. [`SimulatedFs::after_power_loss`] is
//! a state that a machine may find after a power loss: what was synced, for contents and for names, and any
//! part of the rest. Writes may be there without earlier ones, sectors of a write without the others, names
//! without content, and old names may reappear.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ec_lock::{LockError, Owner};

use super::{Fs, FsFile, LockGuard};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A seeded random number generator (splitmix64).
#[derive(Debug, Clone)]
pub struct SeededRng(pub u64);

impl SeededRng {
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound.max(1)
    }
}

#[derive(Debug, Clone)]
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

impl Change {
    fn apply(&self, data: &mut Vec<u8>) {
        match self {
            Change::Write { offset, bytes } => {
                let end = offset + bytes.len();
                data.resize(data.len().max(end), 0);
                data[*offset..end].copy_from_slice(bytes);
            }
            Change::SetLen(length) => data.resize(*length, 0),
        }
    }

    /// Applies what a power loss leaves of the change: all, nothing, or some sectors.
    fn apply_partially(&self, data: &mut Vec<u8>, random: &mut SeededRng) {
        match (self, random.below(4)) {
            (_, 0) => {}
            (Change::Write { offset, bytes }, 1) => {
                let mut at = 0;
                while at < bytes.len() {
                    // Up to the next sector boundary of the file.
                    let piece = (SECTOR_BYTES - (offset + at) % SECTOR_BYTES).min(bytes.len() - at);
                    if random.below(2) == 0 {
                        Change::Write { offset: offset + at, bytes: bytes[at..at + piece].to_vec() }.apply(data);
                    }
                    at += piece;
                }
            }
            (Change::Write { offset, bytes }, 2) => {
                let kept = random.below(bytes.len() as u64 + 1) as usize;
                Change::Write { offset: *offset, bytes: bytes[..kept].to_vec() }.apply(data);
            }
            _ => self.apply(data),
        }
    }
}

#[derive(Debug, Clone)]
enum DirChange {
    Link(PathBuf, usize),
    Unlink(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl DirChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>, rename: Option<usize>) {
        match self {
            DirChange::Link(path, inode) => drop(names.insert(path.clone(), *inode)),
            DirChange::Unlink(path) => drop(names.remove(path)),
            DirChange::Rename(from, to) => {
                // A rename may become durable although the creation of its source did not.
                if let Some(inode) = names.remove(from).or(rename) {
                    names.insert(to.clone(), inode);
                }
            }
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Inode {
    data: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
}

#[derive(Debug, Clone, Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    pending_dir_changes: Vec<(DirChange, Option<usize>)>,
    /// Mutating calls so far.
    calls: Vec<Call>,
    boot: u64,
    clock_us: u64,
    /// Number of random values drawn.
    random_draws: u64,
    stop_at: Option<(usize, usize)>,
    stopped: bool,
    capacity: Option<usize>,
    sync_error: Option<io::ErrorKind>,
}

/// A mutating call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub name: &'static str,
    /// The length of a write; 0 for other calls.
    pub bytes: usize,
}

/// A simulated file system. Clones share its state.
#[derive(Debug, Clone, Default)]
pub struct SimulatedFs {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct SimulatedFile {
    state: Arc<Mutex<State>>,
    inode: usize,
}

#[derive(Debug)]
struct NoLock;
impl LockGuard for NoLock {}

fn stopped() -> io::Error {
    io::Error::other("the simulated process was killed")
}

impl State {
    /// Records a mutating call; an error if the process was already stopped. `Ok(Some(n))`: the process stops
    /// in this call, after `n` bytes.
    fn call(&mut self, name: &'static str, bytes: usize) -> io::Result<Option<usize>> {
        if self.stopped {
            return Err(stopped());
        }
        self.clock_us += 1;
        let number = self.calls.len();
        self.calls.push(Call { name, bytes });
        match self.stop_at {
            Some((at, kept)) if at == number => {
                self.stopped = true;
                Ok(Some(kept))
            }
            _ => Ok(None),
        }
    }

    fn used_bytes(&self) -> usize {
        self.names.values().map(|inode| self.inodes[*inode].data.len()).sum()
    }

    fn change(&mut self, inode: usize, change: Change) {
        change.apply(&mut self.inodes[inode].data);
        self.inodes[inode].pending.push(change);
    }

    fn apply_dir_change(&mut self, change: DirChange) {
        let source = match &change {
            DirChange::Rename(from, _) => self.names.get(from).copied(),
            _ => None,
        };
        change.apply(&mut self.names, source);
        self.pending_dir_changes.push((change, source));
    }
}

impl SimulatedFs {
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the process in this call (counted from 0): after `bytes` bytes of a write, otherwise after the
    /// call took effect.
    pub fn stop_in(&self, call: usize, bytes: usize) {
        self.state().stop_at = Some((call, bytes));
    }

    /// The mutating calls so far.
    pub fn calls(&self) -> Vec<Call> {
        self.state().calls.clone()
    }

    /// Limits the total size of all files.
    pub fn set_capacity(&self, bytes: Option<usize>) {
        self.state().capacity = bytes;
    }

    /// The total size of all files.
    pub fn used_bytes(&self) -> usize {
        self.state().used_bytes()
    }

    /// Makes every sync of a file fail; written data stays unsynced.
    pub fn fail_syncs(&self, kind: Option<io::ErrorKind>) {
        self.state().sync_error = kind;
    }

    pub fn advance_clock(&self, us: u64) {
        self.state().clock_us += us;
    }

    /// Changes the durable content of a file, as bit rot does.
    pub fn corrupt(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let inode = *state.names.get(path).expect("the file exists");
        let file = &mut state.inodes[inode];
        change(&mut file.data);
        file.durable = file.data.clone();
        file.pending.clear();
    }

    /// The state after the process was killed: everything written is there, and nothing is more durable than
    /// before.
    pub fn after_kill(&self) -> Self {
        let mut state = self.state().clone();
        state.reset();
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// A state after a power loss, chosen by `random`.
    pub fn after_power_loss(&self, random: &mut SeededRng) -> Self {
        let mut state = self.state().clone();
        for file in &mut state.inodes {
            let mut data = std::mem::take(&mut file.durable);
            for change in std::mem::take(&mut file.pending) {
                change.apply_partially(&mut data, random);
            }
            file.durable.clone_from(&data);
            file.data = data;
        }
        let mut names = std::mem::take(&mut state.durable_names);
        let ordered = random.below(2) == 0;
        for (change, source) in std::mem::take(&mut state.pending_dir_changes) {
            if random.below(3) > 0 {
                change.apply(&mut names, source);
            } else if ordered {
                // This file system keeps directory operations in order: nothing after the first lost one
                // survives.
                break;
            }
        }
        state.names.clone_from(&names);
        state.durable_names = names;
        state.boot += 1;
        state.reset();
        Self { state: Arc::new(Mutex::new(state)) }
    }
}

impl State {
    fn reset(&mut self) {
        self.calls.clear();
        self.stop_at = None;
        self.stopped = false;
        self.capacity = None;
        self.sync_error = None;
    }
}

impl Fs for SimulatedFs {
    fn create_dirs(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        let below = state.names.keys().filter_map(|path| path.strip_prefix(dir).ok()?.to_str());
        Ok(below.map(str::to_owned).collect())
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn FsFile>> {
        let mut state = self.state();
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.call("create", 0)?;
        let inode = state.inodes.len();
        state.inodes.push(Inode::default());
        state.apply_dir_change(DirChange::Link(path.into(), inode));
        Ok(Arc::new(SimulatedFile { state: Arc::clone(&self.state), inode }))
    }

    fn open(&self, path: &Path, _write: bool) -> io::Result<Arc<dyn FsFile>> {
        let state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        let inode = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(SimulatedFile { state: Arc::clone(&self.state), inode }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.call("rename", 0)?;
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.apply_dir_change(DirChange::Rename(from.into(), to.into()));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.call("remove", 0)?;
        state.apply_dir_change(DirChange::Unlink(path.into()));
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.call("sync_dir", 0)?;
        state.durable_names = state.names.clone();
        state.pending_dir_changes.clear();
        Ok(())
    }

    fn lock_dir(&self, _dir: &Path, _owner: &Owner) -> Result<Box<dyn LockGuard>, LockError> {
        Ok(Box::new(NoLock))
    }

    fn lock_file(&self, _path: &Path) -> io::Result<Box<dyn LockGuard>> {
        Ok(Box::new(NoLock))
    }

    fn boot_id(&self) -> String {
        self.state().boot.to_string()
    }

    fn now_us(&self) -> u64 {
        self.state().clock_us
    }

    fn random(&self) -> [u8; 16] {
        let mut state = self.state();
        state.random_draws += 1;
        let mut random = SeededRng(state.random_draws);
        std::array::from_fn(|_| random.next_u64() as u8)
    }
}

impl SimulatedFile {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FsFile for SimulatedFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut state = self.state();
        let offset = offset as usize;
        let kept = state.call("write", bytes.len())?;
        let grows = (offset + bytes.len()).saturating_sub(state.inodes[self.inode].data.len());
        let free = state.capacity.map_or(usize::MAX, |capacity| capacity.saturating_sub(state.used_bytes()));
        let fitting = if grows > free { bytes.len().saturating_sub(grows - free) } else { bytes.len() };
        let written = kept.unwrap_or(fitting).min(fitting);
        if written > 0 {
            state.change(self.inode, Change::Write { offset, bytes: bytes[..written].to_vec() });
        }
        match (kept, written) {
            (Some(_), _) => Err(stopped()),
            (None, 0) if !bytes.is_empty() => Err(io::ErrorKind::StorageFull.into()),
            (None, written) => Ok(written),
        }
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        let data = state.inodes[self.inode].data.get(offset as usize..).unwrap_or_default();
        let read = data.len().min(bytes.len());
        bytes[..read].copy_from_slice(&data[..read]);
        Ok(read)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state();
        state.call("sync", 0)?;
        if let Some(kind) = state.sync_error {
            return Err(kind.into());
        }
        let file = &mut state.inodes[self.inode];
        file.durable.clone_from(&file.data);
        file.pending.clear();
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.state();
        state.call("set_len", 0)?;
        state.change(self.inode, Change::SetLen(bytes as usize));
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        let state = self.state();
        if state.stopped {
            return Err(stopped());
        }
        Ok(state.inodes[self.inode].data.len() as u64)
    }
}
