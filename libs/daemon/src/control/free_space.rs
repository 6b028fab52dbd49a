//! The file systems of a machine that are nearly full, whichever program fills them.
//!
//! Non-goal: network file systems. A request to one may hang, and every machine that mounts it would report it.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ec_wire::symptoms::Symptom;
use nix::sys::statvfs::{FsFlags, Statvfs, statvfs};

use crate::os::mounts::{self, Mount};

const CODE: &str = "disk-low";
/// Names the directory of a test, to which the scan is limited.
const TOP_VARIABLE: &str = "ECCLUSTER_MOUNTS_BELOW";
const LOCAL_TYPES: [&str; 11] =
    ["bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "jfs", "tmpfs", "vfat", "xfs", "zfs"];
/// The kernel and the service manager size the file systems below these directories for their content.
const SYSTEM_DIRS: [&str; 4] = ["/dev", "/proc", "/run/credentials", "/sys"];

/// A file system is nearly full with less than this share and less than this many bytes free …
const BEGINS: Threshold = Threshold { free_percent: 10, free_bytes: 20 << 30 };
/// … and stays so up to these, so that one at the limit does not send an alert every few seconds.
const ENDS: Threshold = Threshold { free_percent: 12, free_bytes: 24 << 30 };

struct Threshold {
    free_percent: u64,
    free_bytes: u64,
}

/// The space or the inodes of a file system. As for `df`, what is reserved for root is neither used nor free.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    used: u64,
    free: u64,
}

/// Returns a symptom for each nearly full file system, except for those of the `full` directories, which have a symptom
/// already. `former` are the symptoms of the last call. Blocks.
pub(super) fn symptoms(full: &[String], former: &[Symptom]) -> Vec<Symptom> {
    let Some(top) = top_dir(std::env::var_os(TOP_VARIABLE).map(PathBuf::from), cfg!(debug_assertions)) else {
        return Vec::new();
    };
    let mut mounts = mounts::read().unwrap_or_default();
    mounts.retain(|mount| is_watched(mount) && Path::new(&mount.path).starts_with(&top));
    // Of several mounts of a file system, the shortest path names it.
    mounts.sort_by_key(|mount| mount.path.len());
    let mut seen: BTreeSet<u64> = full.iter().filter_map(|dir| device_of(dir)).collect();
    let mut symptoms = Vec::new();
    for Mount { path, .. } in mounts {
        let Ok(disk) = statvfs(path.as_str()) else { continue };
        if disk.flags().contains(FsFlags::ST_RDONLY) || !device_of(&path).is_some_and(|device| seen.insert(device)) {
            continue;
        }
        let was_low = former.iter().any(|symptom| symptom.code == CODE && symptom.subject == path);
        let threshold = if was_low { &ENDS } else { &BEGINS };
        if let Some(shortage) = shortage(Usage::of_bytes(&disk), Usage::of_inodes(&disk), threshold) {
            symptoms.push(Symptom::new(CODE, &path, format!("the file system of {path} {shortage}")));
        }
    }
    symptoms
}

/// The directory whose mounts are scanned. The build of the tests scans only one that a test names, because the other
/// mounts belong to the machine and to other tests.
fn top_dir(named: Option<PathBuf>, is_test_build: bool) -> Option<PathBuf> {
    named.or_else(|| (!is_test_build).then(|| PathBuf::from("/")))
}

/// The root counts with any type, because that of a container is an overlay.
fn is_watched(mount: &Mount) -> bool {
    let is_of_system = SYSTEM_DIRS.iter().any(|dir| Path::new(&mount.path).starts_with(dir));
    mount.path == "/" || (LOCAL_TYPES.contains(&mount.file_system.as_str()) && !is_of_system)
}

/// `None` for a single file that is mounted.
fn device_of(dir: &str) -> Option<u64> {
    let metadata = std::fs::metadata(dir).ok()?;
    metadata.is_dir().then(|| metadata.dev())
}

/// The text has whole percents, because each change of it is written to the replicated log.
fn shortage(bytes: Usage, inodes: Usage, threshold: &Threshold) -> Option<String> {
    if bytes.is_below(threshold.free_percent) && bytes.free < threshold.free_bytes {
        return Some(format!("is {}% full", bytes.used_percent()));
    }
    inodes.is_below(threshold.free_percent).then(|| format!("uses {}% of its inodes", inodes.used_percent()))
}

impl Usage {
    fn of_bytes(disk: &Statvfs) -> Self {
        let used = disk.blocks().saturating_sub(disk.blocks_free()).saturating_mul(disk.fragment_size());
        Self { used, free: disk.blocks_available().saturating_mul(disk.fragment_size()) }
    }

    fn of_inodes(disk: &Statvfs) -> Self {
        Self { used: disk.files().saturating_sub(disk.files_free()), free: disk.files_available() }
    }

    fn total(self) -> u128 {
        u128::from(self.used) + u128::from(self.free)
    }

    /// False for a file system without a limit, which reports zeros.
    fn is_below(self, free_percent: u64) -> bool {
        u128::from(self.free) * 100 < self.total() * u128::from(free_percent)
    }

    fn used_percent(self) -> u128 {
        (u128::from(self.used) * 100).div_ceil(self.total().max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_gibibytes(used: u64, free: u64, threshold: &Threshold) -> Option<String> {
        shortage(Usage { used: used << 30, free: free << 30 }, Usage::default(), threshold)
    }

    #[test]
    fn shortage_begins_later_than_it_ends() {
        assert_eq!(of_gibibytes(91, 9, &BEGINS).as_deref(), Some("is 91% full"));
        assert_eq!(of_gibibytes(89, 11, &BEGINS), None);
        assert_eq!(of_gibibytes(89, 11, &ENDS).as_deref(), Some("is 89% full"));
        assert_eq!(of_gibibytes(88, 12, &ENDS), None);
    }

    #[test]
    fn large_or_unlimited_disk_is_not_low() {
        assert_eq!(of_gibibytes(9500, 500, &BEGINS), None);
        assert_eq!(of_gibibytes(0, 0, &BEGINS), None);
    }

    #[test]
    fn few_free_inodes_are_a_shortage() {
        let found = shortage(Usage { used: 1, free: 99 }, Usage { used: 950, free: 50 }, &BEGINS);
        assert_eq!(found.as_deref(), Some("uses 95% of its inodes"));
    }

    #[test]
    fn only_a_release_scans_the_whole_machine() {
        assert_eq!(top_dir(None, false), Some("/".into()));
        assert_eq!(top_dir(None, true), None);
        assert_eq!(top_dir(Some("/tmp/test".into()), false), Some("/tmp/test".into()));
    }

    #[test]
    fn only_local_file_systems_are_watched() {
        let table = [("/", "overlay"), ("/var", "xfs"), ("/srv", "nfs4"), ("/dev/shm", "tmpfs"), ("/system", "ext4")];
        let mounts =
            table.map(|(path, kind)| Mount { path: path.into(), options: BTreeSet::new(), file_system: kind.into() });
        assert_eq!(mounts.each_ref().map(is_watched), [true, true, false, false, true]);
    }
}
