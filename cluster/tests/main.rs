//! The public interfaces of the crates below `cluster/`.
#![allow(clippy::unwrap_used)]

mod ansible;
mod common;
mod content;
mod control;
mod differences;
mod gate;
mod hostile;
mod http_client;
mod identity;
mod layering;
mod schemas;
mod secret_variables;
mod secrets;
mod subscription;
mod templates;
