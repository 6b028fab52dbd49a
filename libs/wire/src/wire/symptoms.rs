//! What a program notices about its own work. The servers' diagnosis makes findings of it.
//!
//! A symptom has only facts. Its severity and its remedy come from the servers, so that no node can make the cluster
//! recommend a command to an operator.

use serde::{Deserialize, Serialize};

/// The command of a control socket that answers with a list of [`Symptom`]s. It is asked every few seconds, and has to
/// answer from what the program knows, without asking other nodes.
pub const COMMAND: &str = "symptoms";
/// The help text of [`COMMAND`].
pub const HELP: &str = "what keeps this program from doing its work";

/// Something that is wrong right now.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Symptom {
    /// The code of a finding, such as `address-unowned`.
    pub code: String,
    /// The address, log, series or path. Empty if it is about the whole program.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// The facts, in one line.
    pub message: String,
}

impl Symptom {
    pub fn new(code: &str, subject: impl Into<String>, message: impl Into<String>) -> Self {
        Self { code: code.to_owned(), subject: subject.into(), message: message.into() }
    }
}
