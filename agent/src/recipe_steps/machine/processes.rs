//! The processes of a service, from `/proc`.

use std::time::{Duration, SystemTime};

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
    /// Reads `/proc/ID/stat`. `None` for a zombie.
    fn parse(stat: &str) -> Option<Process> {
        let (id, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let process = Process {
            id: id.parse().ok()?,
            parent: fields.get(1)?.parse().ok()?,
            name: name.to_owned(),
            is_stopped: fields[0] == "T",
            started: from_ticks(fields.get(19)?)?,
        };
        (fields[0] != "Z").then_some(process)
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

fn all() -> impl Iterator<Item = Process> {
    let directories = files::entries("/proc").into_iter().filter(|path| files::name(path).parse::<u32>().is_ok());
    directories.filter_map(|directory| Process::parse(&files::text(directory.join("stat"))))
}

pub(crate) fn uptime() -> Duration {
    let seconds = files::text("/proc/uptime").split(' ').next().unwrap_or_default().replace('.', "");
    from_ticks(&seconds).unwrap_or_default()
}

/// The time of day at an earlier uptime.
pub(crate) fn time_at(earlier: Duration) -> SystemTime {
    SystemTime::now() - uptime().saturating_sub(earlier)
}

/// Reads hundredths of a second.
pub(crate) fn from_ticks(text: &str) -> Option<Duration> {
    text.parse::<u64>().ok().map(|ticks| Duration::from_millis(ticks.saturating_mul(10)))
}
