//! The answers of `cidr`.
//!
//! The daemon writes the text of [`Counts`] and [`Lookup`] without these types, because an answer may have millions of
//! rows.

use serde::{Deserialize, Serialize};

/// An element of the answer to `series`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Series {
    /// The time of its first stored window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first: Option<String>,
    /// The time of its last stored window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<String>,
    /// The length in seconds and the number of the windows in memory, such as `60,10`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monitor: Option<String>,
    /// Its name.
    pub series: String,
}

/// The answer to a query for blocks, in the format `json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    pub columns: Vec<String>,
    pub rows: Vec<Row>,
}

/// The counts of a block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    pub block: String,
    /// One for each column.
    pub counts: Vec<i64>,
    /// When the time of a row of a trend began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub day: Option<String>,
    /// The lists of blocks that have it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lists: Vec<String>,
}

impl Row {
    /// The sum of all columns.
    pub fn count(&self) -> i64 {
        self.counts.iter().sum()
    }
}

/// A line of the answer to `lookup`. It has either `found` or `error`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lookup {
    pub address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found: Option<Vec<Listed>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The most specific block of a list that has an address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listed {
    pub list: String,
    pub block: String,
    /// What the list says about the block.
    pub text: String,
}

/// An element of the answer to `blocks`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockInfo {
    pub block: String,
    pub reason: String,
    /// The nodes that saw the events, or on which it was made by hand.
    pub nodes: Vec<String>,
    /// When it ends, in the form of RFC 3339.
    pub until: String,
    pub by_hand: bool,
    /// It is not blocked: its alarm only reports.
    pub report_only: bool,
    /// The log whose lines have led to it. Absent if its events are not from a log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// None of these lines is older than this time, in the form of RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lines_since: Option<String>,
}

/// An element of `findings` in the answer to `status`: something that may let an offender pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusFinding {
    /// Such as `blocks-full`. It does not change between releases.
    pub code: String,
    pub message: String,
}
