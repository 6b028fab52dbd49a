//! What steps read and do on the machine, whatever their service is.

pub(super) mod complaints;
pub(super) mod files;
pub(super) mod journal;
pub(super) mod note;
pub(crate) mod packaged;
pub(super) mod processes;
pub(super) mod program;
pub(super) mod sockets;
