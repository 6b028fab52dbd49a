//! Finds mount points of `/etc/fstab` that have no file system now.
//!
//! The directory of such a mount point exists and is empty. Data that is written there takes the place of the
//! real data, and is hidden by the next mount.

use std::fs;
use std::path::{Path, PathBuf};

use super::files::FileError;
use super::mounts::{self, Mount};

/// The mount point that contains `dir` and is not mounted. Blocks on the disk.
pub fn unmounted(dir: &Path) -> Option<PathBuf> {
    let fstab = fs::read_to_string("/etc/fstab").ok()?;
    missing_mount(&fstab, &mounts::read().ok()?, &resolved(dir))
}

/// Refuses to begin a directory of data below a mount point that is not mounted. A directory that has data stays in
/// use, because `/etc/fstab` may be outdated.
pub fn refuse_unmounted(dir: &Path) -> Result<(), FileError> {
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }
    let Some(mount) = unmounted(dir) else { return Ok(()) };
    let source = std::io::Error::other(format!("{} is in /etc/fstab, but is not mounted", mount.display()));
    Err(FileError::Io { action: "use", path: dir.into(), source })
}

/// The path without links, as the kernel lists mounts. The end of the path need not exist.
fn resolved(dir: &Path) -> PathBuf {
    dir.ancestors()
        .find_map(|existing| Some(fs::canonicalize(existing).ok()?.join(dir.strip_prefix(existing).ok()?)))
        .unwrap_or_else(|| dir.to_path_buf())
}

fn missing_mount(fstab: &str, mounted: &[Mount], dir: &Path) -> Option<PathBuf> {
    let expected = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let expected = expected.filter_map(|line| line.split_whitespace().nth(1)).map(mounts::unescape).map(PathBuf::from);
    // The root exists anyway, and the kernel does not list that of a chroot.
    let mount = expected
        .filter(|mount| mount.is_absolute() && mount.parent().is_some() && dir.starts_with(mount))
        .max_by_key(|mount| mount.as_os_str().len())?;
    let is_mounted = mounted.iter().any(|known| Path::new(&known.path) == mount);
    (!is_mounted).then_some(mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expected_mounts_are_missing() {
        let fstab = "# /san2 comes later\nUUID=1 / ext4 defaults 0 1\nnas:/counts /san nfs noauto 0 0\n\
                     /dev/sdb1 /san/my\\040disk ext4 defaults 0 2\nUUID=2 none swap sw 0 0\n\n";
        let root = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n";
        let san = "40 22 0:50 / /san rw shared:9 - nfs nas:/counts rw\n";
        let missing = |table: &str, dir: &str| missing_mount(fstab, &mounts::parse(table), Path::new(dir));
        assert_eq!(missing(root, "/san/counts/n1"), Some("/san".into()));
        assert_eq!(missing(root, "/sandbox/n1"), None);
        assert_eq!(missing("", "/var/counts"), None, "in a chroot");
        assert_eq!(missing(root, "/san2/n1"), None);
        assert_eq!(missing(&[root, san].concat(), "/san/counts/n1"), None);
        assert_eq!(missing(&[root, san].concat(), "/san/my disk/n1"), Some("/san/my disk".into()));
    }
}
