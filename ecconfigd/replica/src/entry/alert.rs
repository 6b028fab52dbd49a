//! Alerts in the replicated state: what the leader has noticed, and whether the webhook has it.
//!
//! They are written before they are sent and marked afterwards. So a new leader sends what the former one may not
//! have sent, and each alert arrives at least once.

use serde::{Deserialize, Serialize};

/// An alert. The order of the fields is the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRecord {
    /// What it is about, such as `node_silent/web1`: the same thing is one alert for as long as it lasts.
    pub key: String,
    /// The name of the event.
    pub event: String,
    /// The node, repository or address.
    pub subject: String,
    pub message: String,
    /// The leader's wall clock when it noticed.
    pub time_ms: u64,
    /// The webhook has accepted it.
    pub is_delivered: bool,
}

/// What the leader changes at once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertChanges {
    /// Created, unless there is one with the key.
    pub raised: Vec<AlertRecord>,
    /// Keys of alerts that were delivered.
    pub delivered: Vec<String>,
    /// Keys of alerts that have ended.
    pub ended: Vec<String>,
}

impl AlertChanges {
    pub fn is_empty(&self) -> bool {
        self.raised.is_empty() && self.delivered.is_empty() && self.ended.is_empty()
    }
}
