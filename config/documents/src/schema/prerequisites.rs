//! What the files of a service need on a machine: package sources, users, directories and set-up commands. Like
//! `packages`, these keys count only in `services.toml`.

use std::time::Duration;

use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use super::Checker;
use super::agent::{self, Install, RawService, Service};
use super::downloads::{self, Download};
use super::values::FileMode;
use crate::location::{KeyPath, shortened};

/// The package that has the agent.
const OWN_PACKAGE: &str = "eccluster";
/// The default `timeout` of a set-up command with `before_reload` or `on_change`.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(3600);
/// Where the files of `sources` go, by their names.
const SOURCE_PLACES: [(&str, &str); 6] = [
    ("*.{list,sources}", "/etc/apt/sources.list.d"),
    ("*.{gpg,asc,pgp,key}", "/etc/apt/keyrings"),
    ("*.pref", "/etc/apt/preferences.d"),
    ("*/**", "/etc/apt"),
    ("*.repo", "/etc/yum.repos.d"),
    ("RPM-GPG-KEY-*", "/etc/pki/rpm-gpg"),
];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawUser {
    pub name: Option<String>,
    pub groups: Option<Vec<String>>,
    pub uid: Option<u32>,
    pub home: Option<String>,
    pub shell: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawDirectory {
    pub path: Option<String>,
    pub owner: Option<String>,
    pub mode: Option<FileMode>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawSetup {
    pub run: Option<Vec<String>>,
    pub creates: Option<String>,
    pub unless: Option<Vec<String>>,
    pub after_reload: Option<bool>,
    pub before_reload: Option<bool>,
    pub on_change: Option<bool>,
    pub user: Option<String>,
    pub directory: Option<String>,
    pub timeout: Option<HumanDuration>,
}

/// It is serialized with the keys of the document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct Prerequisites {
    /// A directory of the layers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sources: Option<String>,
    /// Packages that may be removed, and units that are stopped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<String>,
    /// Packages that must not be installed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<User>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<Directory>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fetch: Vec<Download>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub setup: Vec<Setup>,
}

/// A system account, with a group of its name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct User {
    pub name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Counts only when the account is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shell: Option<String>,
}

/// An existing directory keeps what is not declared.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct Directory {
    pub path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<FileMode>,
}

/// A command that runs while its condition is not met. It has `creates` or `unless`, or `on_change` and at most one of them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct Setup {
    pub run: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creates: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unless: Option<Vec<String>>,
    /// It runs between `reload` and `verify`, and not before `check`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub after_reload: bool,
    /// It runs between the installation of the files and `reload`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub before_reload: bool,
    /// It is a migration: it runs once after it or a download of its service has changed, and never on a way back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub on_change: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<HumanDuration>,
}

/// Where in an update a set-up command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    BeforeCheck,
    BeforeReload,
    AfterReload,
}

/// What happens to a service that a commit no longer declares.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OnRemoval {
    #[default]
    Keep,
    Retire,
}

/// An entry of `packages`: `NAME` or `NAME=VERSION`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Package<'a> {
    pub name: &'a str,
    pub version: Option<&'a str>,
}

impl<'a> Package<'a> {
    pub fn of(entry: &'a str) -> Self {
        match entry.split_once('=') {
            Some((name, version)) => Self { name, version: Some(version) },
            None => Self { name: entry, version: None },
        }
    }
}

impl Setup {
    pub fn stage(&self) -> Stage {
        if self.after_reload {
            Stage::AfterReload
        } else if self.before_reload || self.on_change {
            // Any earlier, a migration would run the program of the former release.
            Stage::BeforeReload
        } else {
            Stage::BeforeCheck
        }
    }

    /// Returns `None` if the timeout of its service applies.
    pub fn own_timeout(&self) -> Option<Duration> {
        let default = (self.before_reload || self.on_change).then_some(MIGRATION_TIMEOUT);
        self.timeout.map(|timeout| timeout.get()).or(default)
    }
}

impl Prerequisites {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns where the files of `sources` are installed. A file that no entry names is left out.
    pub fn source_places(&self) -> Vec<Install> {
        let Some(from) = &self.sources else { return Vec::new() };
        let mut places = Vec::new();
        for (names, to) in SOURCE_PLACES {
            places.push(Install {
                from: from.clone(),
                to: to.to_owned(),
                files: Some(vec![names.parse().expect("the patterns are valid")]),
                owner: None,
                mode: FileMode(0o644),
                whole: false,
                local: Vec::new(),
            });
        }
        places
    }
}

pub(super) fn resolve(raw: &RawService, path: &KeyPath, check: &mut Checker<'_>) -> Prerequisites {
    check_packages(raw.packages.as_deref().unwrap_or_default(), &path.key("packages"), check);
    agent::check_words(raw.replaces.as_deref(), "package or a unit", "+:-._@\\", &path.key("replaces"), check);
    agent::check_words(raw.removes.as_deref(), "package", "+-._", &path.key("removes"), check);
    let mut resolved = Prerequisites {
        sources: raw.sources.as_deref().map(|from| agent::resolve_layer_directory(from, &path.key("sources"), check)),
        replaces: raw.replaces.clone().unwrap_or_default(),
        removes: raw.removes.clone().unwrap_or_default(),
        groups: resolve_groups(raw.groups.as_deref(), &path.key("groups"), check),
        ..Prerequisites::default()
    };
    for (index, user) in raw.users.iter().flatten().enumerate() {
        resolved.users.push(resolve_user(user, &path.key("users").index(index), check));
    }
    for (index, directory) in raw.directories.iter().flatten().enumerate() {
        resolved.directories.push(resolve_directory(directory, &path.key("directories").index(index), check));
    }
    for (index, download) in raw.fetch.iter().flatten().enumerate() {
        resolved.fetch.push(downloads::resolve(download, &path.key("fetch").index(index), check));
    }
    for (index, setup) in raw.setup.iter().flatten().enumerate() {
        resolved.setup.push(resolve_setup(setup, &path.key("setup").index(index), check));
    }
    resolved
}

/// Refuses the removal of a package that the node needs.
pub(super) fn check_removals(services: &[Service], check: &mut Checker<'_>) {
    for (at, service) in services.iter().enumerate() {
        for (index, name) in service.prerequisites.removes.iter().enumerate() {
            let path = KeyPath::keys(["service"]).index(at).key("removes").index(index);
            let is_needed_by = |other: &&Service| other.packages.iter().any(|entry| Package::of(entry).name == name);
            if name == OWN_PACKAGE {
                let hint = "to take a machine out of the cluster, run `eccluster leave` on it";
                check.refuse_with_hint(&path, "the agent cannot remove its own package", hint);
            } else if let Some(other) = services.iter().find(is_needed_by) {
                let message = format!("{name} cannot be removed, because the service {} needs it", other.name);
                let hint = "take it out of `removes` or `packages`, in the layer of the nodes that have both";
                check.refuse_with_hint(&path, message, hint);
            }
        }
    }
}

fn check_packages(entries: &[String], path: &KeyPath, check: &mut Checker<'_>) {
    let names: Vec<String> = entries.iter().map(|entry| Package::of(entry).name.to_owned()).collect();
    agent::check_words(Some(&names), "package", "+-._", path, check);
    for (index, entry) in entries.iter().enumerate() {
        let Some(version) = Package::of(entry).version else { continue };
        let is_plain = version.chars().all(|c| c.is_ascii_alphanumeric() || "+-._:~^".contains(c));
        if !is_plain || !version.starts_with(char::is_alphanumeric) || version.ends_with('-') {
            let message = format!("\"{}\" is not a version", shortened(version));
            check.refuse_with_hint(&path.index(index), message, "write the whole version: \"shop=2.1-1\"");
        }
    }
}

fn resolve_groups(names: Option<&[String]>, path: &KeyPath, check: &mut Checker<'_>) -> Vec<String> {
    let names = names.unwrap_or_default();
    for (index, name) in names.iter().enumerate() {
        check_account(name, "group", &path.index(index), check);
    }
    names.to_vec()
}

fn resolve_user(raw: &RawUser, path: &KeyPath, check: &mut Checker<'_>) -> User {
    match &raw.name {
        Some(name) => check_account(name, "user", &path.key("name"), check),
        None => check.missing(path, "name"),
    }
    if matches!(raw.uid, Some(0 | u32::MAX)) {
        check.refuse(&path.key("uid"), "a user of a service cannot have this id");
    }
    User {
        name: raw.name.clone().unwrap_or_default(),
        groups: resolve_groups(raw.groups.as_deref(), &path.key("groups"), check),
        uid: raw.uid,
        home: raw.home.as_deref().map(|home| resolve_path(home, &path.key("home"), check)),
        shell: raw.shell.as_deref().map(|shell| resolve_path(shell, &path.key("shell"), check)),
    }
}

fn resolve_directory(raw: &RawDirectory, path: &KeyPath, check: &mut Checker<'_>) -> Directory {
    if raw.path.is_none() {
        check.missing(path, "path");
    }
    agent::check_owner(raw.owner.as_deref(), &path.key("owner"), check);
    Directory {
        path: raw.path.as_deref().map(|text| resolve_path(text, &path.key("path"), check)).unwrap_or_default(),
        owner: raw.owner.clone(),
        mode: raw.mode,
    }
}

fn resolve_setup(raw: &RawSetup, path: &KeyPath, check: &mut Checker<'_>) -> Setup {
    if raw.run.is_none() {
        check.missing(path, "run");
    }
    agent::check_argv(raw.run.as_deref(), &path.key("run"), check);
    agent::check_argv(raw.unless.as_deref(), &path.key("unless"), check);
    if let Some(user) = &raw.user {
        check_account(user, "user", &path.key("user"), check);
    }
    if raw.timeout == Some(HumanDuration::default()) {
        check.refuse(&path.key("timeout"), "timeout must be more than 0");
    }
    let setup = Setup {
        run: raw.run.clone().unwrap_or_default(),
        creates: raw.creates.as_deref().map(|text| resolve_path(text, &path.key("creates"), check)),
        unless: raw.unless.clone(),
        after_reload: raw.after_reload.unwrap_or(false),
        before_reload: raw.before_reload.unwrap_or(false),
        on_change: raw.on_change.unwrap_or(false),
        user: raw.user.clone(),
        directory: raw.directory.as_deref().map(|text| resolve_working_directory(text, &path.key("directory"), check)),
        timeout: raw.timeout,
    };
    if setup.creates.is_some() && setup.unless.is_some() {
        let hint = "give it either `creates = PATH` or `unless = [COMMAND…]`";
        check.refuse_with_hint(path, "a set-up command cannot have both `creates` and `unless`", hint);
    } else if setup.creates.is_none() && setup.unless.is_none() && !setup.on_change {
        let hint = "give it `creates = PATH`, `unless = [COMMAND…]` or `on_change = true`";
        check.refuse_with_hint(path, "a set-up command needs a condition", hint);
    }
    if setup.before_reload && setup.after_reload {
        check.refuse(&path.key("before_reload"), "a set-up command runs either before or after the reload");
    }
    setup
}

fn resolve_working_directory(text: &str, path: &KeyPath, check: &mut Checker<'_>) -> String {
    if text == "/" { text.to_owned() } else { resolve_path(text, path, check) }
}

/// Whether `useradd` and `groupadd` take a name, and no program takes it for a number or an option.
pub fn is_account_name(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    is_plain && name.len() <= 32 && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
}

pub(super) fn check_account(name: &str, what: &str, path: &KeyPath, check: &mut Checker<'_>) {
    if !is_account_name(name) {
        check.refuse(path, format!("\"{}\" is not the name of a {what}", shortened(name)));
    }
}

pub(super) fn resolve_path(text: &str, path: &KeyPath, check: &mut Checker<'_>) -> String {
    let trimmed = text.trim_end_matches('/');
    if !trimmed.strip_prefix('/').is_some_and(agent::has_plain_names) {
        let message = format!("\"{}\" is not an absolute path below /", shortened(text));
        check.refuse_with_hint(path, message, "write it from the root, without . and ..");
    }
    trimmed.to_owned()
}
