//! The library for daemons that follow a cluster's configuration. `examples/follow.rs` is such a daemon.
//!
//! The code is in the crates of the folders below this one, and the product imports those.
//!
//! Non-goals: an interface that stays the same from one release to the next.

pub use cluster_api::error;
pub use cluster_daemon::{control, subscription, telemetry};
pub use cluster_documents as documents;

/// The machine below a daemon.
pub mod os {
    pub use cluster_daemon::os::shutdown;
}
