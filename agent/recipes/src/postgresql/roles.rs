//! Creates the declared roles and databases, which arrive as [generated files](databases).
//!
//! Invariants: nothing is dropped, and a standby is left alone. The server gets only the hash of a password, on standard
//! input. A password or an owner that was changed by hand stays until its own declaration changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::{Error, Result, fail};
use agent_machine::program::print;
use config_documents::schema::databases::{self, DATABASE_ENDING, PASSWORD_ENDING, ROLE_ENDING};
use ec_wire::text::shell_word;
use serde::Deserialize;

use super::cluster::{Cluster, Server};
use super::scram;
use crate::step::Step;

/// Decides among several clusters, as it does for `psql`.
const DEFAULT_PORT: &str = "5432";
/// The note with a [`Former`].
const FORMER: &str = "former-roles";

/// For each file, the statement that restores the password or the owner from before its declaration. `None` if there
/// is nothing to restore, as for a role that the agent has created.
type Former = BTreeMap<PathBuf, Option<String>>;

/// What one file declares.
enum Declared {
    Role { name: String, password: Option<Vec<u8>> },
    Database { name: String, owner: Option<String> },
}

/// The roles and databases of a primary server.
struct Catalog {
    roles: Vec<Role>,
    databases: Vec<Database>,
}

#[derive(Deserialize)]
struct Role {
    name: String,
    hash: Option<String>,
}

#[derive(Deserialize)]
struct Database {
    name: String,
    owner: String,
}

/// How the server differs from a declaration.
struct Difference {
    /// Such as `role notes`.
    subject: String,
    /// Such as `is missing`.
    state: String,
    /// The SQL that corrects it.
    statement: String,
    /// The statement replaces a password or an owner.
    overwrites: bool,
}

/// Whether a file declares a role or a database.
pub(super) fn is_declaration(path: &Path) -> bool {
    path.starts_with(databases::DIRECTORY)
}

/// Whether a role may exist with another password. That includes a cluster that should run, and cannot be asked.
pub fn has_other_password(role: &str, password: &[u8]) -> bool {
    let Ok(cluster) = main_cluster() else { return false };
    cluster.await_recovery();
    match cluster.ready_server().and_then(|server| Catalog::of(&server)) {
        Ok(Some(catalog)) => {
            let hash = catalog.role(role).and_then(|role| role.hash.as_deref());
            hash.is_some_and(|hash| !scram::is_hash_of(hash, password))
        }
        Ok(None) => false,
        Err(_) => cluster.has_ever_run() && !cluster.was_stopped(),
    }
}

/// Applies the declarations among the service's `files`.
pub(super) fn apply(step: &Step, files: &BTreeSet<PathBuf>) -> Result {
    if !files.iter().any(|path| is_declaration(path)) {
        return Ok(());
    }
    let cluster = main_cluster()?;
    if cluster.was_stopped() {
        print(&format!("warning: the cluster {} is stopped, so its roles and databases stay", cluster.name));
        return Ok(());
    }
    cluster.await_recovery();
    let server = cluster.ready_server()?;
    let Some(catalog) = Catalog::of(&server)? else { return Ok(()) };

    let mut former: Former = step.note(FORMER).read().unwrap_or_default();
    let mut statements = take_withdrawn(step, &mut former);
    for (path, declared) in read_all(files)? {
        former.entry(path.to_owned()).or_insert_with(|| catalog.restoring_statement(&declared));
        if step.changes(path) && step.undoes.is_none() {
            catalog.warn_of_new_owner(&declared);
        }
        let difference = catalog.difference(&declared)?;
        statements.extend(difference.filter(|one| !one.overwrites || step.changes(path)).map(|one| one.statement));
    }
    step.note(FORMER).write(&former);
    if statements.is_empty() { Ok(()) } else { server.execute(&statements) }
}

pub(super) fn prove(step: &Step) -> Result<Vec<Discrepancy>> {
    let declarations = read_all(&step.installed)?;
    if declarations.is_empty() {
        return Ok(Vec::new());
    }
    let cluster = main_cluster()?;
    let Some(server) = cluster.server()? else { return Ok(Vec::new()) };
    let Some(catalog) = Catalog::of(&server)? else { return Ok(Vec::new()) };
    let command = format!("eccfg recipe-step postgresql roles {}", shell_word(&step.service));
    let mut found = Vec::new();
    for (path, declared) in declarations {
        let Some(Difference { subject, state, .. }) = catalog.difference(&declared)? else { continue };
        found.push(Discrepancy {
            cause: Cause::NotLoaded,
            message: format!("the {subject} {state}"),
            subject,
            committed: String::new(),
            files: [path.to_owned()].into(),
            remedy: format!("to restore all declared roles and databases, run `{command}`"),
        });
    }
    Ok(found)
}

/// Returns the cluster that gets the roles and databases.
fn main_cluster() -> Result<Cluster> {
    let mut clusters = Cluster::all();
    clusters.retain(|cluster| cluster.is_automatic);
    if clusters.len() > 1 {
        clusters.retain(|cluster| cluster.port().is_ok_and(|port| port == DEFAULT_PORT));
    }
    match <[Cluster; 1]>::try_from(clusters) {
        Ok([cluster]) => Ok(cluster),
        Err(_) => fail(format!(
            "roles and databases need a single cluster that starts with its unit, or one on port {DEFAULT_PORT}"
        )),
    }
}

/// Removes the entries of the files that the update has removed. Returns their statements if it is a way back.
fn take_withdrawn(step: &Step, former: &mut Former) -> Vec<String> {
    let withdrawn = former.extract_if(.., |path, _| step.lists(path) && !path.exists());
    let statements = withdrawn.filter_map(|(_, statement)| statement).collect();
    if step.undoes.is_some() { statements } else { Vec::new() }
}

/// Reads the declarations among some files. Roles come first, because they own databases.
fn read_all(files: &BTreeSet<PathBuf>) -> Result<Vec<(&Path, Declared)>> {
    let mut found = Vec::new();
    for path in files.iter().filter(|path| is_declaration(path) && path.exists()) {
        found.extend(Declared::read(path)?.map(|declared| (path.as_path(), declared)));
    }
    found.sort_by_key(|(_, declared)| matches!(declared, Declared::Database { .. }));
    Ok(found)
}

impl Declared {
    fn read(path: &Path) -> Result<Option<Self>> {
        let content = std::fs::read(path).map_err(|error| Error::file("read", path, error))?;
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(name) = file.strip_suffix(DATABASE_ENDING) {
            let owner = Some(String::from_utf8_lossy(&content).into_owned()).filter(|owner| !owner.is_empty());
            return Ok(Some(Self::Database { name: name.to_owned(), owner }));
        }
        if let Some(name) = file.strip_suffix(PASSWORD_ENDING) {
            return Ok(Some(Self::Role { name: name.to_owned(), password: Some(content) }));
        }
        Ok(file.strip_suffix(ROLE_ENDING).map(|name| Self::Role { name: name.to_owned(), password: None }))
    }
}

impl Catalog {
    /// Returns `None` for a standby, which gets its roles and databases from its primary.
    fn of(server: &Server<'_>) -> Result<Option<Self>> {
        let standby: Vec<serde_json::Value> = server.rows("select 1 where pg_is_in_recovery()")?;
        if !standby.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self {
            roles: server.rows("select rolname as name, rolpassword as hash from pg_authid")?,
            databases: server.rows("select datname as name, pg_get_userbyid(datdba) as owner from pg_database")?,
        }))
    }

    fn role(&self, name: &str) -> Option<&Role> {
        self.roles.iter().find(|role| role.name == name)
    }

    fn database(&self, name: &str) -> Option<&Database> {
        self.databases.iter().find(|database| database.name == name)
    }

    /// The former owner keeps its tables, so it may notice the loss only at its next migration.
    fn warn_of_new_owner(&self, declared: &Declared) {
        if let Declared::Database { name, owner: Some(owner) } = declared
            && let Some(former) = self.database(name).map(|database| &database.owner).filter(|former| *former != owner)
        {
            print(&format!("warning: the existing database {name} goes from {former} to {owner}"));
        }
    }

    /// Returns the statement that sets what a declaration overwrites to its present value.
    fn restoring_statement(&self, declared: &Declared) -> Option<String> {
        match declared {
            Declared::Role { name, password: Some(_) } => Some(set_password(name, self.role(name)?.hash.as_deref())),
            Declared::Database { name, owner: Some(_) } => Some(set_owner(name, &self.database(name)?.owner)),
            _ => None,
        }
    }

    fn difference(&self, declared: &Declared) -> Result<Option<Difference>> {
        match declared {
            Declared::Role { name, password } => self.role_difference(name, password.as_deref()),
            Declared::Database { name, owner } => Ok(self.database_difference(name, owner.as_deref())),
        }
    }

    fn role_difference(&self, name: &str, password: Option<&[u8]>) -> Result<Option<Difference>> {
        let subject = format!("role {name}");
        let Some(role) = self.role(name) else {
            let hash = password.map(scram::hash).transpose()?;
            let clause = hash.map(|hash| format!(" password {}", literal(&hash))).unwrap_or_default();
            return Ok(Some(Difference::missing(subject, format!("create role {} login{clause}", identifier(name)))));
        };
        let Some(password) = password else { return Ok(None) };
        if role.hash.as_deref().is_some_and(|hash| scram::is_hash_of(hash, password)) {
            return Ok(None);
        }
        let state = "does not have the password of its secret".to_owned();
        let statement = set_password(name, Some(&scram::hash(password)?));
        Ok(Some(Difference { subject, state, statement, overwrites: true }))
    }

    fn database_difference(&self, name: &str, owner: Option<&str>) -> Option<Difference> {
        let subject = format!("database {name}");
        let Some(database) = self.database(name) else {
            let clause = owner.map(|owner| format!(" owner {}", identifier(owner))).unwrap_or_default();
            return Some(Difference::missing(subject, format!("create database {}{clause}", identifier(name))));
        };
        let owner = owner.filter(|owner| *owner != database.owner)?;
        let state = format!("belongs to {}, and not to {owner}", database.owner);
        let statement = set_owner(name, owner);
        Some(Difference { subject, state, statement, overwrites: true })
    }
}

impl Difference {
    fn missing(subject: String, statement: String) -> Self {
        Self { subject, state: "is missing".to_owned(), statement, overwrites: false }
    }
}

fn set_password(role: &str, hash: Option<&str>) -> String {
    format!("alter role {} password {}", identifier(role), hash.map_or_else(|| "null".to_owned(), literal))
}

fn set_owner(database: &str, owner: &str) -> String {
    format!("alter database {} owner to {}", identifier(database), identifier(owner))
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}
