//! Questions to the programs of nodes, as commands that the servers pass on.
//!
//! Open pages repeat their questions every few seconds, so they share the answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::{AccountRole, CommandInfo, CommandRequest, NodeAnswer, NodeHealth, NodeInfo};
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::OF_PAGE;
use futures::future::{join_all, select_ok};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::latest::{Age, Questions};
use super::visit::Visit;

/// How long a page waits for nodes.
const WAIT_S: u64 = 8;
/// More than the time after which logd ends a search by itself.
const SEARCH_WAIT_S: u64 = 15;
/// How many nodes are asked what any of them knows. The first answer counts, so a node that has just died
/// costs nothing.
const ASKED: usize = 3;
/// Less than the pause after which a page asks again, so that each gets something new …
const ONE: Age = Age::for_program(Duration::from_secs(2), Duration::from_secs(WAIT_S + 2));
/// … also where all nodes are asked, which pages do less often.
const ALL: Age = Age::for_program(Duration::from_secs(4), Duration::from_secs(WAIT_S + 2));

/// What several nodes have answered in time; an error if they could not be asked.
type Answers = Result<Arc<BTreeMap<String, NodeAnswer>>, ApiError>;

/// What nodes have answered lately, for all pages.
#[derive(Default)]
pub(super) struct RecentAnswers {
    one: Questions<Result<Arc<NodeReply>, ApiError>>,
    all: Questions<Answers>,
}

/// The answer of a node.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct NodeReply {
    #[serde(skip)]
    pub(super) node: String,
    /// The parts of a streamed answer.
    #[serde(skip)]
    pub(super) parts: Vec<Value>,
    pub(super) value: Value,
}

impl NodeReply {
    /// A streamed text.
    pub(super) fn text(&self) -> String {
        self.parts.iter().filter_map(Value::as_str).collect()
    }

    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        Deserialize::deserialize(&self.value).map_err(|error| ApiError::internal(&error))
    }
}

/// Whether a node may answer: its agent passes questions on.
pub(super) fn is_heard(node: &NodeInfo) -> bool {
    node.health != Some(NodeHealth::Silent)
}

/// The nodes that have run a program or need it. First those that will probably answer.
fn candidates<'a>(nodes: &'a [NodeInfo], program: &str) -> Vec<&'a NodeInfo> {
    let has_run = |node: &NodeInfo| node.reports.iter().any(|report| report.program == program);
    let needs = |node: &NodeInfo| node.needs.iter().any(|needed| needed == program);
    let mut nodes: Vec<&NodeInfo> = nodes.iter().filter(|node| has_run(node) || needs(node)).collect();
    nodes.sort_by_key(|node| (!is_heard(node), !has_run(node)));
    nodes
}

pub(super) fn nodes_with(nodes: &[NodeInfo], program: &str) -> Vec<String> {
    candidates(nodes, program).into_iter().map(|node| node.name.clone()).collect()
}

/// The same by subcluster.
pub(super) fn groups_with(nodes: &[NodeInfo], program: &str) -> BTreeMap<String, Vec<String>> {
    by_subcluster(candidates(nodes, program))
}

/// The same without silent nodes, if there are others: a subcluster that is wholly silent would delay the
/// answers of all.
pub(super) fn heard_groups_with(nodes: &[NodeInfo], program: &str) -> BTreeMap<String, Vec<String>> {
    let mut nodes = candidates(nodes, program);
    if nodes.iter().any(|node| is_heard(node)) {
        nodes.retain(|node| is_heard(node));
    }
    by_subcluster(nodes)
}

fn by_subcluster(nodes: Vec<&NodeInfo>) -> BTreeMap<String, Vec<String>> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in nodes {
        groups.entry(node.subcluster.clone()).or_default().push(node.name.clone());
    }
    groups
}

fn late() -> ApiError {
    ApiError::new(Code::NotPossible, "no answer in time")
}

impl Visit {
    /// All nodes, for those who may ask their programs. To others no node would seem to run any.
    pub(super) async fn nodes(&self) -> Result<Vec<NodeInfo>, ApiError> {
        authorize(&self.caller, Action::Command(AccountRole::Reader))?;
        self.get("/api/v1/nodes").await
    }

    /// Asks nodes of which any can answer.
    pub(super) async fn ask_any(&self, nodes: &[String], line: &str) -> Result<Arc<NodeReply>, ApiError> {
        let asked: Vec<_> = nodes.iter().take(ASKED).map(|node| Box::pin(self.ask(node, line))).collect();
        if asked.is_empty() {
            let program = line.split(' ').next().unwrap_or_default();
            return Err(ApiError::new(Code::NotPossible, format!("no node runs {program}")));
        }
        select_ok(asked).await.map(|(told, _)| told)
    }

    /// Asks members of each group, and returns the answer of every group that has one.
    pub(super) async fn ask_groups(
        &self,
        groups: &BTreeMap<String, Vec<String>>,
        line: &str,
    ) -> Result<Vec<Arc<NodeReply>>, ApiError> {
        let (mut told, mut problem) = (Vec::new(), None);
        for answer in join_all(groups.values().map(|nodes| self.ask_any(nodes, line))).await {
            match answer {
                Ok(answer) => told.push(answer),
                Err(error) => problem = Some(error),
            }
        }
        match problem {
            Some(error) if told.is_empty() => Err(error),
            _ => Ok(told),
        }
    }

    /// Asks all of these nodes, and returns what they answer in time.
    pub(super) async fn ask_all(&self, nodes: Vec<String>, line: &str, wait_s: u64) -> Answers {
        authorize(&self.caller, Action::Command(AccountRole::Reader))?;
        if nodes.is_empty() {
            return Ok(Arc::default());
        }
        let (command, visit) = (format!("{OF_PAGE}{line}"), self.clone());
        let latest = self.console.asked.all.latest(nodes.join(",") + &command);
        let ask = async move {
            let request =
                CommandRequest { command, nodes, timeout: Some(format!("{wait_s}s")), ..CommandRequest::default() };
            Some(visit.command(&request, wait_s).await.map(|info| Arc::new(info.answers)))
        };
        latest.read(&ALL, ask).await.map_or_else(|| Err(late()), |answers| (*answers.answer).clone())
    }

    pub(super) async fn ask(&self, node: &str, line: &str) -> Result<Arc<NodeReply>, ApiError> {
        // The same for all who may ask at all.
        authorize(&self.caller, Action::Command(AccountRole::Reader))?;
        let (visit, node, line) = (self.clone(), node.to_owned(), format!("{OF_PAGE}{line}"));
        let latest = self.console.asked.one.latest(format!("{node}{line}"));
        let ask = async move { Some(visit.tell(&node, &line).await.map(Arc::new)) };
        latest.read(&ONE, ask).await.map_or_else(|| Err(late()), |told| (*told.answer).clone())
    }

    /// Has a node do something, and waits until it has.
    pub(super) async fn tell(&self, node: &str, line: &str) -> Result<NodeReply, ApiError> {
        self.tell_within(node, line, WAIT_S).await
    }

    /// Asks without sharing the answer: for searches, and for what a decision is based on.
    pub(super) async fn ask_now(&self, node: &str, line: &str) -> Result<NodeReply, ApiError> {
        self.tell_within(node, &format!("{OF_PAGE}{line}"), SEARCH_WAIT_S).await
    }

    /// Has a node do something, and times out after `wait_s` seconds.
    pub(super) async fn tell_within(&self, node: &str, line: &str, wait_s: u64) -> Result<NodeReply, ApiError> {
        let request = CommandRequest {
            command: line.to_owned(),
            nodes: vec![node.to_owned()],
            timeout: Some(format!("{wait_s}s")),
            ..CommandRequest::default()
        };
        let mut info = self.command(&request, wait_s).await?;
        let answer = info.answers.remove(node).unwrap_or_default();
        match (answer.ok, answer.error) {
            (Some(value), _) => Ok(NodeReply { node: node.to_owned(), parts: answer.parts, value }),
            (None, error) => {
                let message = error.unwrap_or_else(|| "no answer".to_owned());
                let code = if answer.code == Code::NotFound.code() { Code::NotFound } else { Code::NotPossible };
                let error = ApiError::new(code, format!("{node}: {message}"));
                Err(match answer.hint {
                    Some(hint) => error.hint(hint),
                    None => error,
                })
            }
        }
    }

    /// Sends a command to nodes, and waits for answers.
    pub(super) async fn command(&self, request: &CommandRequest, wait_s: u64) -> Result<CommandInfo, ApiError> {
        let info = self.post_and_wait("/api/v1/commands", request, wait_s).await;
        if !request.command.starts_with(OF_PAGE) {
            // The next page shows what it has changed.
            self.console.asked.one.forget();
            self.console.asked.all.forget();
        }
        info
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn silent_subcluster_is_asked_only_alone() {
        let node = |name: &str, subcluster: &str, health: &str| -> NodeInfo {
            let node = json!({ "name": name, "subcluster": subcluster, "needs": ["duravip"], "health": health });
            serde_json::from_value(node).unwrap()
        };
        let asked =
            |nodes: &[NodeInfo]| heard_groups_with(nodes, "duravip").into_values().flatten().collect::<Vec<_>>();
        let (well, silent) = (node("n1", "default", "healthy"), node("n2", "east", "silent"));
        assert_eq!(asked(&[silent.clone(), well]), ["n1"]);
        assert_eq!(asked(&[silent]), ["n2"]);
    }
}
