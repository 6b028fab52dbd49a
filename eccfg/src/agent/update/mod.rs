//! An update of this node: from a target to a working copy and installed files that its services have accepted, or
//! back to the former ones.
//!
//! [`updater`] has the order of the steps, and [`record`] what survives a crash between them. The steps that move a
//! working copy are those of [`crate::update`], which the commands use too.

mod activation;
pub(super) mod edits;
mod files;
pub(super) mod persistent_error;
pub(super) mod record;
mod rollback;
pub(super) mod updater;
pub(super) mod uplink;
