//! Node-local `agent.toml`: the services that use files of the working copy, where their files are installed,
//! and the commands that check and reload them. It is never read from a repository. `services.toml` has the same
//! keys, for machines that have agreed to it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::commands::{self, Commands, RawCommand};
use super::databases::{self, RawDatabase, RawRole};
use super::declared_files::{self, DeclaredFiles, RawEdit};
use super::downloads::RawDownload;
use super::prerequisites::{self, OnRemoval, Prerequisites, RawDirectory, RawSetup, RawUser};
use super::values::{FileMode, PathGlob};
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::KeyPath;
use crate::{Document, Mistakes};
use ec_wire::names;
use ec_wire::units::HumanDuration;

/// `agent.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawAgent {
    pub existing: Option<Existing>,
    pub service: Option<Vec<RawService>>,
}

/// What becomes of a file that neither the agent nor a package has written, if an update changes or removes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Existing {
    /// It is saved first.
    #[default]
    Replace,
    /// Its service waits until the file is adopted or discarded.
    Keep,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawService {
    pub name: Option<String>,
    /// A recipe, which has a value for every key that is not set.
    pub r#use: Option<String>,
    pub paths: Option<Vec<PathGlob>>,
    pub install: Option<Vec<RawInstall>>,
    pub edits: Option<BTreeMap<String, RawEdit>>,
    pub links: Option<BTreeMap<String, String>>,
    pub check: Option<Vec<String>>,
    pub reload: Option<Vec<String>>,
    pub verify: Option<Vec<String>>,
    pub watch: Option<bool>,
    pub health: Option<Vec<String>>,
    pub health_interval: Option<HumanDuration>,
    pub health_timeout: Option<HumanDuration>,
    pub health_rise: Option<u32>,
    pub health_fall: Option<u32>,
    pub stay_connected: Option<bool>,
    pub runs_commands: Option<bool>,
    pub data: Option<Vec<PathGlob>>,
    pub settle: Option<HumanDuration>,
    pub timeout: Option<HumanDuration>,
    pub debounce: Option<HumanDuration>,
    pub packages: Option<Vec<String>>,
    pub units: Option<Vec<String>>,
    pub after: Option<Vec<String>>,
    pub sources: Option<String>,
    pub replaces: Option<Vec<String>>,
    pub removes: Option<Vec<String>>,
    pub users: Option<Vec<RawUser>>,
    pub groups: Option<Vec<String>>,
    pub directories: Option<Vec<RawDirectory>>,
    pub fetch: Option<Vec<RawDownload>>,
    pub setup: Option<Vec<RawSetup>>,
    pub roles: Option<BTreeMap<String, RawRole>>,
    pub databases: Option<BTreeMap<String, RawDatabase>>,
    pub on_removal: Option<OnRemoval>,
    pub commands: Option<BTreeMap<String, RawCommand>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawInstall {
    pub from: Option<String>,
    pub to: Option<String>,
    pub files: Option<Vec<PathGlob>>,
    pub owner: Option<String>,
    pub mode: Option<FileMode>,
    pub whole: Option<bool>,
    pub local: Option<Vec<PathGlob>>,
}

/// The services of this node, in the order in which they are handled.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Agent {
    pub services: Vec<Service>,
    pub existing: Existing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// For status and logs.
    pub name: String,
    /// The files it uses, as patterns relative to the working copy's root. Without any, an update affects the
    /// service if it changes what `install` installs.
    pub paths: Vec<PathGlob>,
    /// The files that are installed where the service reads them.
    pub install: Vec<Install>,
    /// For a service of `services.toml`: its edits and links.
    pub declared_files: DeclaredFiles,
    /// argv that validates the staged tree before the exchange.
    pub check: Option<Vec<String>>,
    /// argv that makes the service read its files again.
    pub reload: Option<Vec<String>>,
    /// argv that checks the service after the reload.
    pub verify: Option<Vec<String>>,
    /// How the service is watched between changes; `None` if it is not.
    pub watch: Option<Watch>,
    /// After the reload the node must still reach a server that it reached before.
    pub stay_connected: bool,
    /// The installed files can run commands, so that changing them needs the `control` permission.
    pub runs_commands: bool,
    /// The files that cannot start anything, and need no `control`.
    pub data: Vec<PathGlob>,
    /// How long `verify` has to hold without a failure, within `timeout`. 0: it runs once, and that counts.
    pub settle: HumanDuration,
    /// For each command; for all runs of `verify` together.
    pub timeout: HumanDuration,
    /// The time to wait for further changes before the first command.
    pub debounce: HumanDuration,
    /// For a service of `services.toml`: what is installed if it is missing, …
    pub packages: Vec<String>,
    /// … and the systemd units that are enabled. `None`: those that `reload` names.
    pub units: Option<Vec<String>>,
    /// The services that reload before it.
    pub after: Vec<String>,
    /// For a service of `services.toml`: what its files need beside packages, …
    pub prerequisites: Prerequisites,
    /// … and what happens when it is no longer declared.
    pub on_removal: OnRemoval,
    /// For a service of `services.toml`: the commands that it or its recipe writes. [`commands::of`] returns all.
    pub commands: Commands,
}

/// How a service is watched between changes. The units that its `reload` names count, too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// argv that succeeds while the service works.
    pub health: Option<Vec<String>>,
    pub interval: HumanDuration,
    pub timeout: HumanDuration,
    /// Successes in a row that make a failing service healthy.
    pub rise: u32,
    /// Failures that make a service failing. A success offsets one of them.
    pub fall: u32,
}

/// A directory of the layers whose files are installed on the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Install {
    /// Relative to each layer: `nginx` for `default/nginx`, `n1/nginx`, …
    pub from: String,
    /// An absolute path without `.`, `..` and empty names.
    pub to: String,
    /// The names below `from` that are installed. `None`: all.
    pub files: Option<Vec<PathGlob>>,
    /// `user`, `user:group` or `:group`; the names are resolved on this machine. `None`: the agent's own.
    pub owner: Option<String>,
    /// Of files that are not executable in the repository. Executable ones, and directories, can also be
    /// executed by those who may read them.
    pub mode: FileMode,
    /// The directory is exchanged at once, and not file by file.
    pub whole: bool,
    /// The names below `to` that are generated, or belong to a package or to the host. `eccfg adopt` leaves them out.
    pub local: Vec<PathGlob>,
}

impl Install {
    /// Whether the entry is responsible for a path of the machine.
    pub fn covers(&self, path: &str) -> bool {
        let name = path.strip_prefix(&self.to).and_then(|rest| rest.strip_prefix('/'));
        name.is_some_and(|name| self.files.as_ref().is_none_or(|files| files.iter().any(|glob| glob.matches(name))))
    }
}

impl Service {
    /// True when the service uses one of the paths. Without `paths` those are the directories that it installs.
    pub fn follows<'a>(&self, changed: impl IntoIterator<Item = &'a str>) -> bool {
        let matchers: Vec<_> = self.paths.iter().map(|glob| glob.glob().compile_matcher()).collect();
        let installs = |path: &str| {
            let inner = path.split_once('/').map_or("", |(_, inner)| inner);
            self.paths.is_empty() && self.install.iter().any(|entry| is_within(inner, &entry.from))
        };
        changed.into_iter().any(|path| installs(path) || matchers.iter().any(|matcher| matcher.is_match(path)))
    }
}

const DEFAULT_MODE: FileMode = FileMode(0o644);
const DEFAULT_TIMEOUT: HumanDuration = HumanDuration::from_secs(30);
/// Old processes of a service answer for some milliseconds after a reload; one that dies of its new
/// configuration usually does so at once.
pub const DEFAULT_SETTLE: HumanDuration = HumanDuration::from_secs(1);
/// Commits often come in pairs; one reload covers both.
const DEFAULT_DEBOUNCE: HumanDuration = HumanDuration::from_millis(200);
/// With these, even a service that hangs is failing within 90 seconds.
const DEFAULT_WATCH: Watch = Watch {
    health: None,
    interval: HumanDuration::from_secs(30),
    timeout: HumanDuration::from_secs(10),
    rise: 2,
    fall: 3,
};

impl Schema for Agent {
    const KIND: DocumentKind = DocumentKind::Agent;
    type Raw = RawAgent;

    fn complete(document: &mut Document) -> Result<(), Mistakes> {
        crate::recipes::complete(document)?;
        declared_files::refuse_in_agent_toml(document)
    }

    fn resolve(raw: RawAgent, _: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let mut services: Vec<Service> = Vec::new();
        for (index, raw) in raw.service.unwrap_or_default().into_iter().enumerate() {
            let path = KeyPath::keys(["service"]).index(index);
            let service = resolve_service(raw, &path, check);
            if !service.name.is_empty() && services.iter().any(|other| other.name == service.name) {
                check.refuse(&path.key("name"), format!("two services are called \"{}\"", service.name));
            }
            services.push(service);
        }
        check_whole_directories(&services, check);
        declared_files::check_owners(&services, check);
        super::downloads::check_overlaps(&services, check);
        check_order(&services, check);
        prerequisites::check_removals(&services, check);
        Self { services, existing: raw.existing.unwrap_or_default() }
    }
}

fn resolve_service(raw: RawService, path: &KeyPath, check: &mut Checker<'_>) -> Service {
    match &raw.name {
        None => check.missing(path, "name"),
        Some(name) => {
            if let Some(reason) = names::item_name_error(name) {
                check.refuse(&path.key("name"), reason);
            }
        }
    }
    let watch = resolve_watch(&raw, path, check);
    let prerequisites = prerequisites::resolve(&raw, path, check);
    check_words(raw.units.as_deref(), "unit", ":-._@\\", &path.key("units"), check);
    let has_software =
        !prerequisites.is_empty() || raw.packages.iter().chain(&raw.units).any(|names| !names.is_empty());
    let declared_files = declared_files::resolve(&raw, path, check);
    let generated = databases::resolve(&raw, path, check);
    let timeout = raw.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let commands = commands::resolve(&raw, timeout, path, check);
    // An empty table counts too, because deleting the last edit or link leaves one.
    let has_files = raw.edits.is_some() || raw.links.is_some() || raw.install.iter().any(|entries| !entries.is_empty());
    let entries = raw.install.unwrap_or_default().into_iter().enumerate();
    let mut install: Vec<_> =
        entries.map(|(index, raw)| resolve_install(raw, &path.key("install").index(index), check)).collect();
    install.extend(generated);
    let paths = raw.paths.unwrap_or_default();
    let has_steps = raw.check.is_some() || raw.reload.is_some() || raw.verify.is_some();
    // A service that is only watched, or only has commands, needs no files.
    let works_without_files = raw.health.is_some() || raw.commands.is_some();
    let does_nothing = !has_steps && !works_without_files && !has_files && !has_software;
    if does_nothing && raw.packages.is_some() {
        declared_files::refuse_without_packages(path, check);
    } else {
        if paths.is_empty() && !has_files && !has_software && (has_steps || !works_without_files) {
            declared_files::refuse_without_files(path, check);
        }
        if does_nothing {
            check.refuse(path, "a service needs at least one of install, check, reload, verify and health");
        }
    }
    for (key, argv) in [("check", &raw.check), ("reload", &raw.reload), ("verify", &raw.verify)] {
        check_argv(argv.as_deref(), &path.key(key), check);
    }
    if timeout == HumanDuration::default() {
        check.refuse(&path.key("timeout"), "timeout must be more than 0");
    }
    if let Some(settle) = raw.settle
        && settle >= timeout
        && timeout != HumanDuration::default()
    {
        check.refuse_with_hint(
            &path.key("settle"),
            format!("verify cannot hold for {settle} within the timeout of {timeout}"),
            "settle must be shorter than timeout",
        );
    }
    // A file without the key may have a timeout that is shorter than the default.
    let half_timeout = HumanDuration::from(timeout.get() / 2);
    let settle = raw.settle.unwrap_or(DEFAULT_SETTLE.min(half_timeout));
    Service {
        name: raw.name.unwrap_or_default(),
        paths,
        install,
        declared_files,
        check: raw.check,
        reload: raw.reload,
        verify: raw.verify,
        watch,
        stay_connected: raw.stay_connected.unwrap_or(false),
        // A forgotten key must not make every committer root.
        runs_commands: raw.runs_commands.unwrap_or(true),
        data: raw.data.unwrap_or_default(),
        settle,
        timeout,
        debounce: raw.debounce.unwrap_or(DEFAULT_DEBOUNCE),
        packages: raw.packages.unwrap_or_default(),
        units: raw.units,
        after: raw.after.unwrap_or_default(),
        prerequisites,
        on_removal: raw.on_removal.unwrap_or_default(),
        commands,
    }
}

/// These names become arguments of apt and systemctl. To apt, a `-` at the end means removal.
pub(super) fn check_words(names: Option<&[String]>, what: &str, marks: &str, path: &KeyPath, check: &mut Checker<'_>) {
    for (index, name) in names.unwrap_or_default().iter().enumerate() {
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || marks.contains(c));
        if !is_plain || !name.starts_with(char::is_alphanumeric) || name.ends_with('-') {
            let shown = crate::location::shortened(name);
            check.refuse(&path.index(index), format!("\"{shown}\" is not the name of a {what}"));
        }
    }
}

fn check_order(services: &[Service], check: &mut Checker<'_>) {
    let keys: Vec<_> = services.iter().map(|service| (service.name.as_str(), service.after.as_slice())).collect();
    let (_, stuck) = super::service_order::order(&keys);
    if let Some(first) = stuck.first() {
        let names: Vec<&str> = stuck.iter().map(|at| keys[*at].0).collect();
        let path = KeyPath::keys(["service"]).index(*first).key("after");
        check.refuse(&path, format!("after forms a cycle among {}", names.join(", ")));
    }
}

fn resolve_watch(raw: &RawService, path: &KeyPath, check: &mut Checker<'_>) -> Option<Watch> {
    check_argv(raw.health.as_deref(), &path.key("health"), check);
    let watch = Watch {
        health: raw.health.clone(),
        interval: raw.health_interval.unwrap_or(DEFAULT_WATCH.interval),
        timeout: raw.health_timeout.unwrap_or(DEFAULT_WATCH.timeout.min(raw.timeout.unwrap_or(DEFAULT_TIMEOUT))),
        rise: raw.health_rise.unwrap_or(DEFAULT_WATCH.rise),
        fall: raw.health_fall.unwrap_or(DEFAULT_WATCH.fall),
    };
    for (key, is_zero) in [
        ("health_interval", watch.interval.get().is_zero()),
        ("health_timeout", raw.health_timeout == Some(HumanDuration::default())),
        ("health_rise", watch.rise == 0),
        ("health_fall", watch.fall == 0),
    ] {
        if is_zero {
            check.refuse(&path.key(key), format!("{key} must be more than 0"));
        }
    }
    raw.watch.unwrap_or(true).then_some(watch)
}

fn resolve_install(raw: RawInstall, path: &KeyPath, check: &mut Checker<'_>) -> Install {
    let from = raw.from.map(|from| resolve_layer_directory(&from, &path.key("from"), check));
    if from.is_none() {
        check.missing(path, "from");
    }
    let to = raw.to.map(|to| if to == "/" { to } else { to.trim_end_matches('/').to_owned() });
    match to.as_deref().map(|to| (to, to.strip_prefix('/'))) {
        None => check.missing(path, "to"),
        Some((_, Some(names))) if has_plain_names(names) => {}
        Some(("/", _)) => {
            check.refuse_with_hint(
                &path.key("to"),
                "files cannot be installed into /",
                "name a directory below /, such as /etc/nginx",
            );
        }
        Some((to, _)) => check.refuse_with_hint(
            &path.key("to"),
            format!("\"{to}\" is not the absolute path of a directory"),
            "write it from the root, without . and ..: \"/etc/nginx\"",
        ),
    }
    check_owner(raw.owner.as_deref(), &path.key("owner"), check);
    if raw.files.as_ref().is_some_and(Vec::is_empty) {
        check.refuse_with_hint(&path.key("files"), "this installs nothing", "[\"**\"] stands for all files");
    }
    let mode = raw.mode.unwrap_or(DEFAULT_MODE);
    if mode.0 & !0o777 != 0 || mode.0 & 0o400 == 0 {
        check.refuse_with_hint(
            &path.key("mode"),
            format!("files cannot have the mode {mode}"),
            "a mode must have only permission bits, and let the owner read: \"0644\", \"0640\", \"0600\"",
        );
    }
    Install {
        from: from.unwrap_or_default(),
        to: to.unwrap_or_default(),
        files: raw.files,
        owner: raw.owner,
        mode,
        whole: raw.whole.unwrap_or(false),
        local: raw.local.unwrap_or_default(),
    }
}

pub(super) fn resolve_layer_directory(from: &str, path: &KeyPath, check: &mut Checker<'_>) -> String {
    let from = from.trim_end_matches('/');
    // Alone, "default" may be meant for /etc/default.
    let has_layer = matches!(from.split_once('/'), Some(("default" | "global", _)));
    if !has_plain_names(from) || from.split('/').any(|name| name == ".git") || has_layer {
        check.refuse_with_hint(
            path,
            format!("\"{from}\" is not a directory of the layers"),
            "write \"nginx\" for default/nginx, global/nginx and those of the node and its groups",
        );
    }
    from.to_owned()
}

pub(super) fn check_owner(owner: Option<&str>, path: &KeyPath, check: &mut Checker<'_>) {
    let Some(owner) = owner else { return };
    let is_name = |name: &str| !name.contains(|c: char| c == ':' || c.is_whitespace() || c.is_control());
    let (user, group) = owner.split_once(':').unwrap_or((owner, ""));
    if (user.is_empty() && group.is_empty()) || !is_name(user) || !is_name(group) {
        check.refuse(path, "USER, USER:GROUP or :GROUP is expected");
    }
}

/// True for a relative path without `.`, `..` and empty names.
pub(super) fn has_plain_names(path: &str) -> bool {
    !path.contains('\0') && path.split('/').all(|name| !matches!(name, "" | "." | ".."))
}

/// A directory that is exchanged as a whole belongs to one entry: another one would change files in the
/// directory that is about to be replaced.
fn check_whole_directories(services: &[Service], check: &mut Checker<'_>) {
    let entries = |(at, service)| {
        let service: &Service = service;
        service.install.iter().enumerate().map(move |(index, entry)| (at, index, entry))
    };
    let all: Vec<(usize, usize, &Install)> =
        services.iter().enumerate().flat_map(entries).filter(|(.., entry)| !entry.to.is_empty()).collect();
    for &(at, index, whole) in all.iter().filter(|(.., entry)| entry.whole) {
        let overlaps = |other: &Install| is_within(&other.to, &whole.to) || is_within(&whole.to, &other.to);
        let other = all.iter().find(|(a, i, other)| (*a, *i) != (at, index) && overlaps(other));
        if let Some((other_at, _, other)) = other {
            let path = KeyPath::keys(["service"]).index(at).key("install").index(index).key("whole");
            let name = &services[*other_at].name;
            let message = format!("{} cannot be exchanged at once: {name} installs into {}", whole.to, other.to);
            check.refuse_with_hint(&path, message, "without `whole` files are exchanged one by one");
        }
    }
}

/// True if a path is a directory or something below it.
fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// An argv must name a program.
pub(crate) fn check_argv(argv: Option<&[String]>, path: &KeyPath, check: &mut Checker<'_>) {
    let Some(argv) = argv else { return };
    if argv.first().is_none_or(String::is_empty) {
        check.refuse_with_hint(
            path,
            "the array names no program",
            "write the program and its arguments: [\"nginx\", \"-t\"]",
        );
    }
    if argv.iter().any(|argument| argument.contains('\0')) {
        check.refuse(path, "an argument cannot contain a NUL character");
    }
}
