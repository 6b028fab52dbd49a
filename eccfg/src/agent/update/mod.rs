//! An update of this node: from a target to a working copy and installed files that its services have accepted, or
//! back to the former ones.
//!
//! [`attempt`] decides what is due. [`forward`] has the order of an update's steps, [`rollback`] ends one that has
//! failed, and [`record`] has what survives a crash between the steps. An accepted update may still be taken back:
//! [`way_back`] remembers how, and [`going_back`] does it. The steps that move a working copy are those of
//! [`crate::update`], which the commands use too. A service that fails with its former files too is left to [`recovery`].

mod activation;
pub(super) mod attempt;
pub(super) mod edits;
pub(super) mod error;
mod files;
pub(super) mod forward;
mod going_back;
pub(super) mod managed;
pub(super) mod persistent_error;
pub(super) mod record;
mod recovery;
mod reverts;
mod rollback;
pub(super) mod updater;
pub(super) mod uplink;
pub(super) mod way_back;
