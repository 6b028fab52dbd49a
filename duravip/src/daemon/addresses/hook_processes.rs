//! The hooks that run, in the memory file that the daemon shares with its guard. The guard kills them when the daemon
//! has died, or hangs beyond their timeout: the next owner relies on their end.
//!
//! ```text
//! behind the lease, for each slot: u64 nanoseconds of the deadline · i32 process group · the same i32 inverted
//! ```

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use duravip_core::Time;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Also the size of the lease, which has the place of slot 0.
const SLOT_BYTES: usize = 16;

/// The daemon's side.
#[derive(Debug, Clone)]
pub struct HookProcesses {
    memory: Arc<File>,
    used: Arc<Mutex<BTreeSet<usize>>>,
}

/// Lists a process group until it is dropped.
#[derive(Debug)]
pub struct Slot<'a> {
    processes: &'a HookProcesses,
    number: usize,
}

impl HookProcesses {
    pub fn new(memory: File) -> Self {
        Self { memory: Arc::new(memory), used: Arc::default() }
    }

    pub fn list(&self, group: Pid, deadline: Time) -> Slot<'_> {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        let mut number = 1;
        while !used.insert(number) {
            number += 1;
        }
        let nanos = u64::try_from(deadline.since_start().as_nanos()).unwrap_or(u64::MAX);
        self.write(
            number,
            &[&nanos.to_le_bytes()[..], &group.as_raw().to_le_bytes(), &(!group.as_raw()).to_le_bytes()].concat(),
        );
        Slot { processes: self, number }
    }

    fn write(&self, number: usize, bytes: &[u8]) {
        if let Err(error) = self.memory.write_all_at(bytes, (number * SLOT_BYTES) as u64) {
            tracing::error!(%error, "the guard cannot be notified of hooks");
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.processes.write(self.number, &[0; SLOT_BYTES]);
        self.processes.used.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.number);
    }
}

/// The guard's side: kills the hooks whose deadline is not after `time`, and returns the next deadline.
pub fn kill_overdue(memory: &File, time: Time) -> Time {
    let mut next = Time::NEVER;
    let mut bytes = [0; SLOT_BYTES];
    let mut offset = SLOT_BYTES as u64;
    while memory.read_exact_at(&mut bytes, offset).is_ok() {
        offset += SLOT_BYTES as u64;
        match read_slot(&bytes) {
            Some((group, deadline)) if deadline <= time => {
                let _ = killpg(group, Signal::SIGKILL);
            }
            Some((_, deadline)) => next = next.min(deadline),
            None => {}
        }
    }
    next
}

fn read_slot(bytes: &[u8]) -> Option<(Pid, Time)> {
    let (nanos, rest) = bytes.split_first_chunk()?;
    let (group, inverted) = rest.split_first_chunk()?;
    let group = i32::from_le_bytes(*group);
    let deadline = Time::from_start(Duration::from_nanos(u64::from_le_bytes(*nanos)));
    (group > 1 && inverted == (!group).to_le_bytes()).then_some((Pid::from_raw(group), deadline))
}
