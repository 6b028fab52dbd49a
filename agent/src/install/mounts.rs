//! The mount points of this process, and its sockets.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use ec_daemon::os::mounts::{self, Mount};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

pub(super) use ec_daemon::os::mounts::TABLE;

/// The beginnings of the types of file systems that depend on a server or a program, which may not answer.
const SERVED: [&str; 7] = ["9p", "autofs", "ceph", "cifs", "fuse", "nfs", "smb"];

/// All mount points, outermost first.
pub(super) fn all() -> io::Result<BTreeSet<String>> {
    Ok(mounts::read()?.into_iter().map(|mount| mount.path).collect())
}

/// The mount points of writable local file systems, outermost first.
pub(super) fn writable() -> io::Result<BTreeSet<String>> {
    Ok(writable_in(mounts::read()?))
}

/// The mount points at a directory or below it, outermost first.
pub(super) fn at_or_below(directory: &str) -> io::Result<Vec<String>> {
    let mut found = paths_within(mounts::read()?, directory);
    found.sort();
    found.dedup();
    Ok(found)
}

/// Makes everything read-only that this process can reach, except for a mount.
pub(super) fn make_read_only(except: Option<&Path>) -> io::Result<()> {
    let (none, except) = (None::<&str>, except.map(Path::canonicalize).transpose()?);
    for (path, kept) in flags(mounts::read()?) {
        if except.as_deref() == Some(Path::new(&path)) {
            continue;
        }
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | kept;
        match mount(none, path.as_str(), none, flags, none) {
            // Another mount hides it, its directory was removed, or its server does not answer.
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT | Errno::ENOTDIR | Errno::ENOTCONN | Errno::ESTALE) => {}
            Err(error) => return Err(io::Error::new(io::Error::from(error).kind(), format!("{path}: {error}"))),
        }
    }
    Ok(())
}

/// The mount points with the flags that a remount would otherwise remove.
fn flags(table: Vec<Mount>) -> Vec<(String, MsFlags)> {
    let of_name = |name: &String| match name.as_str() {
        "nosuid" => MsFlags::MS_NOSUID,
        "nodev" => MsFlags::MS_NODEV,
        "noexec" => MsFlags::MS_NOEXEC,
        _ => MsFlags::empty(),
    };
    table.into_iter().map(|mount| (mount.path, mount.options.iter().map(of_name).collect())).collect()
}

/// The paths below a directory at which programs listen.
pub(super) fn sockets_below(directory: &str) -> io::Result<Vec<String>> {
    let paths = agent_machine::sockets::unix_paths()?.into_iter();
    Ok(paths.filter(|path| path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))).collect())
}

fn writable_in(table: Vec<Mount>) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for mount in table {
        let is_local = !SERVED.iter().any(|beginning| mount.file_system.starts_with(beginning));
        // A later mount hides the earlier ones at its path.
        if is_local && mount.options.iter().any(|option| option == "rw") {
            paths.insert(mount.path);
        } else {
            paths.remove(&mount.path);
        }
    }
    paths
}

fn paths_within(table: Vec<Mount>, directory: &str) -> Vec<String> {
    let is_within =
        |mount: &String| mount.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    table.into_iter().map(|mount| mount.path).filter(is_within).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_below_a_directory_are_found() {
        let table = "22 1 0:21 / /proc rw - proc proc rw\n30 1 8:1 / /etc/a\\040b rw - ext4 /dev/sda1 rw\n\
                     31 1 8:1 /x /etc/hosts rw shared:1 - ext4 /dev/sda1 rw\n32 1 8:1 / /etcetera rw - ext4 x rw\n";
        assert_eq!(paths_within(mounts::parse(table), "/etc"), ["/etc/a b", "/etc/hosts"]);
        assert_eq!(paths_within(mounts::parse(table), "/etc/hosts"), ["/etc/hosts"]);
    }

    #[test]
    fn only_local_writable_mounts_count_as_writable() {
        let table = "30 1 8:1 / /var/log rw shared:1 - ext4 /dev/sda1 rw\n31 1 0:9 / /home rw - nfs4 h:/ rw\n\
                     32 1 8:2 / /srv rw - xfs /dev/sda2 rw\n33 32 8:2 / /srv ro - xfs /dev/sda2 rw\n";
        assert_eq!(Vec::from_iter(writable_in(mounts::parse(table))), ["/var/log"]);
    }

    #[test]
    fn remounts_keep_the_flags_of_a_mount() {
        let table = "22 1 0:21 / /proc rw,nosuid,nodev,noexec,relatime - proc proc rw\n\
                     30 1 8:1 / /a\\040b ro,noatime - ext4 /dev/sda1 rw\n";
        let proc = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        assert_eq!(flags(mounts::parse(table)), [("/proc".to_owned(), proc), ("/a b".to_owned(), MsFlags::empty())]);
    }
}
