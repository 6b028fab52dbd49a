//! The public interfaces of the crates in `config/`: documents, templates and the gate.
#![allow(clippy::unwrap_used)]

mod ansible;
mod common;
mod content;
mod differences;
mod gate;
mod hostile;
mod layering;
mod schemas;
mod secret_variables;
mod secrets;
mod templates;
