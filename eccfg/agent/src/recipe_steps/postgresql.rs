//! PostgreSQL. Its unit only wraps the clusters on Debian, and a reload reports no mistake. So each cluster is asked.

use std::path::Path;

use super::error::{Result, fail, fail_on};
use super::machine::files;
use super::machine::program::{Output, run};
use super::step::{Kind, Step};

const DEBIAN_SETTINGS: &str = "/etc/postgresql";
const FEDORA_DATA: &str = "/var/lib/pgsql/data";
const BAD_RULES: &str =
    "select 'pg_hba.conf:' || line_number || ': ' || error from pg_hba_file_rules where error is not null";
/// After `check` has accepted them, these are the settings that need a restart.
const UNUSED_SETTINGS: &str = "select concat_ws(': ', name, error) from pg_file_settings where error is not null";

/// A cluster that starts with the unit.
struct Cluster {
    /// The directory of its `postgresql.conf`.
    settings: String,
    program: String,
}

pub(super) fn check(step: &Step) -> Result {
    for path in step.listed().filter(|path| path.exists()) {
        let Ok(inner) = path.strip_prefix(DEBIAN_SETTINGS) else { continue };
        let cluster = Path::new(DEBIAN_SETTINGS).join(inner.iter().take(2).collect::<std::path::PathBuf>());
        if !cluster.join("postgresql.conf").exists() {
            return fail(format!("{} belongs to no cluster; `pg_lsclusters` lists them", path.display()));
        }
    }
    clusters().iter().try_for_each(|cluster| cluster.port().map(drop))
}

pub(super) fn reload(step: &Step) -> Result {
    step.load(false)?;
    let mut needs_restart = false;
    for cluster in clusters() {
        // Without an answer, its port or its socket has changed.
        if cluster.must_be_ready().is_err() {
            needs_restart = true;
            continue;
        }
        // A restart would end the server, which keeps its former rules after a reload.
        fail_on(cluster.query(BAD_RULES)?.lines())?;
        needs_restart |= !cluster.query(UNUSED_SETTINGS)?.is_empty();
    }
    if needs_restart { step.load(true) } else { Ok(()) }
}

pub(super) fn probe(step: &Step) -> Result {
    let clusters = clusters();
    if clusters.is_empty() {
        return fail("PostgreSQL has no cluster that starts with its unit");
    }
    for cluster in clusters {
        cluster.must_be_ready()?;
        if step.kind == Kind::Verify {
            fail_on(cluster.query(BAD_RULES)?.lines().chain(cluster.query(UNUSED_SETTINGS)?.lines()))?;
        }
    }
    Ok(())
}

fn clusters() -> Vec<Cluster> {
    if Path::new(FEDORA_DATA).exists() {
        return vec![Cluster { settings: FEDORA_DATA.to_owned(), program: "postgres".to_owned() }];
    }
    let mut found = Vec::new();
    for version in files::entries(DEBIAN_SETTINGS) {
        for directory in files::entries(&version).into_iter().filter(|path| path.join("postgresql.conf").exists()) {
            let start = files::text(directory.join("start.conf"));
            if start.lines().all(|line| !matches!(line.trim(), "manual" | "disabled")) {
                let program = format!("/usr/lib/postgresql/{}/bin/postgres", files::name(&version));
                found.push(Cluster { settings: directory.display().to_string(), program });
            }
        }
    }
    found
}

impl Cluster {
    /// The server reads all its settings for this, and fails for a mistake in any.
    fn port(&self) -> Result<String> {
        Ok(as_postgres(&[&self.program, "-D", &self.settings, "-C", "port"])?.stdout.trim().to_owned())
    }

    fn must_be_ready(&self) -> Result {
        as_postgres(&["pg_isready", "--port", &self.port()?]).map(drop)
    }

    fn query(&self, statement: &str) -> Result<String> {
        let psql = ["psql", "--no-psqlrc", "--no-password", "--no-align", "--tuples-only"];
        Ok(as_postgres(&[&psql[..], &["--port", &self.port()?, "--command", statement]].concat())?.stdout)
    }
}

/// Unlike `runuser`, it writes no line to the machine's log.
fn as_postgres(argv: &[&str]) -> Result<Output> {
    run(&[&["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "--reset-env"], argv].concat())
}
