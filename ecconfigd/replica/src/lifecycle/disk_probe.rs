//! Probes the disk while the log does not write, so that an idle server notices a disk that hangs or has become slow.
//!
//! A write at every probe would add up to most of a gigabyte a day. So a fast disk is probed without one: the probe
//! reads a block from the device, and has the device flush its cache. The probe writes in two cases:
//!
//! * The disk is slow, or was not measured yet. Timeouts follow the duration of real syncs.
//! * The file system has answered the read from its own cache, so that the read proves nothing.
//!
//! A device that hangs only on writes is noticed at the next log entry, and the cluster clock makes one every minute.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::resource::{UsageWho, getrusage};
use tokio::sync::oneshot;

use crate::core::Core;
use crate::timing::Timing;

/// An idle disk is probed so often. With the default `disk_timeout`, a hang shows within five seconds.
const PROBE_INTERVAL: Duration = Duration::from_millis(1500);
/// Probes take no more than one part in so many of a slow disk's time.
const PROBE_SHARE: u32 = 10;
/// The timeouts for good hardware allow for shorter syncs, so their exact duration does not matter.
const SLOW_SYNC: Duration = Duration::from_millis(50);
/// The size of the probe's file. A file system may store a smaller one in its metadata.
const BLOCK_BYTES: usize = 4096;

/// Runs until the core stops.
pub(crate) async fn run(core: Core) {
    let timing = &core.inner.proposer.election.timing;
    let probing = async {
        let mut file = None;
        loop {
            let (syncs, now) = (timing.syncs(), timing.now());
            let interval = PROBE_INTERVAL.max(PROBE_SHARE * syncs.last().min(syncs.typical().unwrap_or_default()));
            match (syncs.idle_since().unwrap_or(now) + interval).checked_sub(now) {
                Some(left) => tokio::time::sleep(left.min(PROBE_INTERVAL)).await,
                None => file = probe_on_own_thread(timing.clone(), core.data_dir().to_owned(), file).await,
            }
        }
    };
    core.inner.stopping.run_until_cancelled(probing).await;
}

/// The end of the process does not wait for that thread.
async fn probe_on_own_thread(timing: Arc<Timing>, dir: PathBuf, file: Option<File>) -> Option<File> {
    let (done, ended) = oneshot::channel();
    let work = move || drop(done.send(probe(&timing, &dir, file)));
    if std::thread::Builder::new().name("disk-probe".into()).spawn(work).is_err() {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    ended.await.ok().flatten()
}

/// Probes the disk once. Takes the file of the last probe, and returns the file for the next one. Blocks.
fn probe(timing: &Timing, dir: &Path, file: Option<File>) -> Option<File> {
    let is_fast = timing.syncs().expected() < SLOW_SYNC;
    let begun = timing.begin_sync();
    let has_read = is_fast && file.as_ref().is_some_and(|file| read_from_device(file).unwrap_or(false));
    if !has_read {
        drop(file);
        // A disk that fails or is full has answered.
        let written = write_new_file(dir).ok();
        timing.end_sync(begun);
        return written;
    }
    // A real sync would have taken at least as long. So a long probe is a measurement, and a short one is not.
    if timing.now() >= begun + SLOW_SYNC {
        timing.end_sync(begun);
    } else {
        timing.end_unmeasured(begun);
    }
    file
}

/// The file has no name, so a crash leaves nothing behind.
fn write_new_file(dir: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(dir)?;
    file.write_all_at(&[b'p'; BLOCK_BYTES], 0)?;
    file.sync_data()?;
    Ok(file)
}

/// Reads and syncs the file without changing it. Returns false if the read has reached no device.
fn read_from_device(file: &File) -> io::Result<bool> {
    // An empty write changes nothing, but waits while the file system is frozen.
    file.write_at(&[], 0)?;
    posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    let before = getrusage(UsageWho::RUSAGE_THREAD)?.block_reads();
    file.read_exact_at(&mut [0; BLOCK_BYTES], 0)?;
    if getrusage(UsageWho::RUSAGE_THREAD)?.block_reads() == before {
        return Ok(false);
    }
    file.sync_data()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::environment::SystemEnvironment;

    /// Whether a probe replaces a file that has other bytes than a new one.
    fn writes(timing: &Timing, dir: &Path) -> bool {
        let file = write_new_file(dir).unwrap();
        file.write_all_at(b"x", 0).unwrap();
        file.sync_data().unwrap();
        let mut first = [0];
        probe(timing, dir, Some(file)).unwrap().read_exact_at(&mut first, 0).unwrap();
        assert!(timing.syncs().idle_since().is_some(), "the probe has ended");
        first == *b"p"
    }

    #[test]
    fn fast_disk_is_written_only_without_device() {
        for dir in [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")].into_iter().flatten() {
            let has_device = read_from_device(&write_new_file(dir.path()).unwrap()).unwrap();
            let timing = Timing::new(SystemEnvironment::shared());
            assert_eq!(writes(&timing, dir.path()), !has_device, "{dir:?}");
        }
    }

    #[test]
    fn slow_disk_is_measured_by_writing() {
        let dir = tempfile::tempdir().unwrap();
        let timing = Timing::new(SystemEnvironment::shared());
        let begun = timing.begin_sync();
        std::thread::sleep(SLOW_SYNC);
        timing.end_sync(begun);
        assert!(writes(&timing, dir.path()));
    }
}
