//! The public interface of `repos`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod core;
mod protocol;
mod worktree;
