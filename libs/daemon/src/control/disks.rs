//! Faults of disks, as symptoms.
//!
//! A daemon may not get as far as its control socket on a faulty disk. So it leaves the symptom beside the sockets:
//!
//! ```text
//! DIR/PROGRAM.disk     the symptom of the program's data directory; written again while it lasts
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use ec_wire::symptoms::Symptom;
use ec_wire::sync::blocking;
use nix::sys::statvfs::{FsFlags, statvfs};
use tokio_util::sync::CancellationToken;

use super::run_dir;
use crate::os::{files, fstab, panics};

pub(super) const FULL: &str = "disk-full";
/// With less free space, a disk counts as full.
const MIN_FREE_BYTES: u64 = 256 << 10;
const INTERVAL: Duration = Duration::from_secs(2);
/// An older record is of a daemon that is no longer started.
const MAX_AGE: Duration = Duration::from_secs(30);

/// Why a directory cannot be written. Blocks.
pub(super) fn symptom_of(dir: &Path) -> Option<Symptom> {
    let disk = statvfs(dir).ok()?;
    let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
    let (code, what) = if disk.flags().contains(FsFlags::ST_RDONLY) {
        ("disk-read-only", "is mounted read-only")
    } else if disk.blocks() > 0 && free_bytes < MIN_FREE_BYTES {
        (FULL, "is full")
    } else if disk.files() > 0 && disk.files_available() == 0 {
        (FULL, "has no free inodes")
    } else {
        return None;
    };
    Some(Symptom::new(code, dir.display().to_string(), format!("the file system of {} {what}", dir.display())))
}

/// Records the fault of a daemon's data directory, or that it has none. Blocks.
pub(crate) fn record(program: &str, data: &Path) {
    let unmounted = fstab::refuse_unmounted(data).err().map(|_| {
        let message = format!("the file system of {} is in /etc/fstab, but is not mounted", data.display());
        Symptom::new("disk-not-mounted", data.display().to_string(), message)
    });
    let symptom = unmounted.or_else(|| data.ancestors().find(|dir| dir.exists()).and_then(symptom_of));
    // Errors are ignored: a daemon that is not root may not write there, and its log has the fault anyway.
    match symptom.and_then(|symptom| serde_json::to_vec(&symptom).ok()) {
        Some(json) => drop(files::write_atomic(&path_of(program), &json, 0o644)),
        None => drop(std::fs::remove_file(path_of(program))),
    }
}

/// Repeats [`record`] until the daemon stops.
pub(crate) async fn watch(program: String, data: PathBuf, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        let (program, data) = (program.clone(), data.clone());
        stop.run_until_cancelled(blocking(move || record(&program, &data))).await;
    }
}

/// What a daemon has recorded lately. Blocks.
pub(super) fn recorded(program: &str) -> Option<Symptom> {
    serde_json::from_slice(&panics::read_record(&path_of(program), MAX_AGE)?).ok()
}

fn path_of(program: &str) -> PathBuf {
    run_dir().join(format!("{program}.disk"))
}
