//! `logd logs`: the content of the journals and the lag of their subscribers.

use clap::Args;
use ec_daemon::control::call;
use ec_wire::columns::table;
use ec_wire::units::HumanSize;
use serde_json::Value;

use super::print;
use crate::control::lag::lagging;
use crate::control::messages::PROGRAM;
use crate::control::messages::{LogsArgs, NodeLogs};
use ec_daemon::command_line::Failure;

/// Show journals: size, subscribers, and each subscriber's lag in records, bytes and seconds
#[derive(Debug, Args)]
pub struct Logs {
    /// All nodes of the cluster instead of this one
    #[arg(long, short = 'a')]
    all: bool,
    /// Only these nodes; repeat it
    #[arg(long, value_name = "NODE")]
    node: Vec<String>,
}

impl Logs {
    pub async fn run(self, json: bool) -> Result<(), Failure> {
        let nodes = fetch(LogsArgs { all: self.all, nodes: self.node }).await?;
        if json {
            let text = serde_json::to_string(&nodes).map_err(|error| Failure::new(error.to_string()))?;
            return print(&format!("{text}\n"));
        }
        let mut rows = Vec::new();
        let mut notes = String::new();
        for node in &nodes {
            if let Some(error) = &node.error {
                notes.push_str(&format!("{}: {error}\n", node.node));
            }
            notes.extend(node.notes.iter().map(|note| format!("{}: {note}\n", node.node)));
            if !node.aggregated.is_empty() {
                notes.push_str(&format!("{}: `logd cat LOG` reads {}\n", node.node, node.aggregated.join(", ")));
            }
            for (log, name, percent) in lagging(&node.logs) {
                notes.push_str(&format!("{}: {log}: {name} has not read {percent} % of max_backlog\n", node.node));
            }
            for log in &node.logs {
                rows.extend(rows_of(&node.node, log));
                for (is, message) in [
                    (log.full, "the disk is full; its inputs wait"),
                    (log.blocked, "max_backlog is reached; its inputs wait"),
                    (!log.configured, "is no longer configured; its remaining lines are still served"),
                ] {
                    if is {
                        notes.push_str(&format!("{}: {}: {message}\n", node.node, log.log));
                    }
                }
                for one in log.subscribers.iter().filter(|one| one.dropped > 0) {
                    let (node, log, name, lost) = (&node.node, &log.log, &one.name, one.dropped);
                    notes.push_str(&format!("{node}: {log}: {name} lost {lost} records at max_backlog\n"));
                }
            }
        }
        let titles = ["NODE", "LOG", "SIZE", "SUBSCRIBER", "RECORDS", "BYTES", "SECONDS", "DROPPED", "READER"];
        print(&table(&titles, rows.into_iter().map(Vec::from)))?;
        print(&notes)?;
        match nodes.iter().any(|node| node.error.is_some()) {
            true => Err(Failure::new("some nodes could not be queried")),
            false => Ok(()),
        }
    }
}

/// Queries the daemon.
pub(super) async fn fetch(args: LogsArgs) -> Result<Vec<NodeLogs>, Failure> {
    let answer = call(PROGRAM, "logs", args).await?;
    serde_json::from_value(answer)
        .map_err(|error| Failure::new(format!("the daemon sent a malformed response: {error}")))
}

fn rows_of(node: &str, log: &crate::wire::protocol::LogStatus) -> Vec<[String; 9]> {
    let size = size(log.bytes);
    if log.subscribers.is_empty() {
        let dash = || "-".to_owned();
        return vec![[node.into(), log.log.clone(), size, dash(), dash(), dash(), dash(), dash(), dash()]];
    }
    let rows = log.subscribers.iter().map(|one| {
        [
            node.into(),
            log.log.clone(),
            size.clone(),
            one.name.clone(),
            one.records.to_string(),
            self::size(one.bytes),
            one.seconds.to_string(),
            one.dropped.to_string(),
            one.reader.clone().unwrap_or_else(|| "-".into()),
        ]
    });
    rows.collect()
}

/// Formats a size for people: whole units, with up to four digits.
fn size(bytes: u64) -> String {
    let mut rounded = bytes;
    let mut unit = 1_u64;
    while rounded >= 10_000 {
        rounded /= 1024;
        unit *= 1024;
    }
    HumanSize::from_bytes(rounded * unit).to_string()
}

/// `logd metrics`.
pub async fn metrics() -> Result<(), Failure> {
    match call(PROGRAM, "metrics", Value::Null).await? {
        Value::String(text) => print(&text),
        _ => Err(Failure::new("the daemon sent a malformed response")),
    }
}
