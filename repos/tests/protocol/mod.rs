//! The wire protocol: with git as client, with golden scripts, and with malformed input.

mod client;
mod deltas;
mod fetch;
mod git;
mod golden;
mod http;
mod malformed;
mod objects;
mod partial;
mod push;
mod random;
mod server;
