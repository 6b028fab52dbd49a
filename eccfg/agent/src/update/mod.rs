//! The effects of updates. [`eccfg_agent_core`] decides what is due, and the [`driver`] has it done here.
//!
//! [`effects`] has one function for each action. They use the working copy ([`tree`]), the installer ([`files`]), the
//! commands of services ([`activation`]), and the services of `services.toml` ([`managed`]). The steps that move a working
//! copy are those of [`eccfg_base::update`], which the commands use too.

mod activation;
pub(super) mod driver;
pub(super) mod edits;
pub(super) mod effects;
pub(super) mod error;
mod files;
mod loading;
pub(super) mod managed;
pub(super) mod moved;
pub(super) mod persistent_error;
mod probations;
mod recovery;
mod reverts;
mod setup;
pub(super) mod stored;
mod switch;
mod tree;
pub(super) mod trial;
pub(super) mod uplink;
