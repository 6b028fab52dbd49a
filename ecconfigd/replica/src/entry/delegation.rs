//! The records of delegated commands.

use serde::{Deserialize, Serialize};

use super::NodeName;

/// A command that changes something on nodes. It is recorded before it is sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRecord {
    /// A [`CommandId`](crate::delegation::CommandId), as bytes that sort by time.
    pub id: [u8; 20],
    /// The same as text.
    pub name: String,
    /// The account that sent it.
    pub user: String,
    /// The command line.
    pub line: String,
    pub nodes: Vec<NodeName>,
    /// The wall clock of the server that sent it.
    pub time_ms: u64,
}
