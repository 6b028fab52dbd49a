//! Commands to the programs of nodes, and their answers.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::AccountRole;
use crate::error::Failure;

/// The largest part or result of an answer. More than the state of 30,000 virtual addresses; larger answers
/// have to be streamed in parts.
pub const ANSWER_LIMIT_BYTES: usize = 16 << 20;

/// A command for the programs of nodes. It goes to every node that all of `nodes`, `subcluster` and `label`
/// select, as far as they are given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CommandRequest {
    /// The program and its command, such as `duravip explain 10.1.1.1`. Words with spaces are quoted as in a
    /// shell.
    pub command: String,
    /// The nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The nodes of this subcluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcluster: Option<String>,
    /// The nodes with this label in `cluster.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// All nodes. Required if nothing else selects nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    /// How long the nodes may take, such as `30s`. Default: 10 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
}

impl CommandRequest {
    /// Whether `nodes`, `subcluster` or `label` is given.
    pub fn has_selector(&self) -> bool {
        !self.nodes.is_empty() || self.subcluster.is_some() || self.label.is_some()
    }
}

/// How far the nodes got with a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CommandState {
    /// Some nodes have not answered yet.
    Running,
    /// Every node has answered, or was silent until the deadline.
    Done,
    /// The answers are no longer kept.
    Forgotten,
}

/// A command that was sent to nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CommandInfo {
    /// Its id.
    pub id: String,
    /// The command line.
    pub command: String,
    /// The user who sent it.
    pub user: String,
    /// When it was sent.
    pub time: String,
    /// How far it got.
    pub state: CommandState,
    /// The role that it needs, and that its answers need.
    pub role: AccountRole,
    /// The nodes that it was sent to.
    pub nodes: Vec<String>,
    /// Those that have not answered yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<String>,
    /// Those that answered with an error, or not at all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<String>,
    /// The first events of the answers that are no longer kept, because a client has got them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub dropped: u64,
    /// The answers by node. Absent in a list of commands.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub answers: BTreeMap<String, NodeAnswer>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// What a node has answered so far: `parts`, and at the end either `ok` or `error`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeAnswer {
    /// The parts of a streamed answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Value>,
    /// The result.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub ok: Option<Value>,
    /// Why the command failed there, or that the node was silent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How to solve the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// A stable identifier of the error for programs, such as `silent`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub code: String,
}

/// One event of a command's answers: a part, or the end of a node's answer.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CommandEvent {
    /// The node.
    pub node: String,
    /// A part of a streamed answer.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub part: Option<Value>,
    /// The result.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub ok: Option<Value>,
    /// Why the command failed there, or that the node was silent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How to solve the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// A stable identifier of the error for programs, such as `silent`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub code: String,
}

/// What a node sends about a command: the parts since its last message, and possibly the end.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CommandAnswer {
    /// The command's id.
    pub command: String,
    /// A random name of the process that executes the command.
    pub instance: String,
    /// The number of parts that were sent before. Parts that arrive again are ignored.
    #[serde(default)]
    pub from: u64,
    /// The parts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Value>,
    /// The result, at the end.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub ok: Option<Value>,
    /// The error, at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<Object>))]
    pub error: Option<Failure>,
}

/// The response to a [`CommandAnswer`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AnswerReceipt {
    /// True when no more is wanted: the node stops the command.
    pub stop: bool,
}

/// A program and the commands that nodes accept for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ProgramInfo {
    /// The first word of a command line; empty for the commands of the whole node.
    pub program: String,
    /// Its commands.
    pub commands: Vec<ProgramCommand>,
}

/// A command that nodes accept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ProgramCommand {
    /// Its name.
    pub name: String,
    /// Its name with its arguments.
    pub usage: String,
    /// What it does.
    pub help: String,
    /// The role that it needs.
    pub role: AccountRole,
    /// True when it changes something, so that it is recorded with its author.
    pub changes: bool,
}

impl CommandEvent {
    /// True when the node says no more about the command.
    pub fn is_end(&self) -> bool {
        self.part.is_none()
    }

    /// The end of a node's answer.
    pub fn end(node: &str, outcome: Result<Value, Failure>) -> Self {
        let event = Self { node: node.to_owned(), ..Self::default() };
        match outcome {
            Ok(value) => Self { ok: Some(value), ..event },
            Err(Failure { message, hint, code }) => Self { error: Some(message), hint, code, ..event },
        }
    }
}

impl NodeAnswer {
    /// Adds what an event says.
    pub fn add(&mut self, event: CommandEvent) {
        match event.part {
            Some(part) => self.parts.push(part),
            None => (self.ok, self.error, self.hint, self.code) = (event.ok, event.error, event.hint, event.code),
        }
    }

    /// The events that it was made of.
    pub fn events(&self, node: &str) -> Vec<CommandEvent> {
        let event = || CommandEvent { node: node.to_owned(), ..CommandEvent::default() };
        let parts = self.parts.iter().map(|part| CommandEvent { part: Some(part.clone()), ..event() });
        let end = CommandEvent {
            ok: self.ok.clone(),
            error: self.error.clone(),
            hint: self.hint.clone(),
            code: self.code.clone(),
            ..event()
        };
        let has_ended = self.ok.is_some() || self.error.is_some();
        parts.chain(has_ended.then_some(end)).collect()
    }
}

/// Tells a value of `null` from a missing one.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_of_null_survives_the_wire() {
        let event = CommandEvent::end("n1", Ok(Value::Null));
        let text = serde_json::to_string(&event).expect("JSON");
        assert_eq!(text, r#"{"node":"n1","ok":null}"#);
        assert_eq!(serde_json::from_str::<CommandEvent>(&text).expect("an event"), event);
        let failed = CommandEvent::end("n1", Err(Failure::new("no").code("silent")));
        assert_eq!(serde_json::to_string(&failed).expect("JSON"), r#"{"node":"n1","error":"no","code":"silent"}"#);
    }
}
