//! Commands that users send to the programs of nodes through this server, and the answers that it keeps.
//!
//! ```text
//! user ── POST /api/v1/commands ──► a server ──► the servers ──► target watch of the agent ──► the program's socket
//! user ◄─ GET …/commands/{id} ◄──── keeps them ◄── any server ◄── POST …/nodes/{node}/answers ◄──┘
//! ```
//! The server that a user asks numbers the command, records it first if it changes something, has all servers
//! pass it on to the agents that are connected to them, and collects the answers. Its number is in the
//! command's id, so any server takes an answer or a question about the command and passes it on.
//!
//! Invariants: a command is passed on until its deadline, also to an agent that connects in the meantime;
//! agents ignore repetitions. Every node of a command ends with a result, an error, or the statement that it
//! was silent. Kept answers have a limit, and the oldest are dropped first.
//!
//! Non-goals: answers that survive this server. They are what nodes said at one moment. `commands/delegation.rs`
//! has what this needs of the core.

mod answers;
mod id;
mod passing;

pub use answers::{Answers, OF_PAGE, Run, collect};
pub(crate) use answers::{Batch, NewCommand};
pub use id::{BadCommandId, CommandId};
pub(crate) use passing::{Passing, event};

/// Commands that run at a time. A script may send one of its own to each of some thousand nodes.
pub(crate) const MAX_RUNNING: usize = 16 << 10;
