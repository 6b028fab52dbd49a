//! PostgreSQL. Its unit only wraps the clusters on Debian, and a reload reports no mistake. So each cluster is asked.
//!
//! Invariants: an update touches only the clusters whose files it changes. A cluster that answers is restarted only for
//! a committed setting, and never with rules or TLS files that are known to keep it from starting. Only a revert
//! restarts it while an `ALTER SYSTEM` is pending.

mod cluster;
mod roles;
mod rules;
mod scram;
mod settings;
mod tls;

use std::collections::BTreeSet;
use std::path::PathBuf;

use agent_core::Discrepancy;
use agent_machine::error::{Error, Result, fail, fail_on};
use agent_machine::files;
use agent_machine::program::print;
use ec_wire::actions::Verb;

use crate::recipe::Recipe;
use crate::step::{Kind, Step};
use cluster::{Cluster, Server};
pub use roles::has_other_password;
use rules::Rules;
use settings::{Pending, Settings};

/// The note with the service's files, which only a proof is given. A changed `include` can bring an unchanged file into
/// effect, and the reload has to know that its settings are committed.
const INSTALLED: &str = "installed";

pub(crate) struct PostgreSql;

impl Recipe for PostgreSql {
    fn check(&self, step: &Step) -> Result {
        for path in step.listed().filter(|path| path.exists()) {
            if cluster::directory_of(path).is_some_and(|directory| !directory.join("postgresql.conf").exists()) {
                return fail(format!("{} belongs to no cluster; `pg_lsclusters` lists them", path.display()));
            }
        }
        for cluster in Cluster::all() {
            if cluster.is_automatic && step.changed.as_ref().is_none_or(|changed| cluster.may_own_any(changed)) {
                cluster.data_directory()?;
                if let Some(verb) = coming_verb(&cluster, step) {
                    print(&verb.marked());
                }
            }
        }
        Ok(())
    }

    fn reload(&self, step: &Step) -> Result {
        // A way back that changes no file, as after an adoption, has nothing to load.
        if step.undoes.is_some() && step.changed.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(());
        }
        let mut result = Ok(());
        // A rollback has to reach the clusters after one that fails.
        for cluster in Cluster::all().iter().filter(|cluster| is_changed(cluster, step)) {
            result = result.and(load(cluster, step));
        }
        if result.is_ok() || step.undoes.is_some() {
            result = result.and(roles::apply(step, &committed(step)));
        }
        result
    }

    fn restart(&self, step: &Step) -> Result {
        step.load(true)?;
        roles::apply(step, &committed(step))
    }

    fn probe(&self, step: &Step) -> Result {
        let mut clusters = Cluster::all();
        clusters.retain(|cluster| cluster.is_automatic);
        if clusters.is_empty() {
            return fail("PostgreSQL has no cluster that starts with its unit");
        }
        for cluster in &clusters {
            if step.kind == Kind::Health {
                cluster.ready_server()?;
            } else if is_changed(cluster, step) && !cluster.was_stopped() {
                verify(&cluster.ready_server()?, step)?;
            }
        }
        Ok(())
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        step.note(INSTALLED).write(&step.installed);
        let mut found = roles::prove(step)?;
        // Any other cluster is stopped, or belongs to a manager such as Patroni.
        for cluster in Cluster::all().into_iter().filter(|cluster| cluster.is_automatic || cluster.is_unit_active()) {
            if !uses_any(&cluster, &committed(step)) || !is_changed(&cluster, step) {
                continue;
            }
            let Some(server) = cluster.server()? else { continue };
            let settings = Settings::of(&server)?;
            found.extend(settings.prove(&cluster, &step.installed));
            found.extend(settings.prove_addresses(&server, &step.installed));
            found.extend(Rules::hba(&server, &settings)?.prove(&cluster, &step.installed));
            if let Some(maps) = Rules::ident(&server, &settings)? {
                found.extend(maps.prove(&cluster, &step.installed));
            }
            found.extend(tls::prove(&server, &settings, &committed(step)));
        }
        Ok(found)
    }

    /// `roles` restores the roles and databases of the service that is named instead of a unit.
    fn own_step(&self, step: &Step) -> Result {
        if step.name != "roles" {
            return Err(Error::Usage);
        }
        let service = step.units.first().unwrap_or(&step.recipe).clone();
        let step = &Step { service, ..step.clone() };
        let files = committed(step);
        if !files.iter().any(|path| roles::is_declaration(path)) {
            return fail(format!("no roles or databases of the service {} are known; run this as root", step.service));
        }
        roles::apply(step, &files)
    }

    /// Returns those of these files that have a setting for which a running cluster needs a restart.
    fn unloaded(&self, _: &[String], paths: &BTreeSet<String>) -> Option<BTreeSet<String>> {
        let paths: BTreeSet<PathBuf> = paths.iter().map(PathBuf::from).collect();
        let mut found = BTreeSet::new();
        for cluster in Cluster::all().iter().filter(|cluster| cluster.is_automatic) {
            let Ok(Some(server)) = cluster.server() else { continue };
            let Ok(settings) = Settings::of(&server) else { continue };
            found.extend(settings.pending().iter().flat_map(|pending| pending.causes_among(&paths)));
        }
        Some(found.iter().map(|path| path.display().to_string()).collect())
    }
}

/// Says for a trial run whether the staged files would restart a cluster. `None` if its server cannot be asked.
fn coming_verb(cluster: &Cluster, step: &Step) -> Option<Verb> {
    let settings = Settings::of(&cluster.server().ok()??).ok()?;
    let mut changed = step.listed().filter(|path| path.starts_with(&cluster.directory));
    Some(if changed.any(|path| settings.needs_restart_for(path)) { Verb::Restart } else { Verb::Reload })
}

fn is_changed(cluster: &Cluster, step: &Step) -> bool {
    step.changed.as_ref().is_none_or(|changed| changed.is_empty() || uses_any(cluster, changed))
}

/// A cluster can also use a file in the directory of another one, such as a certificate.
fn uses_any(cluster: &Cluster, paths: &BTreeSet<PathBuf>) -> bool {
    if cluster.may_own_any(paths) {
        return true;
    }
    let Ok(Some(server)) = cluster.server() else { return false };
    let Ok(settings) = Settings::of(&server) else { return false };
    !files::leading_to(paths, settings.files(&server)).is_empty()
}

/// Returns the service's files, with those that the update has removed.
fn committed(step: &Step) -> BTreeSet<PathBuf> {
    let mut paths: BTreeSet<PathBuf> = step.note(INSTALLED).read().unwrap_or_default();
    paths.extend(step.installed.iter().cloned());
    paths.extend(step.listed().map(PathBuf::from));
    paths
}

fn load(cluster: &Cluster, step: &Step) -> Result {
    if !cluster.is_automatic {
        return if cluster.is_unit_active() { cluster.reload(step) } else { Ok(()) };
    }
    if cluster.was_stopped() {
        print(&format!("warning: the cluster {} is stopped and stays so", cluster.name));
        return Ok(());
    }
    // With a mistake in its settings, the server would not start again.
    cluster.data_directory()?;
    // A server that does not answer may be recovering, which a restart would only delay.
    let Some(server) = cluster.server()? else { return restart(cluster, step) };
    let has_locked_out = cluster.lockout(step).read() == Some(server.process.id);
    if !has_locked_out {
        cluster.await_recovery();
    }
    cluster.reload(step)?;
    let settings = match Settings::of(&server) {
        Err(_) if has_locked_out => return restart(cluster, step),
        settings => settings?,
    };
    cluster.lockout(step).remove();
    let hba = Rules::hba(&server, &settings)?;
    hba.must_accept_changes(step)?;

    let committed = committed(step);
    let (own, others): (Vec<_>, Vec<_>) =
        settings.pending().into_iter().partition(|pending| pending.is_caused_by(&committed));
    if own.is_empty() {
        return Ok(());
    }
    if let Some(maps) = Rules::ident(&server, &settings)? {
        maps.must_accept_changes(step)?;
    }
    // What a reload has only refused is fatal at a start.
    if let Some(refusal) = hba.refusal().or_else(|| tls::refusal(&server, &settings)) {
        let why = format!("the cluster {} needs a restart, and would not start again: {refusal}", cluster.name);
        if step.undoes.is_none() {
            return fail(why);
        }
        print(&format!("warning: {why}"));
        return Ok(());
    }
    if step.undoes.is_none() {
        refuse_alter_system(cluster, &others)?;
    }
    for pending in others {
        print(&format!(
            "warning: the restart of {} also applies an uncommitted change of {}",
            cluster.name, pending.name
        ));
    }
    restart(cluster, step)
}

/// Such a setting may keep the server from starting, and no rollback would undo it.
fn refuse_alter_system(cluster: &Cluster, pending: &[Pending<'_>]) -> Result {
    let names: Vec<&str> = pending.iter().filter(|one| one.is_of_alter_system()).map(|one| one.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    fail(format!(
        "the cluster {} needs a restart, which would also apply a pending ALTER SYSTEM of {}; \
         first undo that, or run `systemctl restart {}`",
        cluster.name,
        names.join(", "),
        cluster.unit
    ))
}

fn restart(cluster: &Cluster, step: &Step) -> Result {
    let restarted = cluster.restart(step);
    if let Some(server) = cluster.server()?
        && Settings::of(&server).is_err()
    {
        cluster.lockout(step).write(&server.process.id);
    }
    restarted
}

fn verify(server: &Server<'_>, step: &Step) -> Result {
    let settings = Settings::of(server)?;
    let hba = Rules::hba(server, &settings)?;
    hba.must_accept_changes(step)?;
    let committed = committed(step);
    let mut pending = settings.pending();
    pending.retain(|pending| step.undoes.is_none() && pending.is_caused_by(&committed));
    fail_on(pending.iter().map(|pending| pending.message(server.cluster)))
}
