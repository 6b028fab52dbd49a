//! The processes of a service, from `/proc`.

use std::collections::HashMap;
use std::ffi::OsString;
use std::time::{Duration, SystemTime};

use procfs::process::{FDTarget, Stat, all_processes};
use procfs::{Current as _, ProcResult, Uptime};

use super::files;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: u32,
    pub parent: u32,
    pub name: String,
    /// By a signal such as SIGSTOP.
    pub is_stopped: bool,
    /// The uptime at its start.
    pub started: Duration,
    /// It leads a process group, but no session.
    pub leads_only_group: bool,
}

impl Process {
    /// `None` for a zombie.
    fn of(stat: Stat) -> Option<Process> {
        (stat.state != 'Z').then(|| Process {
            id: stat.pid.cast_unsigned(),
            parent: stat.ppid.cast_unsigned(),
            name: stat.comm,
            is_stopped: stat.state == 'T',
            started: Duration::from_millis(stat.starttime.saturating_mul(10)),
            leads_only_group: stat.pgrp == stat.pid && stat.session != stat.pid,
        })
    }

    pub(super) fn socket_inodes(&self) -> Vec<u64> {
        let descriptors = open(self.id).and_then(|process| process.fd());
        let targets = descriptors.into_iter().flatten().flatten().map(|descriptor| descriptor.target);
        targets.filter_map(|target| if let FDTarget::Socket(inode) = target { Some(inode) } else { None }).collect()
    }

    pub fn arguments(&self) -> Vec<String> {
        arguments(self.id)
    }

    /// Its real user. `None` once it has ended.
    pub fn uid(&self) -> Option<u32> {
        Some(open(self.id).ok()?.status().ok()?.ruid)
    }

    /// The paths of its control groups, such as `/system.slice/ssh.service`.
    pub fn cgroups(&self) -> Vec<String> {
        let groups = open(self.id).and_then(|process| process.cgroups());
        groups.into_iter().flatten().map(|group| group.pathname).collect()
    }

    pub fn is_child_of(&self, parents: &[Process]) -> bool {
        parents.iter().any(|parent| parent.id == self.parent)
    }

    pub fn is_of_login(&self) -> bool {
        let groups = self.cgroups().join("\n");
        groups.contains("/user.slice/") && !groups.contains("/system.slice/")
    }

    fn is_in_container(&self) -> bool {
        let namespace = |id: &str| std::fs::read_link(format!("/proc/{id}/ns/pid")).ok();
        namespace(&self.id.to_string()).is_some_and(|its| Some(its) != namespace("self"))
    }
}

/// `None` once it has ended.
pub fn with_id(id: u32) -> Option<Process> {
    Process::of(open(id).ok()?.stat().ok()?)
}

/// The processes with one of these names, the oldest first. Those in containers are not the machine's service.
pub fn named(names: &[&str]) -> Vec<Process> {
    let mut found: Vec<Process> =
        all().filter(|process| names.contains(&process.name.as_str()) && !process.is_in_container()).collect();
    found.sort_by_key(|process| (process.started, process.id));
    found
}

/// The processes of these units, and of instances such as `postfix@-` for `postfix`.
pub fn of_units(units: &[String]) -> Vec<Process> {
    let is_named = |group: &str| {
        let Some(name) = group.strip_suffix(".service") else { return false };
        let template = name.split('@').next().unwrap_or_default();
        units.iter().any(|unit| [name, template].contains(&unit.trim_end_matches(".service")))
    };
    all().filter(|process| process.cgroups().iter().flat_map(|path| path.split('/')).any(is_named)).collect()
}

/// The command line of a process, without empty words. Empty once it has ended.
pub fn arguments(id: u32) -> Vec<String> {
    // `procfs` would drop all words for one that is not UTF-8.
    let line = String::from_utf8_lossy_owned(std::fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default());
    line.split('\0').filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// The variables with which a process was started. Empty once it has ended.
pub fn environment(id: u32) -> HashMap<OsString, OsString> {
    open(id).and_then(|process| process.environ()).unwrap_or_default()
}

/// The mounts of the machine, which are those of process 1, in the format of `proc_pid_mountinfo(5)`. It stays a text,
/// because procfs does not keep the order of options.
pub fn mount_table() -> String {
    files::text("/proc/1/mountinfo")
}

fn open(id: u32) -> ProcResult<procfs::process::Process> {
    procfs::process::Process::new(id.cast_signed())
}

/// Leaves out zombies, and processes that end meanwhile.
pub fn all() -> impl Iterator<Item = Process> {
    let stats = all_processes().into_iter().flatten().flat_map(|process| process?.stat());
    stats.filter_map(Process::of)
}

pub fn uptime() -> Duration {
    Uptime::current().map(|uptime| uptime.uptime_duration()).unwrap_or_default()
}

/// The time of day at an earlier uptime.
pub fn time_at(earlier: Duration) -> SystemTime {
    SystemTime::now() - uptime().saturating_sub(earlier)
}

/// Writes hundredths of a second, the unit of the start times of processes.
pub fn to_ticks(time: Duration) -> String {
    (time.as_millis() / 10).to_string()
}

/// Reads hundredths of a second.
pub fn from_ticks(text: &str) -> Option<Duration> {
    text.parse::<u64>().ok().map(|ticks| Duration::from_millis(ticks.saturating_mul(10)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::ffi::OsStr;
    use std::io::Read as _;
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::{Command, Stdio};

    #[test]
    fn argument_in_latin1_hides_no_other() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo; read line"]).arg(OsStr::from_bytes(b"caf\xe9"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        assert_eq!(super::arguments(child.id()), ["sh", "-c", "echo; read line", "caf\u{fffd}"]);
        child.wait().unwrap();
    }
}
