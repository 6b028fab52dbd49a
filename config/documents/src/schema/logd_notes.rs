//! What is valid in a `logd.toml` and probably a mistake: subscribers without a reader, and managers that
//! would write into one file if they share a directory.
//!
//! These are notes, never refusals: a program may read as a subscriber, a manager may be added later, and
//! managers with disks of their own do not meet.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::logd::{Logd, Manager};
use super::path_pattern::PathPiece;
use crate::location::KeyPath;
use crate::{Effective, Mistake};

/// Logs that a note names; the others are counted.
const NAMED: usize = 3;

struct Note {
    /// The key that it is about.
    key: KeyPath,
    message: String,
    hint: String,
}

/// The notes about an effective document, each at its key. `before` is the document that it replaces.
pub fn mistakes(effective: &Effective, before: Option<&Effective>, context: &Context<'_>) -> Vec<Mistake> {
    let load = |effective: &Effective| super::resolve::<Logd>(effective, context).ok();
    let Some(logd) = load(effective) else { return Vec::new() };
    let notes = notes(&logd, before.and_then(load).as_ref(), context);
    notes.into_iter().map(|note| effective.mistake(&note.key, note.message).with_hint(note.hint)).collect()
}

/// The notes about a document. `before` is the one that it replaces.
fn notes(logd: &Logd, before: Option<&Logd>, context: &Context<'_>) -> Vec<Note> {
    let mut notes = unread(logd, context);
    notes.extend(before.into_iter().flat_map(|before| left_behind(logd, before, context)));
    notes.extend(meeting(logd, context));
    notes.extend(unlisted(logd, context));
    notes
}

/// The nodes of the subcluster, and "" for one without settings of its own.
fn nodes<'a>(context: &'a Context<'_>) -> impl Iterator<Item = &'a str> {
    let own = context.cluster.nodes.values().filter(|node| node.subcluster == context.subcluster);
    own.map(|node| node.name.as_str()).chain([""])
}

/// Configured subscribers that no manager and no sink reads as, with their logs.
fn unread(logd: &Logd, context: &Context<'_>) -> Vec<Note> {
    let mut without_reader: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, log) in &logd.logs {
        let has = |subscriber: &str| log.subscribers.contains(subscriber);
        for subscriber in &log.subscribers {
            if !nodes(context).any(|node| logd.reader_of(node, name, subscriber, has).is_some()) {
                without_reader.entry(subscriber).or_default().push(name);
            }
        }
    }
    let note = |(subscriber, logs): (&str, Vec<&str>)| {
        let key = KeyPath::keys(["log", logs[0], "subscribers"]);
        let message = format!(
            "no manager and no sink reads as \"{subscriber}\": {} kept for it up to max_backlog",
            listed(&logs, "is", "are")
        );
        let hint = format!(
            "name in subscribers only what reads the log, [] for nothing; a program reads with `logd read {} --subscriber {subscriber}`",
            logs[0]
        );
        Note { key, message, hint }
    };
    without_reader.into_iter().map(note).collect()
}

/// Subscribers that a log no longer names. The nodes keep them, with everything that they have not read.
fn left_behind(logd: &Logd, before: &Logd, context: &Context<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    for (name, log) in &logd.logs {
        let Some(former) = before.logs.get(name) else { continue };
        let has = |subscriber: &str| log.subscribers.contains(subscriber) || former.subscribers.contains(subscriber);
        for subscriber in former.subscribers.difference(&log.subscribers) {
            if nodes(context).any(|node| logd.reader_of(node, name, subscriber, has).is_some()) {
                continue;
            }
            notes.push(Note {
                key: KeyPath::keys(["log", name, "subscribers"]),
                message: format!(
                    "the nodes still keep the log {name} for \"{subscriber}\", which no manager and no sink reads as"
                ),
                hint: format!("`logd subscriber remove {subscriber} --log {name}` on a manager or voter ends that"),
            });
        }
    }
    notes
}

/// Pairs of managers that write lines into the same file, if they have the same disk.
fn meeting(logd: &Logd, context: &Context<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    let managers: Vec<(&String, &Manager)> = logd.managers.iter().collect();
    for (index, (name, manager)) in managers.iter().enumerate() {
        for (other_name, other) in &managers[..index] {
            let stem = |name: &str, manager: &Manager| manager.logfile.of_manager(name).stem(|_| None);
            if stem(name, manager) != stem(other_name, other) || !share_a_file(manager, other, context) {
                continue;
            }
            notes.push(Note {
                key: KeyPath::keys(["managers", name]),
                message: format!("{other_name} and {name} write the same files, if their directory is shared"),
                hint: "on a shared directory the second one waits; %{m} in logfile is the manager's name".into(),
            });
        }
    }
    notes
}

/// True if two managers with one pattern read lines that belong to one file.
fn share_a_file(one: &Manager, other: &Manager, context: &Context<'_>) -> bool {
    let pulls = |manager: &Manager, node: &str| manager.nodes.get(node).is_none_or(|node| node.pull);
    let reads = |manager: &Manager| -> BTreeSet<String> {
        let read = context.cluster.nodes.values().filter(|node| pulls(manager, &node.name));
        let file_of = |piece: &PathPiece| one.logfile.has(piece);
        // Nodes whose lines are in the same file count as one.
        let names = read.map(|node| match (file_of(&PathPiece::Node), file_of(&PathPiece::Subcluster)) {
            (true, _) => node.name.clone(),
            (false, true) => node.subcluster.clone(),
            (false, false) => String::new(),
        });
        names.collect()
    };
    context.cluster.nodes.is_empty() || !reads(one).is_disjoint(&reads(other))
}

/// Managers in a cluster whose `cluster.toml` names no node. In others, unknown names are noted everywhere.
fn unlisted(logd: &Logd, context: &Context<'_>) -> Vec<Note> {
    let unlisted = logd.managers.keys().filter(|_| context.cluster.nodes.is_empty());
    let note = |name: &String| Note {
        key: KeyPath::keys(["managers", name]),
        message: format!("global/cluster.toml does not name {name}: managers read the nodes that it names"),
        hint: format!("add [node.{name}] with its address, and every node whose logs it should read"),
    };
    unlisted.map(note).collect()
}

/// "the logs a, b, c and 2 more are", "the log a is".
fn listed(names: &[&str], one: &str, many: &str) -> String {
    let shown = names[..names.len().min(NAMED)].join(", ");
    match names.len() {
        1 => format!("the log {shown} {one}"),
        count if count <= NAMED => format!("the logs {shown} {many}"),
        count => format!("the logs {shown} and {} more {many}", count - NAMED),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{MemoryFiles, NodeConf};

    const CLUSTER: &str = "[node.n1]\n[node.n2]\n[node.m1]\n[node.m2]\n";

    /// The notes about a document that replaces another one, without their hints.
    fn noted(cluster: &str, before: &str, now: &str) -> Vec<String> {
        let load = |text: &str| {
            let files = MemoryFiles::from_texts([("global/cluster.toml", cluster), ("default/logd.toml", text)]);
            let conf = NodeConf::read(&files, "m1", Some("default")).unwrap();
            (conf.load::<Logd>().unwrap(), conf.cluster().clone())
        };
        let ((now, cluster), (before, _)) = (load(now), load(before));
        let context = Context { cluster: &cluster, subcluster: "default", node: Some("m1") };
        let notes = notes(&now, Some(&before), &context);
        notes.into_iter().map(|note| format!("{}: {}", note.key, note.message)).collect()
    }

    #[test]
    fn subscribers_without_reader_are_noted() {
        let manager = "[managers.m1]\n";
        assert_eq!(noted(CLUSTER, manager, &format!("{manager}[log.a]\n")), [""; 0]);
        let unread = noted(CLUSTER, "", "[log.a]\n[log.b]\n");
        assert_eq!(
            unread,
            [
                "log.a.subscribers: no manager and no sink reads as \"master\": the logs a, b are kept for it up to max_backlog"
            ]
        );
        let own = format!("{manager}[log.a]\nsubscribers = [\"m1\"]\n");
        let left = noted(CLUSTER, &format!("{manager}[log.a]\n"), &own);
        assert_eq!(
            left,
            ["log.a.subscribers: the nodes still keep the log a for \"master\", which no manager and no sink reads as"]
        );
        assert_eq!(noted(CLUSTER, &own, &own), [""; 0]);
    }

    #[test]
    fn managers_that_can_meet_are_noted() {
        let conf = |logfile: &str, more: &str| {
            format!(
                "[log.a]\nsubscribers = [\"m1\", \"m2\"]\n[managers.m1]\nlogfile = \"{logfile}\"\n[managers.m2]\nlogfile = \"{logfile}\"\n{more}"
            )
        };
        let meet = "managers.m2: m1 and m2 write the same files, if their directory is shared";
        let split = "[managers.m1.node]\nn2.pull = false\nm2.pull = false\n[managers.m2.node]\nn1.pull = false\nm1.pull = false\n";
        for (logfile, more, notes) in [
            ("/san/%F/%{l}/%{n}", "", vec![meet]),
            ("/san/%F/%{l}/%{m}.%{n}", "", vec![]),
            ("/san/%F/%{l}/%{n}", split, vec![]),
            ("/san/%F/%{l}", split, vec![meet]),
        ] {
            assert_eq!(noted(CLUSTER, "", &conf(logfile, more)), notes, "{logfile}");
        }
    }

    /// Momentum's example of east and west managers, which both read as `master`.
    #[test]
    fn managers_of_different_nodes_may_read_as_master() {
        let conf = "[log.a]\n[managers.m1.node]\nn2.pull = false\nm2.pull = false\n[managers.m2.node]\nn1.pull = false\nm1.pull = false\n";
        assert_eq!(noted(CLUSTER, "", conf), [""; 0]);
        let more = format!("{CLUSTER}[node.n3]\n");
        let files = MemoryFiles::from_texts([("global/cluster.toml", more.as_str()), ("default/logd.toml", conf)]);
        let refused = NodeConf::read(&files, "m1", Some("default")).unwrap().load::<Logd>().unwrap_err().to_string();
        assert!(refused.contains("both read the log a as \"master\""), "{refused}");
    }

    #[test]
    fn manager_outside_of_cluster_toml_is_noted() {
        let noted = noted("", "", "[log.a]\n[managers.m1]\n");
        assert!(noted[0].contains("global/cluster.toml does not name m1"), "{noted:?}");
    }
}
