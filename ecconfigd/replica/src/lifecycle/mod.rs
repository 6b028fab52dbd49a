//! Starting and stopping a server, its background tasks, and its membership in the group.

pub(crate) mod disk_probe;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod readiness;
pub(crate) mod reconciler;
pub(crate) mod start;
pub(crate) mod upgrade;

pub use self::members::{JoinMember, Members};
pub use self::start::FIRST_RAFT_ID;
pub use self::upgrade::{Due, Upgrade};
