//! Commands to the programs of nodes: whole clusters of real servers with many simulated agents, and a node
//! with all of its real programs.

mod fleet;
mod notifications;
mod programs;
mod runs;
