//! The public interface of the base of every daemon.
#![allow(clippy::unwrap_used)]

mod common;
mod control;
mod http_client;
mod identity;
mod subscription;
