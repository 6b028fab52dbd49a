//! The labels of SELinux on files.
//!
//! The kernel gives a new file the label of its directory, which is often not the one that the policy has for its
//! path. Services may then not read it. The system's own tools say what the policy wants.
//!
//! Invariant: where SELinux is off, no program is started and no label is read.
//!
//! Non-goal: a policy for eccluster's own programs.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use rustix::fs::{self, XattrFlags};

const ATTRIBUTE: &str = "security.selinux";
/// What `matchpathcon` prints for a path whose label the policy leaves open, as below `/tmp`.
const NO_LABEL: &str = "<<none>>";
/// So many paths of the greatest length fit into the usual 2 MiB of a command line. More take another call.
const PATHS_PER_CALL: usize = 400;

/// A security context, such as `system_u:object_r:etc_t:s0`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label(String);

/// The policy may have a label for each of these at one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    File,
    Directory,
    Link,
}

/// Gives files, and the directories between `root` and them, the labels of their paths. This follows links, so it is
/// only for directories that no other user can change.
pub fn restore_labels(root: &Path, files: &[PathBuf]) -> io::Result<()> {
    if !is_enabled() {
        return Ok(());
    }
    let ancestors = files.iter().flat_map(|file| file.ancestors());
    let paths: BTreeSet<&Path> = ancestors.filter(|path| path.starts_with(root) && *path != root).collect();
    output_of(Command::new("restorecon").arg("--").args(paths)).map(drop)
}

/// True if SELinux is enforcing or permissive. A container has no policy of its own, and counts as off.
pub fn is_enabled() -> bool {
    static IS_ENABLED: LazyLock<bool> =
        LazyLock::new(|| Path::new("/sys/fs/selinux/enforce").exists() && Path::new("/etc/selinux/config").exists());
    *IS_ENABLED
}

/// Returns the label that the policy gives each of these absolute paths. They need not exist.
pub fn labels_of(class: Class, paths: &[&str]) -> io::Result<Vec<Option<Label>>> {
    let class = match class {
        Class::File => "file",
        Class::Directory => "dir",
        Class::Link => "link",
    };
    let mut labels = Vec::new();
    for chunk in paths.chunks(PATHS_PER_CALL) {
        // One line for each path, with only the label, as the kernel spells it.
        let lines = output_of(Command::new("matchpathcon").args(["-n", "-N", "-m", class]).args(chunk))?;
        labels.extend(lines.lines().map(|line| (line != NO_LABEL).then(|| Label(line.to_owned()))));
    }
    if labels.len() != paths.len() {
        return Err(io::Error::other(format!(
            "matchpathcon printed {} labels for {} paths",
            labels.len(),
            paths.len()
        )));
    }
    Ok(labels)
}

impl Label {
    /// Labels an open file. A link has to be opened with `O_PATH`.
    pub fn apply(&self, file: impl AsFd) -> io::Result<()> {
        // `fsetxattr` refuses descriptors with `O_PATH`. This path leads to the link itself, not to its target.
        let path = format!("/proc/self/fd/{}", file.as_fd().as_raw_fd());
        Ok(fs::setxattr(path, ATTRIBUTE, self.0.as_bytes(), XattrFlags::empty())?)
    }

    /// The label of a file or directory, also one opened with `O_PATH`. `None` where SELinux is off.
    pub fn of(file: impl AsFd) -> Option<Label> {
        if !is_enabled() {
            return None;
        }
        let mut value = [0_u8; 4096];
        let length = fs::getxattr(format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()), ATTRIBUTE, &mut value).ok()?;
        Some(Label(String::from_utf8_lossy(&value[..length]).trim_end_matches('\0').to_owned()))
    }
}

fn output_of(command: &mut Command) -> io::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|cause| io::Error::new(cause.kind(), format!("cannot start {program}: {cause}")))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{program} failed: {}", message.trim_end())));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}
