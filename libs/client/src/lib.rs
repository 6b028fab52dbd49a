//! What the command line and the node agent both use: the client of the servers, and the working copy.
//!
//! Non-goals: output for people, and anything that only one of the two needs.

pub mod client;
pub mod leftovers;
pub mod local_agent;
pub mod metadata;
pub mod ownership;
pub mod pool;
pub mod selinux;
pub mod trees;
pub mod update;
