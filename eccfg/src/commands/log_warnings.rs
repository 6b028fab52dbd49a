//! What logd reports after a change of `logd.toml`, for `--wait` and `eccfg wait`.
//!
//! A node is healthy once its agent has installed the file. logd opens its inputs afterwards, and may find a port in use.
//! That is only a warning: logd retries, and a later commit may stop the program that has the port.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_api::Rollout;
use cluster_api::daemons::logd::NodeLogs;
use tokio::time::{Instant, sleep, sleep_until};

use super::daemon_queries::{POLL_INTERVAL, STARTING_FOR, ask, nodes_with};
use crate::client::ConfigClient;
use crate::output::Ui;

/// A daemon without inotify reads new files every two seconds.
const READING_FOR: Duration = Duration::from_millis(2_500);
const MAX_WARNINGS: usize = 10;

/// The answers to `logd logs` by node.
type Answers = BTreeMap<String, Vec<NodeLogs>>;

pub(super) fn configures_logd(path: &str) -> bool {
    path.rsplit('/').next() == Some("logd.toml")
}

/// Prints the notes of the daemons that have the commit, whether or not the commit has caused them.
pub(super) async fn show(rollouts: &[Rollout], client: &ConfigClient, deadline: Instant, ui: &mut Ui) {
    let nodes = nodes_with("logd", rollouts, client).await;
    if nodes.is_empty() {
        return;
    }
    match ask_after_reload(&nodes, client, deadline).await {
        Ok(answers) => warnings(&nodes, &answers).into_iter().for_each(|warning| ui.warning(warning)),
        Err(why) => ui.warning(format!("it is not known whether logd has opened its inputs: {why}")),
    }
}

async fn ask_after_reload(nodes: &[String], client: &ConfigClient, deadline: Instant) -> Result<Answers, String> {
    let begun = Instant::now();
    sleep_until(deadline.min(begun + READING_FOR)).await;
    loop {
        let answers: Answers = ask(client, "logd logs", None, nodes.to_vec()).await?;
        if answers.len() == nodes.len() || Instant::now() >= deadline.min(begun + STARTING_FOR) {
            return Ok(answers);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn warnings(nodes: &[String], answers: &Answers) -> Vec<String> {
    let mut nodes_of: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        let Some(answer) = answers.get(node).and_then(|answer| answer.first()) else {
            nodes_of.entry("it does not answer yet").or_default().push(node);
            continue;
        };
        for note in answer.error.iter().chain(&answer.notes) {
            nodes_of.entry(note.as_str()).or_default().push(node);
        }
    }
    let mut warnings: Vec<String> =
        nodes_of.into_iter().map(|(note, nodes)| format!("logd on {}: {note}", nodes.join(", "))).collect();
    if warnings.len() > MAX_WARNINGS {
        let more = warnings.split_off(MAX_WARNINGS).len();
        warnings.push(format!("and {more} more; `logd logs --all` on a node shows them"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_grouped_and_silent_nodes_named() {
        let failing = NodeLogs { notes: vec!["app: in use".to_owned()], ..NodeLogs::default() };
        let answers = [("a", failing.clone()), ("b", failing), ("c", NodeLogs::default())];
        let answers = Answers::from(answers.map(|(node, logs)| (node.to_owned(), vec![logs])));
        let nodes = ["a", "b", "c", "d"].map(String::from);
        assert_eq!(warnings(&nodes, &answers), ["logd on a, b: app: in use", "logd on d: it does not answer yet"]);
    }
}
