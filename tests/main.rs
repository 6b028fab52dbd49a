//! What no single crate can prove: the real programs together, also under faults.
//! `docs/internals/testing.md` has the tiers.
#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod ageing;
mod agent;
mod alerts;
mod ansible_import;
mod api_clients;
mod cidr;
mod cluster;
mod commands;
mod console;
mod crash;
mod diagnosis;
mod duravip;
mod eccfg;
mod ecconfigd;
mod first_steps;
mod git;
mod help;
mod imports;
mod join;
mod kernels;
mod layout;
mod logd;
mod logins;
mod managed;
mod plan;
mod pools;
mod proxy;
mod recipes;
mod reference;
mod release_checks;
mod schemas;
mod secrets;
mod services;
mod source;
mod steps;
mod undo;
mod up;
mod watch;
mod years;
