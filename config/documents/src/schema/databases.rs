//! The keys `roles` and `databases` of a service that uses the recipe `postgresql`.
//!
//! Each role and database becomes a generated file of the service, which the recipe's steps apply. So grants, rotations,
//! previews and rollbacks treat a password like any other file with a secret.
//!
//! | file | content |
//! |---|---|
//! | `NAME.password` | the password of a role |
//! | `NAME.role` | nothing: the role has no declared password |
//! | `NAME.database` | the name of the owner, or nothing |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Checker;
use super::agent::{Install, RawService};
use super::values::FileMode;
use crate::location::{KeyPath, shortened};
use crate::{Effective, Mistakes, secret_name};

/// The `from` of a service's generated files, before the name of the service. The layers are not searched for it.
pub const GENERATED: &str = ".generated/";
/// Has a directory with the generated files of each service.
pub const DIRECTORY: &str = "/etc/postgresql-roles";
pub const PASSWORD_ENDING: &str = ".password";
pub const ROLE_ENDING: &str = ".role";
pub const DATABASE_ENDING: &str = ".database";

/// PostgreSQL cuts longer names off.
const MAX_NAME_BYTES: usize = 63;
const RELOAD: [&str; 4] = ["eccfg", "recipe-step", "postgresql", "reload"];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawRole {
    pub secret: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawDatabase {
    pub owner: Option<String>,
}

/// The content of a generated file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Generated {
    Text(String),
    /// The value of the secret that `key` names.
    Secret {
        name: String,
        key: KeyPath,
    },
}

/// The part of a `services.toml` that files are generated from.
#[derive(Deserialize)]
struct Written {
    service: Option<BTreeMap<String, WrittenService>>,
}

#[derive(Default, Deserialize)]
struct WrittenService {
    roles: Option<BTreeMap<String, RawRole>>,
    databases: Option<BTreeMap<String, RawDatabase>>,
}

/// Returns the generated files of a service by name. `document` is the `services.toml` of a node.
pub fn generated_files(document: &Effective, service: &str) -> Result<BTreeMap<String, Generated>, Mistakes> {
    let written: Written = document.decode()?;
    let keys = written.service.unwrap_or_default().remove(service).unwrap_or_default();
    let mut files = BTreeMap::new();
    for (role, raw) in keys.roles.unwrap_or_default() {
        let key = KeyPath::keys(["service", service, "roles", &role, "secret"]);
        match raw.secret {
            Some(name) => files.insert(role + PASSWORD_ENDING, Generated::Secret { name, key }),
            None => files.insert(role + ROLE_ENDING, Generated::Text(String::new())),
        };
    }
    for (database, raw) in keys.databases.unwrap_or_default() {
        files.insert(database + DATABASE_ENDING, Generated::Text(raw.owner.unwrap_or_default()));
    }
    Ok(files)
}

/// Returns the role whose password is at this path of a machine.
pub fn role_of_password(path: &str) -> Option<&str> {
    let (_, name) = path.strip_prefix(DIRECTORY)?.strip_prefix('/')?.split_once('/')?;
    name.strip_suffix(PASSWORD_ENDING)
}

/// Returns the entry that installs the generated files, if the service has any.
pub(super) fn resolve(raw: &RawService, path: &KeyPath, check: &mut Checker<'_>) -> Option<Install> {
    let mut keys = Vec::new();
    for (name, role) in raw.roles.iter().flatten() {
        let key = path.key("roles").key(name);
        check_role_name(name, &key, check);
        if let Some(why) = role.secret.as_deref().and_then(secret_name::name_error) {
            check.refuse(&key.key("secret"), why);
        }
        keys.push(key);
    }
    for (name, database) in raw.databases.iter().flatten() {
        let key = path.key("databases").key(name);
        check_name(name, &key, check);
        if let Some(owner) = &database.owner {
            check_name(owner, &key.key("owner"), check);
        }
        keys.push(key);
    }
    check_service(raw, keys.first()?, check);
    if let Some(key) = keys.iter().find(|key| !is_in_services_toml(key, check)) {
        check.refuse(key, "only services.toml can have roles and databases");
    }

    let service = raw.name.as_deref().unwrap_or_default();
    Some(Install {
        from: format!("{GENERATED}{service}"),
        to: format!("{DIRECTORY}/{service}"),
        files: None,
        owner: None,
        mode: FileMode(0o600),
        whole: false,
        local: vec!["**".parse().expect("it is a pattern")],
    })
}

fn check_service(raw: &RawService, key: &KeyPath, check: &mut Checker<'_>) {
    if !raw.reload.iter().flatten().take(RELOAD.len()).eq(RELOAD) {
        let hint = "give the service use = \"postgresql\", and no `reload` of its own";
        check.refuse_with_hint(key, "only the recipe postgresql creates roles and databases", hint);
    }
}

fn is_in_services_toml(key: &KeyPath, check: &Checker<'_>) -> bool {
    let origin = check.effective.origin(key);
    origin.is_some_and(|origin| origin.file.split_once('/').is_some_and(|(_, name)| name == "services.toml"))
}

fn check_role_name(name: &str, key: &KeyPath, check: &mut Checker<'_>) {
    check_name(name, key, check);
    if name.starts_with("pg_") || matches!(name, "public" | "none") {
        check.refuse(key, format!("PostgreSQL reserves the name \"{}\"", shortened(name)));
    }
}

fn check_name(name: &str, key: &KeyPath, check: &mut Checker<'_>) {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(|c: char| c == '/' || c.is_control()) {
        check.refuse(key, format!("a name must have 1 to {MAX_NAME_BYTES} bytes, without / and control characters"));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::local::parse_local;
    use crate::schema::agent::Agent;
    use crate::services::NodeServices;
    use crate::{MemoryFiles, SearchPath};

    fn load(keys: &str) -> Result<Vec<Install>, String> {
        let text = format!("[service.db]\n{keys}\nuse = 'postgresql'");
        let files = MemoryFiles::from_texts([("default/services.toml", text.as_str())]);
        let loaded = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]);
        Ok(loaded.map_err(|error| error.to_string())?.entries["db"].service.install.clone())
    }

    #[test]
    fn only_declared_roles_add_an_install_entry() {
        let places = |keys| Vec::from_iter(load(keys).unwrap().into_iter().map(|entry| entry.to));
        assert_eq!(places("roles = {}"), ["/etc/postgresql"]);
        assert_eq!(places("databases.a = {}"), ["/etc/postgresql", "/etc/postgresql-roles/db"]);
    }

    #[test]
    fn mistakes_in_roles_name_their_line() {
        for (keys, expected) in [
            ("roles.'../a' = {}", "without / and control characters"),
            ("databases.a = { owner = '' }", "1 to 63 bytes"),
            (&format!("databases.{} = {{}}", "a".repeat(64)), "1 to 63 bytes"),
            ("roles.pg_monitor = {}", "reserves the name"),
            ("roles.a = { secret = 'p@ss' }", "the name of a secret has"),
            ("roles.a = {}\nreload = ['true']", "only the recipe postgresql"),
        ] {
            let error = load(keys).unwrap_err();
            assert!(error.starts_with("default/services.toml:2:") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn agent_toml_has_no_roles() {
        let error = parse_local::<Agent>("agent.toml", b"[[service]]\nuse = 'postgresql'\nroles.a = {}").unwrap_err();
        assert!(error.to_string().contains("only services.toml can have roles"), "{error}");
    }
}
