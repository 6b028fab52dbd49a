//! The clusters of this machine, their units, and their running servers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use agent_machine::error::{Error, Result, fail};
use agent_machine::processes::{self, Process};
use agent_machine::program::{Output, run, run_with_input};
use agent_machine::{files, systemctl};
use serde::de::DeserializeOwned;

use super::roles;
use crate::note::Note;
use crate::step::Step;

const DEBIAN_SETTINGS: &str = "/etc/postgresql";
const FEDORA_DATA: &str = "/var/lib/pgsql/data";
const DEFAULT_SOCKETS: &str = "/var/run/postgresql";
/// Keeps the queries out of the server's log, and away from the functions of other roles.
const SESSION: &str = "PGOPTIONS=-c log_statement=none -c log_min_duration_statement=-1 \
                       -c log_min_error_statement=panic -c search_path=pg_catalog -c client_encoding=UTF8";
/// How long a reload waits for a server that accepts no connection yet: half of the recipe's `timeout`.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

pub(super) struct Cluster {
    /// Such as `15-main`.
    pub(super) name: String,
    pub(super) unit: String,
    /// The directory of its `postgresql.conf`.
    pub(super) directory: PathBuf,
    /// It starts with the unit `postgresql`.
    pub(super) is_automatic: bool,
    programs: PathBuf,
}

/// A running cluster. Its port is the one in use, whatever the files have for the next start.
pub(super) struct Server<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) process: Process,
    pub(super) data: PathBuf,
    host: String,
    port: String,
}

/// Returns the directory of the cluster that a path names in Debian's layout.
pub(super) fn directory_of(path: &Path) -> Option<PathBuf> {
    let inner = path.strip_prefix(DEBIAN_SETTINGS).ok()?;
    Some(Path::new(DEBIAN_SETTINGS).join(inner.iter().take(2).collect::<PathBuf>()))
}

pub(super) fn as_postgres(argv: &[&str]) -> Result<Output> {
    run(&command_of_postgres(argv))
}

/// Unlike `runuser`, `setpriv` writes no line to the machine's log. Its `--reset-env` needs util-linux 2.33.
fn command_of_postgres<'a>(argv: &[&'a str]) -> Vec<&'a str> {
    let user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"];
    let environment = ["env", "-i", "PATH=/usr/local/bin:/usr/bin:/bin"];
    [&user[..], &environment, argv].concat()
}

impl Cluster {
    pub(super) fn all() -> Vec<Cluster> {
        if Path::new(FEDORA_DATA).exists() {
            return vec![Cluster {
                name: "postgresql".to_owned(),
                unit: "postgresql".to_owned(),
                directory: FEDORA_DATA.into(),
                is_automatic: true,
                programs: PathBuf::new(),
            }];
        }
        let mut found = Vec::new();
        for version in files::entries(DEBIAN_SETTINGS) {
            for directory in files::entries(&version).into_iter().filter(|path| path.join("postgresql.conf").exists()) {
                let name = format!("{}-{}", files::name(&version), files::name(&directory));
                let start = files::text(directory.join("start.conf"));
                found.push(Cluster {
                    unit: format!("postgresql@{name}"),
                    name,
                    directory,
                    is_automatic: start.lines().all(|line| !matches!(line.trim(), "manual" | "disabled")),
                    programs: format!("/usr/lib/postgresql/{}/bin", files::name(&version)).into(),
                });
            }
        }
        found
    }

    /// A file outside of all clusters' directories may belong to any of them.
    pub(super) fn may_own_any(&self, paths: &BTreeSet<PathBuf>) -> bool {
        let mut settings = paths.iter().filter(|path| !roles::is_declaration(path));
        settings.any(|path| directory_of(path).is_none_or(|directory| directory == self.directory))
    }

    pub(super) fn program(&self, name: &str) -> String {
        self.programs.join(name).display().to_string()
    }

    /// The server reads all its settings for this, and fails for a mistake in any.
    pub(super) fn data_directory(&self) -> Result<PathBuf> {
        self.postgres(&["-C", "data_directory"]).map(PathBuf::from)
    }

    /// Returns the port that its files have.
    pub(super) fn port(&self) -> Result<String> {
        self.postgres(&["-C", "port"])
    }

    /// Returns a value as the server spells it, such as `8192` for `8MB`.
    pub(super) fn normalized(&self, name: &str, value: &str) -> Option<String> {
        self.postgres(&["-C", name, "-c", &format!("{name}={value}")]).ok()
    }

    /// Returns `None` if the cluster does not run.
    pub(super) fn server(&self) -> Result<Option<Server<'_>>> {
        let data = self.data_directory()?;
        let lock = files::text(data.join("postmaster.pid"));
        let [id, _, _, port, sockets, ..] = lock.lines().collect::<Vec<_>>()[..] else { return Ok(None) };
        // The file names only the first directory, which may be private to the unit.
        let has_default = Path::new(&format!("{DEFAULT_SOCKETS}/.s.PGSQL.{port}")).exists();
        let host = if has_default { DEFAULT_SOCKETS } else { sockets };
        let candidates = processes::named(&["postgres", "postmaster"]);
        let process = candidates.into_iter().find(|process| process.id.to_string() == id);
        Ok(process.map(|process| Server { cluster: self, process, data, host: host.to_owned(), port: port.to_owned() }))
    }

    /// Fails unless the cluster accepts connections.
    pub(super) fn ready_server(&self) -> Result<Server<'_>> {
        let Some(server) = self.server()? else { return fail(format!("the cluster {} does not run", self.name)) };
        as_postgres(&[&self.program("pg_isready"), "--host", &server.host, "--port", &server.port])?;
        Ok(server)
    }

    /// Waits while its server runs, and accepts no connection.
    pub(super) fn await_recovery(&self) {
        let begun = Instant::now();
        while self.ready_server().is_err() && matches!(self.server(), Ok(Some(_))) && begun.elapsed() < RECOVERY_TIME {
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// A server writes this file at each start, and never removes it.
    pub(super) fn has_ever_run(&self) -> bool {
        self.data_directory().is_ok_and(|data| data.join("postmaster.opts").exists())
    }

    pub(super) fn is_unit_active(&self) -> bool {
        self.property("ActiveState") == "active"
    }

    /// True if an operator has stopped it. False for a cluster that has failed, or has never run.
    pub(super) fn was_stopped(&self) -> bool {
        self.property("ActiveState") == "inactive"
            && self.property("InactiveEnterTimestampMonotonic") != "0"
            && matches!(self.server(), Ok(None))
    }

    pub(super) fn reload(&self, step: &Step) -> Result {
        if self.is_unit_active() {
            return systemctl::act(&["reload"], &self.units(step));
        }
        // The server was started without systemd.
        as_postgres(&[&self.program("pg_ctl"), "reload", "-D", &self.data_directory()?.to_string_lossy()]).map(drop)
    }

    pub(super) fn restart(&self, step: &Step) -> Result {
        let units = self.units(step);
        // systemd refuses a start after five others within ten seconds.
        let _ = systemctl::act(&["reset-failed"], &units);
        systemctl::act(&["restart"], &units)
    }

    /// The note with the process that has refused our login since we started it. A rollback cannot ask that server
    /// whether it needs a restart.
    pub(super) fn lockout(&self, step: &Step) -> Note {
        step.note(&format!("lockout-{}", self.name))
    }

    /// A `reload` that names another unit than the distribution's is taken at its word.
    fn units(&self, step: &Step) -> Vec<String> {
        if step.units == ["postgresql"] { vec![self.unit.clone()] } else { step.units.clone() }
    }

    fn property(&self, name: &str) -> String {
        systemctl::property(&self.unit, name).unwrap_or_default()
    }

    fn postgres(&self, options: &[&str]) -> Result<String> {
        let command: [&str; 3] = [&self.program("postgres"), "-D", &self.directory.to_string_lossy()];
        Ok(as_postgres(&[&command, options].concat())?.stdout.trim().to_owned())
    }
}

impl Server<'_> {
    pub(super) fn rows<T: DeserializeOwned>(&self, query: &str) -> Result<Vec<T>> {
        let statement = format!("select coalesce(json_agg(found), '[]') from ({query}) found");
        let psql =
            [SESSION, &self.cluster.program("psql"), "--no-psqlrc", "--no-password", "--no-align", "--tuples-only"];
        let output =
            as_postgres(&[psql, ["--host", &self.host, "--port", &self.port, "--command", &statement]].concat())?;
        serde_json::from_str(&output.stdout)
            .map_err(|error| Error::Service(format!("cannot read the answer of {}: {error}", self.cluster.name)))
    }

    /// Runs statements until one fails. They are in no argument, and an error does not repeat them.
    pub(super) fn execute(&self, statements: &[String]) -> Result {
        let psql = [SESSION, &self.cluster.program("psql"), "--no-psqlrc", "--no-password"];
        let options = ["--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse", "--host", &self.host, "--port", &self.port];
        let script: String = statements.iter().flat_map(|statement| [statement, ";\n"]).collect();
        run_with_input(&command_of_postgres(&[&psql[..], &options].concat()), &script).map(drop)
    }
}
