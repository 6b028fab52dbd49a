//! The mount table of this process; see `proc_pid_mountinfo(5)`.

use std::collections::BTreeSet;
use std::io;

use procfs::process::MountInfo;

/// The file in which the kernel lists the mounts of the reader's namespace.
pub const TABLE: &str = "/proc/self/mountinfo";

/// One line of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount point: an absolute path without links.
    pub path: String,
    /// The names of the options of this mount, such as `ro` and `nosuid`. Those of its file system are not included.
    pub options: BTreeSet<String>,
    /// The type of its file system, such as `ext4` or `fuse.sshfs`.
    pub file_system: String,
}

/// The mounts of this process, in the kernel's order. A path occurs twice if one mount hides another.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read_to_string(TABLE)?))
}

/// Parses a text in the format of [`TABLE`]. Incomplete lines are skipped.
pub fn parse(table: &str) -> Vec<Mount> {
    table.lines().filter_map(parse_line).collect()
}

/// Decodes a path of the mount table or of `/etc/fstab`. Both write spaces, tabs, newlines and backslashes as
/// three octal digits.
pub fn unescape(field: &str) -> String {
    let mut text = field.to_owned();
    // The backslash comes last, so that it cannot begin another escape.
    for (escape, character) in [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")] {
        text = text.replace(escape, character);
    }
    text
}

fn parse_line(line: &str) -> Option<Mount> {
    let mount = MountInfo::from_line(line).ok()?;
    let path = unescape(mount.mount_point.to_str()?);
    Some(Mount { path, options: mount.mount_options.into_keys().collect(), file_system: mount.fs_type })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_unescaped_and_options_split() {
        let table = "30 1 8:1 / /a\\040b\\134040 ro,nosuid shared:1 - ext4 /dev/sda1 rw\n31 1 8:1\n";
        let options = ["ro".into(), "nosuid".into()].into();
        assert_eq!(parse(table), [Mount { path: "/a b\\040".into(), options, file_system: "ext4".into() }]);
    }
}
