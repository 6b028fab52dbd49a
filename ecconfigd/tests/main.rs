//! A real server in the process of the test.
#![recursion_limit = "256"]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod access;
mod alerts;
mod api;
mod audit;
mod auth;
mod authority;
mod commands;
mod console;
mod effects;
mod enrolment;
mod git;
mod hostile;
mod init;
mod invitations;
mod join;
mod limits;
mod node_entries;
mod openapi;
mod reissue;
mod restore;
mod steps;
mod subclusters;
mod subscription;
mod support;
mod tokens;
mod watch;
