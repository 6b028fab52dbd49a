//! The library for daemons that follow a cluster's configuration. `examples/follow.rs` is such a daemon.
//!
//! The code is in `libs/` and `config/documents/`, and the product imports those crates.
//!
//! Non-goals: an interface that stays the same from one release to the next.

pub use config_documents as documents;
pub use ec_daemon::{control, subscription, telemetry};
pub use ec_wire::error;

/// The machine below a daemon.
pub mod os {
    pub use ec_daemon::os::shutdown;
}
