//! The arguments and answers of the [machine's](crate::Machine) work.

pub mod commands;
pub mod downloads;
pub mod files;
pub mod node;
pub mod prerequisites;
pub mod units;
