//! `logd.toml`: the logs of a node, the managers that aggregate them, and the sinks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::values::FileMode;
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::KeyPath;
use ec_wire::names;
use ec_wire::units::{HumanDuration, HumanSize};

pub use super::log_input::{ContainerFormat, FilePattern, Input, Multiline};
use super::log_sink::resolve_sinks;
pub use super::log_sink::{HttpUrl, RawSink, Sink, SinkUrl, TooLarge};
pub use super::path_pattern::{PathPattern, PathPiece};

/// The subscriber that a manager reads as when a journal has none with the manager's name.
pub const MASTER: &str = "master";

/// `logd.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawLogd {
    pub log: Option<BTreeMap<String, RawLog>>,
    pub managers: Option<BTreeMap<String, RawManager>>,
    pub sinks: Option<BTreeMap<String, RawSink>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawLog {
    pub input: Option<Input>,
    pub exclude: Option<Vec<FilePattern>>,
    pub multiline: Option<Multiline>,
    pub original: Option<bool>,
    pub origin: Option<bool>,
    pub container: Option<ContainerFormat>,
    pub text: Option<PathPattern>,
    pub subscribers: Option<Vec<String>>,
    pub max_backlog: Option<HumanSize>,
    pub at_limit: Option<AtLimit>,
    pub mode: Option<JournalMode>,
    pub max_line: Option<HumanSize>,
    pub keep: Option<HumanDuration>,
    pub retention: Option<HumanDuration>,
    pub max_quiet: Option<HumanDuration>,
    pub max_connections: Option<u32>,
}

/// What happens when a log reaches `max_backlog`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AtLimit {
    /// The oldest records are dropped; their number is logged.
    #[default]
    DropOldest,
    /// Writers block.
    Block,
}

/// When a line is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JournalMode {
    /// After fsync.
    #[default]
    Safe,
    /// After write.
    Fast,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawManager {
    pub subscriber: Option<String>,
    pub logfile: Option<PathPattern>,
    pub file_mode: Option<FileMode>,
    pub dir_mode: Option<FileMode>,
    pub max_open: Option<u32>,
    pub max_idle: Option<HumanDuration>,
    pub compress: Option<Compression>,
    pub retention: Option<HumanDuration>,
    pub max_size: Option<HumanSize>,
    pub node: Option<BTreeMap<String, RawManagerNode>>,
}

/// The compression of completed files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    Gzip,
    Zstd,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawManagerNode {
    pub pull: Option<bool>,
    pub subscriber: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Logd {
    pub logs: BTreeMap<String, Log>,
    /// By the name of their node.
    pub managers: BTreeMap<String, Manager>,
    pub sinks: BTreeMap<String, Sink>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Log {
    /// `None` for a log that gets its lines only from `logd send`.
    pub input: Option<Input>,
    /// Files that match the input and are not read.
    pub exclude: Vec<FilePattern>,
    /// Which lines are kept together.
    pub multiline: Option<Multiline>,
    /// Syslog lines name their sender and contain the original message.
    pub original: bool,
    /// Lines name their followed file, or their unit of systemd.
    pub origin: bool,
    /// The input has the output of containers, whose lines are unwrapped and joined.
    pub container: Option<ContainerFormat>,
    /// The file of a plain text copy.
    pub text: Option<PathPattern>,
    /// The subscribers of the journal.
    pub subscribers: BTreeSet<String>,
    /// The largest backlog of a subscriber.
    pub max_backlog: HumanSize,
    pub at_limit: AtLimit,
    /// When a line is acknowledged.
    pub mode: JournalMode,
    /// The longest line that is accepted.
    pub max_line: HumanSize,
    /// The retention of records in a journal without subscribers.
    pub keep: HumanDuration,
    /// Replaces the managers' retention for the files of this log.
    pub retention: Option<HumanDuration>,
    /// How long a followed file may be quiet before its writer is no longer waited for: a renamed file is closed
    /// then, and an unfinished line counts as complete.
    pub max_quiet: HumanDuration,
    /// The concurrent connections of each of its sockets.
    pub max_connections: u32,
}

/// A node that aggregates the logs of others.
#[derive(Debug, Clone, PartialEq)]
pub struct Manager {
    /// The subscriber it reads journals as.
    pub subscriber: String,
    /// The files it writes.
    pub logfile: PathPattern,
    pub file_mode: FileMode,
    pub dir_mode: FileMode,
    /// The number of files that may be open.
    pub max_open: u32,
    /// The time without lines after which a file is closed.
    pub max_idle: HumanDuration,
    /// The compression of completed files.
    pub compress: Compression,
    /// The retention of completed files; `None`: unlimited.
    pub retention: Option<HumanDuration>,
    /// The size of all files beyond which the oldest completed ones are deleted; `None`: unlimited.
    pub max_size: Option<HumanSize>,
    /// Overrides for single nodes.
    pub nodes: BTreeMap<String, ManagerNode>,
}

/// A manager's overrides for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerNode {
    /// False: the manager reads nothing from this node.
    pub pull: bool,
    /// Replaces the manager's subscriber on this node.
    pub subscriber: Option<String>,
}

impl Manager {
    /// All subscribers that it reads journals as, except for `master`.
    pub(super) fn subscribers(&self) -> impl Iterator<Item = &str> {
        let overrides = self.nodes.values().filter_map(|node| node.subscriber.as_deref());
        overrides.chain([self.subscriber.as_str()])
    }

    /// The subscriber that it reads a journal of a node as: its own if the journal has it, else `master` if
    /// the journal has that; `None` when it does not read the journal.
    pub fn reads_as<'a>(&'a self, node: &str, log: &'a Log) -> Option<&'a str> {
        self.reads_among(node, |name| log.subscribers.contains(name))
    }

    /// The same for a journal whose subscribers differ from the configured ones.
    pub fn reads_among(&self, node: &str, has: impl Fn(&str) -> bool) -> Option<&str> {
        let overrides = self.nodes.get(node);
        if overrides.is_some_and(|overrides| !overrides.pull) {
            return None;
        }
        let own = overrides.and_then(|overrides| overrides.subscriber.as_deref()).unwrap_or(&self.subscriber);
        [own, MASTER].into_iter().find(|name| has(name))
    }
}

impl Logd {
    /// The manager or sink that reads a log of a node as a subscriber, if the journal has the subscribers for
    /// which `has` returns true.
    pub fn reader_of(&self, node: &str, log: &str, subscriber: &str, has: impl Fn(&str) -> bool) -> Option<&str> {
        let managers = self.managers.iter().filter(|(_, manager)| manager.reads_among(node, &has) == Some(subscriber));
        let sinks = self.sinks.iter().filter(|(_, sink)| sink.subscriber == subscriber && sink.accepts(log));
        managers.map(|(name, _)| name.as_str()).chain(sinks.map(|(name, _)| name.as_str())).next()
    }
}

impl Schema for Logd {
    const KIND: DocumentKind = DocumentKind::Logd;
    type Raw = RawLogd;

    fn resolve(raw: RawLogd, context: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let logs = resolve_logs(raw.log.unwrap_or_default(), check);
        let mut managers = BTreeMap::new();
        for (name, raw) in raw.managers.unwrap_or_default() {
            let path = KeyPath::keys(["managers", &name]);
            if !context.knows(&name) {
                check.unknown_node(&path, &name, context);
            }
            if context.cluster.nodes.get(&name).is_some_and(|node| node.pool.is_some()) {
                check.refuse(&path, "a member of a pool cannot be a manager, because its logs would go with it");
            }
            let manager = resolve_manager(&name, raw, &path, context, check);
            managers.insert(name, manager);
        }
        check_readers(&logs, &managers, context, check);
        check_retentions(&logs, &managers, check);
        let sinks = resolve_sinks(raw.sinks.unwrap_or_default(), &logs, &managers, check);
        Self { logs, managers, sinks }
    }
}

fn resolve_logs(raw: BTreeMap<String, RawLog>, check: &mut Checker<'_>) -> BTreeMap<String, Log> {
    let mut inputs: BTreeMap<String, String> = BTreeMap::new();
    let mut logs = BTreeMap::new();
    for (name, raw) in raw {
        let path = KeyPath::keys(["log", &name]);
        if let Some(reason) = names::item_name_error(&name) {
            check.refuse(&path, reason);
        }
        // Two logs with the same socket or pipe would each get a part of the lines.
        if let Some(input) = raw.input.as_ref().filter(|input| input.is_exclusive())
            && let Some(other) = inputs.insert(input.to_string(), name.clone())
        {
            check.refuse(&path.key("input"), format!("the log \"{other}\" has the same input"));
        }
        check_no_manager(&path, &raw, check);
        // The lines of containers can be joined, whatever their input is.
        let multiline = raw.multiline.as_ref().filter(|_| raw.container.is_none());
        for (key, input) in [
            ("exclude", raw.exclude.as_ref().map(|_| "file:…")),
            ("max_quiet", raw.max_quiet.map(|_| "file:…")),
            ("multiline", multiline.map(|_| "file:…, fifo:… or unix:…")),
            ("original", raw.original.map(|_| "syslog:…")),
            ("origin", raw.origin.map(|_| "file:… or journald")),
            ("container", raw.container.map(|_| "file:… or journald")),
        ] {
            if let Some(input) = input.filter(|_| !raw.input.as_ref().is_some_and(|input| input.takes(key))) {
                check.refuse(&path.key(key), format!("{key} has an effect only with input = \"{input}\""));
            }
        }
        let subscribers = resolve_subscribers(raw.subscribers, &path.key("subscribers"), check);
        let max_backlog = raw.max_backlog.unwrap_or(HumanSize::from_gib(10));
        if max_backlog < HumanSize::from_mib(1) {
            check.refuse(&path.key("max_backlog"), "max_backlog must be at least 1MiB");
        }
        let max_line = raw.max_line.unwrap_or(HumanSize::from_kib(64));
        if max_line < HumanSize::from_bytes(128) || max_line > HumanSize::from_mib(16) {
            check.refuse(&path.key("max_line"), "max_line must be between 128B and 16MiB");
        }
        check_retention(raw.retention, &path, check);
        let max_quiet = raw.max_quiet.unwrap_or(HumanDuration::from_days(1));
        if max_quiet < HumanDuration::from_secs(5) {
            check.refuse(&path.key("max_quiet"), "max_quiet must be at least 5s");
        }
        if raw.max_connections == Some(0) {
            check.refuse(&path.key("max_connections"), "max_connections must be at least 1");
        }
        logs.insert(
            name,
            Log {
                input: raw.input,
                exclude: raw.exclude.unwrap_or_default(),
                multiline: raw.multiline,
                original: raw.original.unwrap_or_default(),
                origin: raw.origin.unwrap_or_default(),
                container: raw.container,
                text: raw.text,
                subscribers,
                max_backlog,
                at_limit: raw.at_limit.unwrap_or_default(),
                mode: raw.mode.unwrap_or_default(),
                max_line,
                keep: raw.keep.unwrap_or(HumanDuration::from_days(1)),
                retention: raw.retention,
                max_quiet,
                max_connections: raw.max_connections.unwrap_or(1_024),
            },
        );
    }
    logs
}

fn check_retention(retention: Option<HumanDuration>, path: &KeyPath, check: &mut Checker<'_>) {
    if retention.is_some_and(|retention| retention < HumanDuration::from_secs(3_600)) {
        check.refuse(&path.key("retention"), "retention must be at least 1h");
    }
}

/// Files are removed as a whole, so a log with a retention of its own needs files of its own.
fn check_retentions(logs: &BTreeMap<String, Log>, managers: &BTreeMap<String, Manager>, check: &mut Checker<'_>) {
    let Some((mixing, _)) = managers.iter().find(|(_, manager)| !manager.logfile.has(&PathPiece::Log)) else { return };
    for (name, _) in logs.iter().filter(|(_, log)| log.retention.is_some()) {
        let message = format!("the manager {mixing} writes all logs to the same files, which have one retention");
        let hint = format!("put %{{l}} into managers.{mixing}.logfile");
        check.refuse_with_hint(&KeyPath::keys(["log", name]).key("retention"), message, hint);
    }
}

/// Only managers write files of a manager.
fn check_no_manager(path: &KeyPath, raw: &RawLog, check: &mut Checker<'_>) {
    let input = match &raw.input {
        Some(Input::Unix(path) | Input::File(path) | Input::Fifo(path) | Input::SyslogUnix(path)) => Some(path),
        _ => None,
    };
    for (key, _) in [("input", input), ("text", raw.text.as_ref())]
        .iter()
        .filter(|(_, pattern)| pattern.is_some_and(|pattern| pattern.has(&PathPiece::Manager)))
    {
        check.refuse(&path.key(key), "%{m} is the manager that writes a file; it belongs to managers.NODE.logfile");
    }
}

fn resolve_subscribers(raw: Option<Vec<String>>, path: &KeyPath, check: &mut Checker<'_>) -> BTreeSet<String> {
    let Some(written) = raw else { return [MASTER.to_owned()].into() };
    let mut subscribers = BTreeSet::new();
    for (index, name) in written.into_iter().enumerate() {
        let path = path.index(index);
        if let Some(reason) = names::item_name_error(&name) {
            check.refuse(&path, reason);
        } else if subscribers.contains(&name) {
            check.refuse(&path, format!("the subscriber \"{name}\" is listed twice"));
        }
        subscribers.insert(name);
    }
    subscribers
}

fn resolve_manager(
    name: &str,
    raw: RawManager,
    path: &KeyPath,
    context: &Context<'_>,
    check: &mut Checker<'_>,
) -> Manager {
    if let Some(reason) = raw.subscriber.as_deref().and_then(names::item_name_error) {
        check.refuse(&path.key("subscriber"), reason);
    }
    if raw.max_open == Some(0) {
        check.refuse(&path.key("max_open"), "max_open must be at least 1");
    }
    check_retention(raw.retention, path, check);
    if raw.max_size.is_some_and(|size| size < HumanSize::from_mib(1)) {
        check.refuse(&path.key("max_size"), "max_size must be at least 1MiB");
    }
    let mut nodes = BTreeMap::new();
    for (node, raw) in raw.node.unwrap_or_default() {
        let path = path.key("node").key(&node);
        if !context.knows(&node) {
            check.unknown_node(&path, &node, context);
        }
        if let Some(reason) = raw.subscriber.as_deref().and_then(names::item_name_error) {
            check.refuse(&path.key("subscriber"), reason);
        }
        if raw.pull == Some(false) && raw.subscriber.is_some() {
            check.refuse(&path.key("subscriber"), "subscriber has no effect with pull = false");
        }
        nodes.insert(node, ManagerNode { pull: raw.pull.unwrap_or(true), subscriber: raw.subscriber });
    }
    Manager {
        subscriber: raw.subscriber.unwrap_or_else(|| name.to_owned()),
        logfile: raw.logfile.unwrap_or_else(PathPattern::default_logfile),
        file_mode: raw.file_mode.unwrap_or(FileMode(0o640)),
        dir_mode: raw.dir_mode.unwrap_or(FileMode(0o755)),
        max_open: raw.max_open.unwrap_or(1_024),
        max_idle: raw.max_idle.unwrap_or(HumanDuration::from_secs(60)),
        compress: raw.compress.unwrap_or_default(),
        retention: raw.retention,
        max_size: raw.max_size,
        nodes,
    }
}

/// Refuses two readers of one subscriber: each would get a part of the records. All nodes without overrides
/// are alike, so they are checked once, as the node "". Without such nodes it is a note: one may be added.
fn check_readers(
    logs: &BTreeMap<String, Log>,
    managers: &BTreeMap<String, Manager>,
    context: &Context<'_>,
    check: &mut Checker<'_>,
) {
    let overridden: BTreeSet<&str> =
        managers.values().flat_map(|manager| manager.nodes.keys().map(String::as_str)).collect();
    let own: Vec<_> = context.cluster.nodes.values().filter(|node| node.subcluster == context.subcluster).collect();
    let plain = own.is_empty() || own.iter().any(|node| !overridden.contains(node.name.as_str()));
    let mut reported = BTreeSet::new();
    for (log_name, log) in logs {
        for node in overridden.iter().copied().chain([""]) {
            let mut readers: BTreeMap<&str, &str> = BTreeMap::new();
            for (name, manager) in managers {
                let Some(subscriber) = manager.reads_as(node, log) else { continue };
                let Some(other) = readers.insert(subscriber, name) else { continue };
                if !reported.insert((name, other)) {
                    continue;
                }
                let message = format!(
                    "the managers {other} and {name} both read the log {log_name} as \"{subscriber}\"; a subscriber can have one reader only"
                );
                let hint = format!(
                    "name {other} and {name} in log.{log_name}.subscribers, so that each reads under its own name"
                );
                let path = KeyPath::keys(["managers", name]);
                if node.is_empty() && !plain {
                    check.note_about_unknown(&path, format!("on further nodes, {message}"), hint);
                } else {
                    check.refuse_with_hint(&path, message, hint);
                }
            }
        }
    }
}
