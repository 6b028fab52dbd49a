//! What needs a person about logs: full disks and backlogs, readers that are behind, and what logd reports itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::api::daemons::logd::{LogStatus, NodeLogs, NoteCode};
use cluster::command_line::shell_word;
use ecconfigd_api::terms::coarse;

use crate::parts::{Concern, Tone, names};

/// A reader that is so far behind is a problem.
pub(crate) const LATE_S: u64 = 300;
/// The daemon of counts reads the journals of its node under this name, and any manager under the other one.
const COUNTS: &str = "cidr";
const MANAGERS: &str = "master";

/// The same on many nodes is one problem. `reachable` says whether a node's logd runs, so that the others should
/// reach it.
pub(crate) fn concerns(nodes: &[NodeLogs], reachable: impl Fn(&str) -> bool) -> Vec<Concern> {
    let mut found = stopped(nodes);
    found.extend(late(nodes));
    found.extend(unreached(nodes.iter().filter(|node| reachable(&node.node))));
    found.extend(noted(nodes));
    found
}

fn concern(tone: Tone, what: String, why: impl Into<String>, remedy: impl Into<String>) -> Concern {
    Concern { tone, what, why: Some(why.into()), remedy: remedy.into(), link: "/logs".into() }
}

fn journals(nodes: &[NodeLogs]) -> impl Iterator<Item = (&str, &LogStatus)> {
    nodes.iter().flat_map(|node| node.logs.iter().map(|journal| (node.node.as_str(), journal)))
}

/// Logs that take no more lines.
pub(super) fn stopped(nodes: &[NodeLogs]) -> Vec<Concern> {
    let full: BTreeSet<&str> = journals(nodes).filter(|(_, journal)| journal.full).map(|(node, _)| node).collect();
    let mut blocked: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, journal) in journals(nodes).filter(|(_, journal)| journal.blocked) {
        blocked.entry(&journal.log).or_default().push(node);
    }
    let full = (!full.is_empty()).then(|| {
        let full: Vec<&str> = full.into_iter().collect();
        concern(
            Tone::Bad,
            format!("The disk is full on {}: logs take no more lines", names(&full)),
            "Programs that write to a log may wait for it.",
            "Free disk space there: `df -h` names the full disk. The logs then go on by themselves.",
        )
    });
    let blocked = blocked.into_iter().map(|(log, nodes)| {
        concern(
            Tone::Bad,
            format!("The log {log} takes no more lines on {}", names(&nodes)),
            "Its readers are so far behind that its backlog is full.",
            "Start the reader that is behind. With `at_limit = \"drop-oldest\"` in `logd.toml`, lines would be lost \
             instead.",
        )
    });
    full.into_iter().chain(blocked).collect()
}

fn late(nodes: &[NodeLogs]) -> Vec<Concern> {
    let mut behind: BTreeMap<(&str, &str), (u64, Vec<&str>)> = BTreeMap::new();
    for (node, journal) in journals(nodes) {
        for reader in journal.subscribers.iter().filter(|reader| reader.seconds >= LATE_S) {
            let (most, late_with) = behind.entry((&reader.name, &journal.log)).or_default();
            *most = reader.seconds.max(*most);
            late_with.push(node);
        }
    }
    let is_node = |reader: &str| nodes.iter().any(|node| node.node == reader);
    let problem = |((reader, log), (most, nodes)): ((&str, &str), (u64, Vec<&str>))| {
        let remedy = match reader {
            COUNTS => "See that cidr runs there: `systemctl status cidr`.".to_owned(),
            MANAGERS => "See that logd runs on the manager, `systemctl status logd`, and reaches the nodes.".to_owned(),
            manager if is_node(manager) => {
                format!("See that logd runs on {manager}, `systemctl status logd`, and reaches the nodes.")
            }
            other => format!(
                "Start the program or the sink that reads as {other}. If there is none, `logd subscriber remove {} \
                 --log {}` ends that.",
                shell_word(other),
                shell_word(log)
            ),
        };
        let most = coarse(Duration::from_secs(most));
        let what = format!("{reader} is {most} behind with the log {log} of {}", names(&nodes));
        concern(Tone::Bad, what, "No line is lost until the backlog is full.", remedy)
    };
    behind.into_iter().map(problem).collect()
}

/// Daemons that run and that the others cannot reach. Hundreds may have one cause.
fn unreached<'a>(nodes: impl Iterator<Item = &'a NodeLogs>) -> Option<Concern> {
    let (unreached, errors): (Vec<&str>, Vec<&str>) =
        nodes.filter_map(|node| Some((node.node.as_str(), node.error.as_deref()?))).unzip();
    Some(concern(
        Tone::Bad,
        format!("The logs of {} cannot be read", names(&unreached)),
        *errors.first()?,
        "See that the other nodes reach the port of logd there, 4802 by default.",
    ))
}

/// What logd reports itself, such as files that it may not read. Each file of a directory may be a problem.
fn noted(nodes: &[NodeLogs]) -> Option<Concern> {
    let noted: Vec<&NodeLogs> = nodes.iter().filter(|node| unreported_notes(node).next().is_some()).collect();
    let texts: BTreeSet<&str> = noted.iter().copied().flat_map(unreported_notes).collect();
    let first = texts.first()?;
    let more = texts.len() - 1;
    let (remedy, why) = match more {
        0 => ("Mend what it names: it then ends by itself.", (*first).to_owned()),
        _ => (
            "Mend what they name: they then end by themselves. The page of the logs has all.",
            format!("{first} … and {more} more"),
        ),
    };
    let names_of: Vec<&str> = noted.iter().map(|node| node.node.as_str()).collect();
    Some(concern(Tone::Warn, format!("logd reports problems on {}", names(&names_of)), why, remedy))
}

/// The notes of a node without a refused configuration, which its report has, too.
fn unreported_notes(node: &NodeLogs) -> impl Iterator<Item = &str> {
    let notes = node.notes.iter().map(String::as_str);
    notes.filter(|note| node.code_of(note) != Some(NoteCode::ConfigurationRefused))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn node(name: &str, more: Value) -> NodeLogs {
        let mut node = json!({ "node": name, "logs": [] });
        node.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(node).unwrap()
    }

    fn behind(reader: &str, seconds: u64) -> Value {
        let reader = json!({ "name": reader, "records": 1, "bytes": 1, "seconds": seconds, "dropped": 0 });
        json!({ "logs": [{ "log": "mail", "subscribers": [reader] }] })
    }

    /// Each state with the sentence and the remedy that the overview has for it.
    #[test]
    fn every_state_has_its_sentence_and_remedy() {
        let log = |state: &str| json!({ "logs": [{ "log": "mail", state: true }] });
        let cases = [
            (log("full"), "The disk is full on n1: logs take no more lines", "`df -h`"),
            (log("blocked"), "The log mail takes no more lines on n1", "`at_limit = \"drop-oldest\"`"),
            (behind("n1", 301), "n1 is 5m behind with the log mail of n1", "logd runs on n1, `systemctl status logd`"),
            (
                behind("master", 600),
                "master is 10m behind with the log mail of n1",
                "on the manager, `systemctl status logd`",
            ),
            (behind("cidr", 600), "cidr is 10m behind with the log mail of n1", "`systemctl status cidr`"),
            (
                behind("billing", 600),
                "billing is 10m behind with the log mail of n1",
                "`logd subscriber remove billing --log mail`",
            ),
            (
                behind("a;b", 600),
                "a;b is 10m behind with the log mail of n1",
                "`logd subscriber remove 'a;b' --log mail`",
            ),
            (json!({ "error": "refused" }), "The logs of n1 cannot be read", "port of logd"),
            (
                json!({ "notes": ["a cannot be read", "the configuration is refused: b"] }),
                "logd reports problems on n1",
                "then ends by itself",
            ),
        ];
        for (state, sentence, remedy) in cases {
            let found = concerns(&[node("n1", state)], |_| true);
            let [only] = &found[..] else { panic!("{sentence}: {found:?}") };
            assert_eq!(only.what, sentence);
            assert!(only.remedy.contains(remedy) && only.link == "/logs", "{only:?}");
        }
        assert_eq!(
            concerns(&[node("n1", behind("n1", 299)), node("n2", json!({ "error": "off" }))], |name| name == "n1"),
            []
        );
    }

    #[test]
    fn same_on_many_nodes_is_one_problem() {
        let notes = json!({ "notes": ["a cannot be read", "b cannot be read"] });
        let nodes = [
            node("n1", behind("m1", 600)),
            node("n2", behind("m1", 1200)),
            node("n3", notes.clone()),
            node("n4", notes),
        ];
        let found = concerns(&nodes, |_| true);
        let what: Vec<&str> = found.iter().map(|concern| concern.what.as_str()).collect();
        assert_eq!(what, ["m1 is 20m behind with the log mail of n1 and n2", "logd reports problems on n3 and n4"]);
        assert_eq!(found[1].why.as_deref(), Some("a cannot be read … and 1 more"));
    }
}
