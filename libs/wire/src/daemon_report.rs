//! What a daemon has made of its newest configuration. The agent asks it, and adds the answer to its own report.

use serde::{Deserialize, Serialize};

use crate::daemons::logd::{NodeLogs, NoteCode};

/// The command of a control socket that answers with a [`DaemonReport`].
pub const COMMAND: &str = "outcome";
/// The help text of [`COMMAND`].
pub const HELP: &str = "what has become of the newest configuration";
/// The daemons that have this command.
pub const DAEMONS: [&str; 2] = ["duravip", "logd"];

/// Thousands of addresses usually fail for one reason. The others are counted.
const MAX_LINES: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DaemonReport {
    pub state: Uptake,
    /// Why it is pending, or has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// What is wrong, whether or not the configuration has caused it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// How far a daemon is with a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Uptake {
    Pending,
    #[serde(rename = "in-force")]
    InEffect,
    Failed,
}

impl DaemonReport {
    pub fn pending(reason: impl Into<String>) -> Self {
        Self { state: Uptake::Pending, reason: reason.into(), warnings: Vec::new() }
    }

    pub fn in_effect(warnings: Vec<String>) -> Self {
        Self { state: Uptake::InEffect, reason: String::new(), warnings: bounded(warnings) }
    }

    pub fn failed(reasons: Vec<String>) -> Self {
        Self { state: Uptake::Failed, reason: bounded(reasons).join("; "), warnings: Vec::new() }
    }

    /// Only a refusal is a failure of logd. It retries an input whose port is in use, and a later commit may free that port.
    pub fn of_logd(logs: &NodeLogs) -> Self {
        let is_refusal = |note: &&String| logs.code_of(note) == Some(NoteCode::ConfigurationRefused);
        match logs.notes.iter().find(is_refusal) {
            Some(refusal) => Self::failed(vec![refusal.clone()]),
            None => Self::in_effect(logs.error.iter().chain(&logs.notes).cloned().collect()),
        }
    }
}

fn bounded(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES).len();
        lines.push(format!("and {more} more"));
    }
    lines
}
