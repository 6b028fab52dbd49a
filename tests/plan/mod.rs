//! The plan of a node is one value: previews, the gate and the agent agree about random trees.

mod bounds;
mod commits;
mod downloads;
mod limited;
mod previews;
mod programs;
mod trees;
mod variables;
