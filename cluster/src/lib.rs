//! The base of every daemon: identity and TLS, configuration documents, gate, subscription, control socket,
//! telemetry. Must not depend on git or Raft.
//!
//! The modules form layers without import rings. From the bottom:
//!
//! * [`error`], [`text`], [`names`], [`units`], [`version`], [`sync`], [`backoff`], [`columns`]: vocabulary.
//! * [`os`], [`telemetry`]: the machine.
//! * [`api`], [`audit`]: the types that servers and clients exchange.
//! * [`identity`], `backup`: keys, certificates and TLS; the file of a backup.
//! * [`documents`], [`plan`]: what a repository says, and what that means for a node.
//! * [`client`], [`enroll`]: requests to the servers.
//! * [`control`], [`delegation`], [`command_line`]: commands for a program.
//! * [`subscription`], `http_server`: what a daemon is built from.

pub mod api;
pub mod audit;
pub mod backoff;
#[cfg(feature = "backup")]
pub mod backup;
pub mod client;
pub mod columns;
pub mod command_line;
pub mod continuity;
pub mod control;
pub mod delegation;
pub mod documents;
pub mod enroll;
pub mod error;
#[cfg(feature = "http-server")]
pub mod http_server;
pub mod identity;
pub mod names;
pub mod os;
pub mod plan;
pub mod subscription;
pub mod sync;
pub mod telemetry;
pub mod text;
pub mod units;
pub mod version;

pub use dir_lock as lock;

// The paths of former releases, for programs that were written against them.
#[doc(hidden)]
pub use api::epoch;
#[doc(hidden)]
pub use client as http_client;
#[doc(hidden)]
pub use client::{accounts, node_connection};
#[doc(hidden)]
pub use documents::recipes;
#[doc(hidden)]
pub use enroll::installed_units;
#[doc(hidden)]
pub use identity::tls;
#[doc(hidden)]
pub use os::{files, listen, new_files, node_files, program_error, service_manager, shutdown, watch_dir};
#[doc(hidden)]
pub use plan::{gate, templates};

/// What former releases had in [`identity`], and what now lies above it. `identity` re-exports these names and
/// uses none of them.
mod formerly_in_identity {
    pub use crate::enroll::{Renewer, enroll, enroll_with_note, reissue, renew};
}
