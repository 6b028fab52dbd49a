//! Runs one test once, in a process group and temporary directories of its own.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::{NamedTempFile, TempDir};

use crate::catalog::{Test, Tier};

/// How much of each log the report of a hung test shows.
const LOG_LINES: usize = 60;
/// The labs keep logs near the top of their directories. Deeper down are the files of whole machines.
const LOG_DEPTH: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Failed,
    Hung,
}

pub struct Outcome {
    pub verdict: Verdict,
    pub took: Duration,
    pub output: String,
}

pub async fn run(test: &Test, tier: Tier, timeout: Duration) -> anyhow::Result<Outcome> {
    let on_disk = scratch_dir(&std::env::temp_dir())?;
    let in_memory = scratch_dir(Path::new("/dev/shm")).or_else(|_| scratch_dir(on_disk.path()))?;
    // A file, because a pipe stays open as long as any process that the test has left behind.
    let log = NamedTempFile::new()?;
    // Programs of all users append to it. The kernel may forbid that in a sticky directory only with `O_CREAT`.
    let panic_log = NamedTempFile::new()?;
    fs::set_permissions(panic_log.path(), Permissions::from_mode(0o666))?;

    let mut command = tokio::process::Command::new(&test.program);
    command.args(["--exact", &test.name, "--include-ignored", "--nocapture", "--color=never"]);
    command.current_dir(&test.dir).env("CARGO_MANIFEST_DIR", &test.dir).env("INSTA_WORKSPACE_ROOT", tiers::checkout());
    command.env("TMPDIR", on_disk.path()).env(tiers::MEMORY_VARIABLE, in_memory.path());
    command.env(tiers::TIER_VARIABLE, tier.name()).env("ECCLUSTER_CONFIG", on_disk.path().join("etc"));
    command.env(tiers::PANIC_LOG_VARIABLE, panic_log.path());
    command.stdin(Stdio::null()).stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
    let begun = Instant::now();
    let mut child = command.process_group(0).spawn().with_context(|| format!("cannot start {}", test.title))?;
    let group = Group(child.id().context("a new process has an id")?.cast_signed());

    let ended = tokio::time::timeout(timeout, child.wait()).await;
    let mut output = String::from_utf8_lossy(&fs::read(log.path())?).into_owned();
    let panics = fs::read_to_string(panic_log.path())?;
    if !panics.is_empty() {
        let _ = write!(output, "\n--- panics of its programs\n{panics}");
    }
    let verdict = match ended {
        Ok(status) => {
            let status = status?;
            let has_passed = status.success() && tiers::has_passed(&output) && panics.is_empty();
            let _ = writeln!(output, "{status}");
            if has_passed { Verdict::Passed } else { Verdict::Failed }
        }
        Err(_) => {
            // A test that is killed cannot print what its programs have logged.
            let processes = family(group.0);
            describe_processes(&processes, &mut output);
            describe_logs(on_disk.path(), LOG_DEPTH, &mut output);
            describe_logs(in_memory.path(), LOG_DEPTH, &mut output);
            // Some of them have process groups of their own.
            processes.into_iter().for_each(end);
            child.wait().await?;
            Verdict::Hung
        }
    };
    Ok(Outcome { verdict, took: begun.elapsed(), output })
}

/// A directory that is open to all users, like `/tmp`. Its name is short, because the paths of sockets have to be.
fn scratch_dir(parent: &Path) -> std::io::Result<TempDir> {
    let dir = tempfile::Builder::new().prefix("ec").tempdir_in(parent)?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o1777))?;
    Ok(dir)
}

/// The process group of a test. What is left of it ends with the test, or when the run is interrupted.
struct Group(i32);

impl Drop for Group {
    fn drop(&mut self) {
        end(-self.0);
    }
}

/// Kills a process, or with a negative id a group. It may have ended already.
fn end(pid: i32) {
    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
}

/// A process and its descendants.
fn family(pid: i32) -> Vec<i32> {
    let mut found = vec![pid];
    for thread in entries(Path::new(&format!("/proc/{pid}/task"))) {
        let children = fs::read_to_string(thread.join("children")).unwrap_or_default();
        found.extend(children.split_whitespace().filter_map(|child| child.parse().ok()).flat_map(family));
    }
    found
}

fn describe_processes(processes: &[i32], report: &mut String) {
    report.push_str("\n--- its processes\n");
    for pid in processes {
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let _ = writeln!(report, "{pid} {:.200}", words.replace(['\0', '\n'], " "));
    }
}

/// Appends the ends of the logs and consoles below a directory.
fn describe_logs(dir: &Path, depth: usize, report: &mut String) {
    for path in entries(dir) {
        let Ok(kind) = path.symlink_metadata() else { continue };
        let is_log = path.ends_with("log") || path.ends_with("console") || path.extension() == Some("log".as_ref());
        if kind.is_dir() && depth > 1 {
            describe_logs(&path, depth - 1, report);
        } else if kind.is_file() && is_log {
            let bytes = fs::read(&path).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            let lines: Vec<&str> = text.lines().collect();
            let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
            let _ = writeln!(report, "--- {}\n{}", path.display(), last.join("\n"));
        }
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
