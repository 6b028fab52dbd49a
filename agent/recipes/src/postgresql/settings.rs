//! Compares the settings in a cluster's files with those of its server.
//!
//! Invariant: no message has a value, because some have passwords. Non-goal: the settings of roles and databases.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::Result;
use agent_machine::{files, sockets};
use serde::Deserialize;

use super::cluster::{Cluster, Server};
use crate::shared::includes;

const LINES: &str = "select lower(name) as name, setting as value, sourcefile as file, sourceline as number, error \
                     from pg_file_settings where name is not null order by seqno";
const RUNNING: &str = "select lower(name) as name, coalesce(setting, '') as value, sourcefile as file, \
                       context = 'postmaster' as needs_restart, vartype = 'string' as is_text, \
                       source = 'command line' as is_argument, setting is not distinct from boot_val as is_default \
                       from pg_settings";
/// `ALTER SYSTEM` writes it.
const AUTO_FILE: &str = "postgresql.auto.conf";

pub(super) struct Settings {
    /// What the files have now. The last line with a name counts.
    lines: Vec<Line>,
    pub(super) running: BTreeMap<String, Running>,
}

#[derive(Deserialize)]
struct Line {
    name: String,
    value: String,
    file: PathBuf,
    number: u32,
    error: Option<String>,
}

/// A setting as the server uses it.
#[derive(Deserialize)]
pub(super) struct Running {
    pub(super) name: String,
    pub(super) value: String,
    /// Where the server has read this value.
    pub(super) file: Option<PathBuf>,
    pub(super) is_default: bool,
    needs_restart: bool,
    is_text: bool,
    is_argument: bool,
}

/// A setting that a restart would change.
pub(super) struct Pending<'a> {
    pub(super) name: &'a str,
    /// Empty for the default.
    value: &'a str,
    /// The file that has the next value, and the one that has lost the present value.
    files: Vec<&'a Path>,
}

impl Pending<'_> {
    pub(super) fn is_caused_by(&self, paths: &BTreeSet<PathBuf>) -> bool {
        !self.causes_among(paths).is_empty()
    }

    pub(super) fn causes_among(&self, paths: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
        files::leading_to(paths, &self.files)
    }

    pub(super) fn is_of_alter_system(&self) -> bool {
        self.files.iter().any(|file| files::name(file) == AUTO_FILE)
    }

    pub(super) fn message(&self, cluster: &Cluster) -> String {
        format!("the cluster {} runs with another {} than its files have", cluster.name, self.name)
    }
}

/// Returns the name and the value in a line of a configuration file.
fn assignment(line: &str) -> Option<(String, &str)> {
    let (name, rest) = line.trim_start().split_once([' ', '\t', '='])?;
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => quoted.split_once('\'')?.0,
        None => rest.split(['#', ' ', '\t']).next()?,
    };
    (!name.starts_with('#')).then(|| (name.to_lowercase(), value))
}

impl Running {
    /// Returns the file that the setting names, if it is one that a reload reads.
    pub(super) fn path(&self, server: &Server<'_>) -> Option<PathBuf> {
        let is_path = self.name.ends_with("_file") || self.name == "ssl_crl_dir";
        (is_path && !self.value.is_empty()).then(|| server.data.join(&self.value))
    }
}

impl Settings {
    pub(super) fn of(server: &Server<'_>) -> Result<Settings> {
        let running = server.rows::<Running>(RUNNING)?.into_iter().map(|one| (one.name.clone(), one)).collect();
        Ok(Settings { lines: server.rows(LINES)?, running })
    }

    /// Empty if this release has no such setting.
    pub(super) fn value(&self, name: &str) -> &str {
        self.running.get(name).map_or("", |running| &running.value)
    }

    pub(super) fn major_version(&self) -> u32 {
        self.value("server_version_num").parse::<u32>().unwrap_or_default() / 10_000
    }

    /// Returns the files that have settings, and those that settings name.
    pub(super) fn files(&self, server: &Server<'_>) -> BTreeSet<PathBuf> {
        let mut found: BTreeSet<PathBuf> = self.lines.iter().map(|line| line.file.clone()).collect();
        for running in self.running.values() {
            found.extend(running.file.clone());
            found.extend(running.path(server));
        }
        found
    }

    pub(super) fn pending(&self) -> Vec<Pending<'_>> {
        let fixed = self.running.values().filter(|running| running.needs_restart && !running.is_argument);
        fixed.filter_map(|running| self.pending_change(running)).collect()
    }

    /// Whether a file, as this process sees it, has another value than the server sees there, for a setting that needs a
    /// restart. A `check` sees the staged file, while the server sees the installed one.
    pub(super) fn needs_restart_for(&self, file: &Path) -> bool {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let staged: BTreeMap<String, &str> = text.lines().filter_map(assignment).collect();
        let own_lines = self.lines.iter().filter(|line| line.file == file);
        let installed: BTreeMap<&str, &str> = own_lines.map(|line| (line.name.as_str(), line.value.as_str())).collect();
        let mut fixed = self.running.values().filter(|running| running.needs_restart && !running.is_argument);
        fixed.any(|running| {
            let value = staged.get(&running.name).copied();
            value != installed.get(running.name.as_str()).copied() && value != Some(&running.value)
        })
    }

    pub(super) fn prove(&self, cluster: &Cluster, installed: &BTreeSet<PathBuf>) -> Vec<Discrepancy> {
        let mut committed = BTreeMap::new();
        for line in self.lines.iter().filter(|line| !files::leading_to(installed, [&line.file]).is_empty()) {
            committed.insert(&line.name, line);
        }
        let mut found: Vec<Discrepancy> =
            committed.values().filter_map(|line| self.prove_line(line, cluster, installed)).collect();
        for pending in self.pending().iter().filter(|pending| pending.is_caused_by(installed)) {
            found.push(Discrepancy {
                cause: Cause::NotLoaded,
                subject: format!("{} {}", cluster.name, pending.name),
                committed: files::digest([pending.value]),
                files: files::leading_to(installed, &pending.files),
                message: pending.message(cluster),
                remedy: format!("run `systemctl restart {}`", cluster.unit),
            });
        }
        for file in includes::unread(installed, self.lines.iter().map(|line| &line.file)) {
            if file.starts_with(&cluster.directory) && self.has_only_settings(&file) {
                found.push(includes::discrepancy(
                    "PostgreSQL",
                    &file,
                    "name it conf.d/*.conf, or include it in postgresql.conf",
                ));
            }
        }
        found
    }

    fn last_line(&self, name: &str) -> Option<&Line> {
        self.lines.iter().rfind(|line| line.name == name)
    }

    fn pending_change<'a>(&'a self, running: &'a Running) -> Option<Pending<'a>> {
        let name = running.name.as_str();
        let source = running.file.as_deref();
        let removed_from = source.filter(|file| !self.lines.iter().any(|line| line.name == name && line.file == *file));
        let Some(next) = self.last_line(name) else {
            return removed_from.filter(|_| !running.is_default).map(|file| Pending {
                name,
                value: "",
                files: vec![file],
            });
        };
        let mut files = vec![next.file.as_path()];
        // That file comes last, so its value does not depend on what another file has lost.
        if files::name(&next.file) != AUTO_FILE {
            files.extend(removed_from);
        }
        next.error.is_some().then_some(Pending { name, value: &next.value, files })
    }

    /// The server starts without an address that the machine lacks. That may be a virtual one, so it is no refusal.
    pub(super) fn prove_addresses(&self, server: &Server<'_>, installed: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
        let setting = self.running.get("listen_addresses").filter(|_| sockets::are_visible())?;
        let committed = files::leading_to(installed, &setting.file);
        let listeners = sockets::tcp(std::slice::from_ref(&server.process));
        let bound: Vec<IpAddr> = listeners.iter().map(|listener| listener.address.ip()).collect();
        if committed.is_empty() || bound.iter().any(IpAddr::is_unspecified) {
            return None;
        }
        let mut named = setting.value.split(',').filter_map(|word| word.trim().parse::<IpAddr>().ok());
        let missing = named.find(|address| !bound.contains(address))?;
        Some(Discrepancy {
            cause: Cause::NotLoaded,
            subject: format!("{} {missing}", server.cluster.name),
            committed: setting.value.clone(),
            files: committed,
            message: format!("the cluster {} does not listen on {missing}", server.cluster.name),
            remedy: format!("give the machine that address, and run `systemctl restart {}`", server.cluster.unit),
        })
    }

    /// Judges the last committed line of a setting.
    fn prove_line(&self, line: &Line, cluster: &Cluster, installed: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
        let name = &line.name;
        let running = self.running.get(name);
        let needs_restart = running.is_some_and(|running| running.needs_restart);
        let last = self.last_line(name)?;
        let is_argument =
            running.is_some_and(|running| running.is_argument && self.differs(line, &running.value, cluster));
        let (cause, problem, remedy) = if is_argument {
            let remedy = format!("remove that option, and run `systemctl restart {}`", cluster.unit);
            (Cause::Overridden, "the server's command line overrides it".to_owned(), remedy)
        } else if self.differs(line, &last.value, cluster) {
            let verb = if needs_restart { "restart" } else { "reload" };
            let problem = format!("{}:{} overrides it", last.file.display(), last.number);
            let remedy = format!("{}, and run `systemctl {verb} {}`", last.removal(), cluster.unit);
            (Cause::Overridden, problem, remedy)
        } else if needs_restart {
            return None;
        } else {
            // `check` cannot test the settings of extensions, nor those that need the catalog. The latter may be valid in
            // another database than `postgres`.
            let cause = if name.contains('.') { Cause::Refused } else { Cause::NotLoaded };
            (cause, line.error.clone()?, "correct that line".to_owned())
        };
        Some(Discrepancy {
            cause,
            subject: format!("{} {name}", cluster.name),
            committed: files::digest([&line.value]),
            files: files::leading_to(installed, [&line.file]),
            message: format!("{}:{}: {name}: {problem}", line.file.display(), line.number),
            remedy,
        })
    }

    fn differs(&self, line: &Line, other: &str, cluster: &Cluster) -> bool {
        // `ALTER SYSTEM` reformats lists.
        if line.value.replace([' ', '"'], "").eq_ignore_ascii_case(&other.replace([' ', '"'], "")) {
            return false;
        }
        // A text may have a password, which must not appear on a command line.
        self.running.get(&line.name).is_none_or(|running| running.is_text)
            || cluster.normalized(&line.name, &line.value) != cluster.normalized(&line.name, other)
    }

    /// A cluster's directory also has rules, scripts, and the files of other programs.
    fn has_only_settings(&self, file: &Path) -> bool {
        let lines = includes::statements(file);
        !lines.is_empty() && lines.iter().all(|line| self.is_setting(line))
    }

    fn is_setting(&self, line: &str) -> bool {
        let Some((name, _)) = line.split_once('=') else { return false };
        let name = name.trim().to_ascii_lowercase();
        let is_of_extension =
            name.contains('.') && name.chars().all(|one| one.is_ascii_lowercase() || "._".contains(one));
        is_of_extension || self.running.contains_key(&name)
    }
}

impl Line {
    fn removal(&self) -> String {
        if files::name(&self.file) == AUTO_FILE {
            format!("execute `ALTER SYSTEM RESET {}`", self.name)
        } else {
            "remove that line".to_owned()
        }
    }
}
