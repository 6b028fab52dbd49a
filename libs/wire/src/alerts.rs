//! The result of a test alert.

use serde::{Deserialize, Serialize};

/// What became of a test alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TestAlert {
    /// The server that has sent it, with its own settings.
    pub server: String,
    /// The receiver has answered with a status of 2xx.
    pub delivered: bool,
    /// The HTTP status of the receiver's answer. Absent if there was no answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The beginning of the answer's body.
    #[serde(default)]
    pub answer: String,
    /// Why there was no answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
