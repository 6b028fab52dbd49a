//! The output of a run. It is printed while the nodes work, and nodes with the same output are shown together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_daemon::client::Incoming;
use ec_wire::CommandEvent;
use ec_wire::runs::{self, RunStarted};
use serde_json::Value;
use tokio::time::Instant;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

/// The output of several nodes is collected for this time, so that equal output can be found.
const COLLECT: Duration = Duration::from_secs(1);
/// How long the servers may be unreachable during a run.
const LOST_LIMIT: Duration = Duration::from_secs(60);
/// Longer lists of nodes stand above their output, and not before each line.
const PREFIX_CHARS: usize = 40;

/// How far each node has got.
#[derive(Default)]
pub(super) struct Results {
    pub(super) not_begun: BTreeSet<String>,
    running: BTreeSet<String>,
    pub(super) done: BTreeSet<String>,
    pub(super) failed: BTreeSet<String>,
    /// The text that is not printed yet, by node.
    unprinted: BTreeMap<String, String>,
}

impl Results {
    /// Prints the output of a run until all its nodes have ended.
    pub(super) async fn follow(
        &mut self,
        client: &ConfigClient,
        started: &RunStarted,
        cx: &mut Context<'_>,
    ) -> Result<(), CommandError> {
        let id = started.id.as_deref().ok_or_else(|| CommandError::failed("the server has not started the run"))?;
        for node in &started.nodes {
            self.not_begun.remove(node);
            self.running.insert(node.clone());
        }
        let collect = if started.nodes.len() > 1 { COLLECT } else { Duration::ZERO };
        let mut events = client.run_events(id);
        let mut print_at = Instant::now();
        let mut lost_at = None;
        loop {
            let incoming = tokio::select! {
                biased;
                () = tokio::time::sleep_until(print_at), if !self.unprinted.is_empty() => {
                    self.print(cx)?;
                    continue;
                }
                incoming = events.next() => incoming?,
            };
            match incoming {
                Incoming::Event(event) if event.event == "end" => break,
                Incoming::Event(event) => {
                    if self.unprinted.is_empty() {
                        print_at = Instant::now() + collect;
                    }
                    self.receive(&event.data, cx)?;
                }
                Incoming::Connected => lost_at = None,
                Incoming::Lost(error) => {
                    if lost_at.get_or_insert_with(Instant::now).elapsed() > LOST_LIMIT {
                        return Err(CommandError::caused_by(
                            "the server that collects the output does not respond",
                            error,
                        ));
                    }
                }
            }
        }
        // A node whose result was lost has not succeeded.
        self.failed.append(&mut self.running);
        self.print(cx)
    }

    /// Prints the collected output.
    pub(super) fn print(&mut self, cx: &mut Context<'_>) -> Result<(), CommandError> {
        for line in grouped(&std::mem::take(&mut self.unprinted)) {
            cx.ui.quoted_line(line)?;
        }
        Ok(cx.ui.flush()?)
    }

    /// Returns a text such as `failed on mx2; done: mx1; not begun: mx3`.
    pub(super) fn summary(&self) -> String {
        let all = [
            ("failed on", &self.failed),
            ("done:", &self.done),
            ("no result from", &self.running),
            ("not begun:", &self.not_begun),
        ];
        let present = all.into_iter().filter(|(_, nodes)| !nodes.is_empty());
        present.map(|(label, nodes)| format!("{label} {}", all_names(nodes))).collect::<Vec<_>>().join("; ")
    }

    fn receive(&mut self, json: &str, cx: &mut Context<'_>) -> Result<(), CommandError> {
        let event: CommandEvent =
            serde_json::from_str(json).map_err(|error| CommandError::caused_by("an answer cannot be parsed", error))?;
        if event.is_end() {
            self.running.remove(&event.node);
            if event.code == runs::NO_SERVICE {
                return Ok(());
            }
            let ended = if event.error.is_none() { &mut self.done } else { &mut self.failed };
            ended.insert(event.node.clone());
        }
        if cx.ui.json() {
            cx.ui.json_line(&event)?;
            return Ok(cx.ui.flush()?);
        }
        if let Some(text) = text_of(&event) {
            let unprinted = self.unprinted.entry(event.node).or_default();
            unprinted.push_str(&text);
            if !unprinted.ends_with('\n') {
                unprinted.push('\n');
            }
        }
        Ok(())
    }
}

pub(super) fn all_names(nodes: &BTreeSet<String>) -> String {
    nodes.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

fn text_of(event: &CommandEvent) -> Option<String> {
    match (&event.error, &event.hint) {
        (Some(error), Some(hint)) => Some(format!("error: {error} ({hint})")),
        (Some(error), None) => Some(format!("error: {error}")),
        (None, _) => event.part.as_ref().and_then(Value::as_str).map(str::to_owned),
    }
}

/// Returns the lines of each different text once, with the nodes that have sent it.
fn grouped(texts: &BTreeMap<String, String>) -> Vec<String> {
    let mut by_text: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (node, text) in texts {
        by_text.entry(text).or_default().insert(node.clone());
    }
    let mut groups: Vec<_> = by_text.into_iter().map(|(text, nodes)| (nodes, text)).collect();
    groups.sort();

    let mut lines = Vec::new();
    for (nodes, text) in groups {
        let names = all_names(&nodes);
        if nodes.len() == 1 || names.len() <= PREFIX_CHARS {
            lines.extend(text.lines().map(|line| format!("{names}: {line}")));
        } else {
            lines.push(format!("{names}:"));
            lines.extend(text.lines().map(|line| format!("  {line}")));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_equal_output_share_lines() {
        let texts = [("mx1", "b\nc\n"), ("mx2", "a\n"), ("mx3", "b\nc\n")];
        let texts = texts.map(|(node, text)| (node.to_owned(), text.to_owned())).into();
        assert_eq!(grouped(&texts), ["mx1, mx3: b", "mx1, mx3: c", "mx2: a"]);
    }

    #[test]
    fn many_names_stand_above_their_output() {
        let texts = (1..=6).map(|number| (format!("relay{number}"), "empty\n".to_owned())).collect();
        assert_eq!(grouped(&texts), ["relay1, relay2, relay3, relay4, relay5, relay6:", "  empty"]);
    }
}
