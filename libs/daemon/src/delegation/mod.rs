//! Commands that the servers delegate to the programs of a node.
//!
//! Every command that a node accepts is declared in [`crate::control::programs`]. The servers check a request by
//! the declaration before they send it, the node checks it again before it runs it ([`Delegate`]), and the
//! programs' control sockets have their names and help texts from it.
//!
//! Invariants: a node runs declared commands only, never a shell. A command that changes something is
//! executed at most once, also when a connection or the agent is lost in the middle.
//!
//! Non-goals: selecting the nodes and collecting their answers, which `ecconfigd` does.

mod command_line;
pub mod configuration;
mod node;
pub mod text;
pub mod trial;
mod uplink;

pub use command_line::{ParsedCommand, parse, split};
pub use node::{Delegate, Delegated};
pub use uplink::{ApiUplink, Uplink, UplinkError};
