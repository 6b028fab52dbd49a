//! The configuration server as a program. It puts three crates together: the replica, the HTTP API and the console.
//!
//! [`server::Server::start`] is the server as a library, [`setup`] makes its data directory, and [`main`] is the
//! command line around both.
#![recursion_limit = "256"]

pub mod cli;
mod control;
pub mod server;
pub mod setup;

pub use cli::main;
