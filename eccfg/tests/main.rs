//! The commands of `eccfg` that need no server.
#![allow(clippy::unwrap_used)]

mod common;
mod usage;
mod validate;
