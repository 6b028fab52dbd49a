//! What the command line and the node agent both use: the client of the servers, the working copy, and the node's files.
//!
//! Non-goals: output for people, decisions of the agent, and anything that only one of the two needs.

pub mod adoption;
pub mod agent_files;
pub mod client;
pub mod in_place;
pub mod leftovers;
pub mod linked_agent;
pub mod local_agent;
pub mod metadata;
pub mod node_config;
pub mod ownership;
pub mod pool;
pub mod selinux;
pub mod trees;
pub mod update;
