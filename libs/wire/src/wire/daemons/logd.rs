//! The answers of `logd`.
//!
//! [`LogStatus`], [`SubscriberStatus`] and [`PastLag`] are also part of the binary protocol between logd's nodes, which
//! identifies fields by their position. Do not add, remove or reorder their fields without a new protocol version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An element of the answer to `logs`: the logs of one node, or the error that prevented the query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLogs {
    pub node: String,
    pub logs: Vec<LogStatus>,
    pub error: Option<String>,
    /// What an operator should know.
    pub notes: Vec<String>,
    /// The logs of all nodes that this node has in files.
    pub aggregated: Vec<String>,
    /// The codes of those notes that have one, by their text.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub note_codes: BTreeMap<String, NoteCode>,
}

/// What a note is about, for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoteCode {
    /// The daemon does not use the newest configuration.
    ConfigurationRefused,
    /// A code of a later release.
    #[serde(other)]
    Other,
}

impl NodeLogs {
    /// The code of one of the notes.
    pub fn code_of(&self, note: &str) -> Option<NoteCode> {
        self.note_codes.get(note).copied()
    }
}

/// The state of a log, as `logd logs` prints it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogStatus {
    pub log: String,
    /// False once the log is not in the configuration any more; its remaining lines are still served.
    pub configured: bool,
    pub bytes: u64,
    /// The oldest record, and the number after the newest one.
    pub first: u64,
    pub next: u64,
    /// Lines truncated at `max_line` since the daemon started.
    pub cut_lines: u64,
    pub full: bool,
    /// Writers are blocked at `max_backlog`.
    pub blocked: bool,
    /// The limit in bytes; 0 if the log is not configured.
    pub max_backlog: u64,
    pub subscribers: Vec<SubscriberStatus>,
}

/// The lag of a subscriber.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SubscriberStatus {
    pub name: String,
    /// The first record that it has not read yet.
    pub next: u64,
    /// Unread records.
    pub records: u64,
    /// Their size on disk.
    pub bytes: u64,
    /// The age of the oldest of them.
    pub seconds: u64,
    /// Records dropped before it read them, since it was added.
    pub dropped: u64,
    /// The node or sink that reads as this subscriber now.
    pub reader: Option<String>,
}

/// The lag of a subscriber during the last hours, on one node or on several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PastLag {
    pub log: String,
    pub subscriber: String,
    /// When each step began, in seconds since 1970, and the highest lag within it in seconds; the oldest first.
    pub steps: Vec<(u64, u64)>,
}

/// The answer to `lag`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LagHistory {
    /// The length of a step.
    pub step_s: u64,
    pub readers: Vec<PastLag>,
}

/// A line of a log. Each part of the answer to `tail --json` and `grep --json` is a list of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Line {
    pub time: String,
    pub node: String,
    pub line: String,
    /// It did not match by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub context: bool,
    /// The first line behind a gap between groups of adjacent lines.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub after_gap: bool,
}

/// What the answer to `grep` has left out. If it has left out nothing, the result is null.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remainder {
    /// The time at which the search can be continued.
    pub more_since: Option<String>,
    /// Earlier lines match, too.
    pub has_earlier: bool,
    /// What could not be read.
    pub unread: Vec<String>,
    /// The manager lacks lines of the range that are older than this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
    /// Why the manager may lack further lines of the search, such as a node that it cannot reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
}

/// The sums of `logd count`, as `--json` prints them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// All matching lines.
    pub total: u64,
    /// By time, and then with the highest count first.
    pub rows: Vec<CountRow>,
    /// The lines that are in no row.
    pub other: u64,
    /// Those of them that were beyond the limit of different rows. Unless it is 0, a frequent value may be missing.
    pub overflow: u64,
    /// The length of an interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_s: Option<u32>,
}

/// The number of lines with one value in one interval. Each part of the answer to `count` is a list of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CountRow {
    /// When the interval begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Empty for the lines that have no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    pub count: u64,
}

/// The result of `count`. Its rows have come before, as parts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CountAnswer {
    pub counts: Counts,
    pub remainder: Remainder,
}

impl CountAnswer {
    /// Puts an answer together.
    pub fn read(parts: &[serde_json::Value], result: &serde_json::Value) -> serde_json::Result<Self> {
        let mut answer = Self::deserialize(result)?;
        for part in parts {
            answer.counts.rows.extend(Vec::<CountRow>::deserialize(part)?);
        }
        Ok(answer)
    }
}

/// How a line of a followed file begins with `origin = true`. The file's path, perhaps the name of a container, and
/// [`ORIGIN_END`] follow.
pub const FILE_ORIGIN: &str = "[origin@32473 file=\"";
/// The same for the structured data of an entry of journald, with its unit.
pub const UNIT_ORIGIN: &str = "[origin@32473 unit=\"";
/// A name has no closing bracket, so the first one ends the origin.
pub const ORIGIN_END: &str = "\"] ";

/// Returns a stored line as it was in its followed file, or as its container wrote it.
pub fn without_file_origin(line: &[u8]) -> &[u8] {
    let rest = line.strip_prefix(FILE_ORIGIN.as_bytes()).or_else(|| line.strip_prefix(UNIT_ORIGIN.as_bytes()));
    let Some(rest) = rest else { return line };
    let bracket = rest.iter().take_while(|byte| **byte != b']').count();
    rest[bracket.saturating_sub(1)..].strip_prefix(ORIGIN_END.as_bytes()).unwrap_or(line)
}
