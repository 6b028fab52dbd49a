//! Waits until the node's logs and counts have reached their readers.
//!
//! The services go on writing, so the goal is what the node had when the step began.

use std::collections::BTreeMap;
use std::time::Duration;

use ec_wire::daemons::logd::{LogStatus, NodeLogs};
use serde::Deserialize;
use serde_json::json;

use super::super::maintain::ask::{Setback, within};
use super::programs::{Program, Programs};
use super::standing::Standing;
use crate::Ui;

/// A part of cidr's answer to `status`.
#[derive(Deserialize)]
struct Outbox {
    /// The number of windows, by server.
    waiting: BTreeMap<String, u64>,
}

pub(super) async fn counts(
    standing: &Standing,
    programs: &Programs,
    timeout: Duration,
    ui: &mut Ui,
) -> Result<(), Setback> {
    // A stop ends the current window, and the next start delivers it.
    if programs.has_units() {
        programs.systemctl(&["restart"], Program::Cidr)?;
    } else {
        ui.warning("cidr has no unit that could restart it, so the counts of its current window stay on this machine");
    }
    let is_delivered = || async {
        let outbox: Outbox = programs.ask(Program::Cidr, "status", json!({})).await?;
        match outbox.waiting.iter().find(|(server, windows)| **windows > 0 && standing.is_registered(server)) {
            Some((server, _)) => Err(Setback::NotYet(format!("{server} has not taken them all"))),
            None => Ok(()),
        }
    };
    within(timeout, is_delivered).await
}

pub(super) async fn logs(standing: &Standing, programs: &Programs, timeout: Duration) -> Result<(), Setback> {
    if programs.has_units() {
        programs.systemctl(&["start"], Program::Logd)?;
    }
    let begun = within(timeout, || journals(programs)).await?;
    let ends: BTreeMap<String, u64> = begun.into_iter().map(|log| (log.log, log.next)).collect();
    let is_delivered = || async {
        for log in journals(programs).await? {
            let end = ends.get(&log.log).copied().unwrap_or(0);
            let mut behind = log.subscribers.iter().filter(|subscriber| subscriber.next < end);
            if let Some(reader) = behind.find_map(|subscriber| reader_of(&subscriber.name, &log, standing)) {
                return Err(Setback::NotYet(format!("{reader} has not read all of the log {}", log.log)));
            }
        }
        Ok(())
    };
    within(timeout, is_delivered).await
}

async fn journals(programs: &Programs) -> Result<Vec<LogStatus>, Setback> {
    let nodes: Vec<NodeLogs> = programs.ask(Program::Logd, "logs", json!({ "all": false })).await?;
    let own = nodes.into_iter().next().unwrap_or_default();
    own.error.map_or(Ok(own.logs), |why| Err(Setback::NotYet(why)))
}

/// Returns the manager or sink that reads as a subscriber. A subscriber without one would never catch up.
fn reader_of<'a>(subscriber: &'a str, log: &LogStatus, standing: &'a Standing) -> Option<&'a str> {
    let Some(logd) = &standing.logd else { return Some(subscriber) };
    let has = |name: &str| log.subscribers.iter().any(|subscriber| subscriber.name == name);
    let reader = logd.reader_of(&standing.node, &log.log, subscriber, has)?;
    (logd.sinks.contains_key(reader) || standing.is_registered(reader)).then_some(reader)
}
