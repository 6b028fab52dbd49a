//! The processes of a service, from `/proc`.

use std::time::{Duration, SystemTime};

use procfs::process::{FDTarget, Stat, all_processes};
use procfs::{Current as _, Uptime};

use super::files;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) id: u32,
    pub(crate) parent: u32,
    pub(crate) name: String,
    /// By a signal such as SIGSTOP.
    pub(crate) is_stopped: bool,
    /// The uptime at its start.
    pub(crate) started: Duration,
}

impl Process {
    fn of(stat: Stat) -> Process {
        Process {
            id: stat.pid.cast_unsigned(),
            parent: stat.ppid.cast_unsigned(),
            name: stat.comm,
            is_stopped: stat.state == 'T',
            started: Duration::from_millis(stat.starttime.saturating_mul(10)),
        }
    }

    pub(super) fn socket_inodes(&self) -> Vec<u64> {
        let descriptors = procfs::process::Process::new(self.id.cast_signed()).and_then(|process| process.fd());
        let targets = descriptors.into_iter().flatten().flatten().map(|descriptor| descriptor.target);
        targets.filter_map(|target| if let FDTarget::Socket(inode) = target { Some(inode) } else { None }).collect()
    }

    pub(crate) fn arguments(&self) -> Vec<String> {
        files::text(format!("/proc/{}/cmdline", self.id)).split('\0').map(str::to_owned).collect()
    }

    pub(crate) fn is_child_of(&self, parents: &[Process]) -> bool {
        parents.iter().any(|parent| parent.id == self.parent)
    }

    pub(crate) fn is_of_login(&self) -> bool {
        let groups = files::text(format!("/proc/{}/cgroup", self.id));
        groups.contains("/user.slice/") && !groups.contains("/system.slice/")
    }

    fn is_in_container(&self) -> bool {
        let namespace = |id: &str| std::fs::read_link(format!("/proc/{id}/ns/pid")).ok();
        namespace(&self.id.to_string()).is_some_and(|its| Some(its) != namespace("self"))
    }
}

/// The processes with one of these names, the oldest first. Those in containers are not the machine's service.
pub(crate) fn named(names: &[&str]) -> Vec<Process> {
    let mut found: Vec<Process> =
        all().filter(|process| names.contains(&process.name.as_str()) && !process.is_in_container()).collect();
    found.sort_by_key(|process| (process.started, process.id));
    found
}

/// The processes of these units, and of instances such as `postfix@-` for `postfix`.
pub(crate) fn of_units(units: &[String]) -> Vec<Process> {
    let is_named = |group: &str| {
        let Some(name) = group.trim_end().strip_suffix(".service") else { return false };
        let template = name.split('@').next().unwrap_or_default();
        units.iter().any(|unit| [name, template].contains(&unit.trim_end_matches(".service")))
    };
    all().filter(|process| files::text(format!("/proc/{}/cgroup", process.id)).split('/').any(is_named)).collect()
}

/// Leaves out zombies, and processes that end meanwhile.
fn all() -> impl Iterator<Item = Process> {
    let stats = all_processes().into_iter().flatten().flat_map(|process| process?.stat());
    stats.filter(|stat| stat.state != 'Z').map(Process::of)
}

pub(crate) fn uptime() -> Duration {
    Uptime::current().map(|uptime| uptime.uptime_duration()).unwrap_or_default()
}

/// The time of day at an earlier uptime.
pub(crate) fn time_at(earlier: Duration) -> SystemTime {
    SystemTime::now() - uptime().saturating_sub(earlier)
}

/// Reads hundredths of a second.
pub(crate) fn from_ticks(text: &str) -> Option<Duration> {
    text.parse::<u64>().ok().map(|ticks| Duration::from_millis(ticks.saturating_mul(10)))
}
