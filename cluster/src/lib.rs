//! The base of every daemon: identity and TLS, configuration documents, gate, subscription, control socket,
//! telemetry. Must not depend on git or Raft.

pub mod accounts;
pub mod api;
pub mod audit;
pub mod backoff;
pub mod backup;
pub mod columns;
pub mod command_line;
pub mod control;
pub mod delegation;
pub mod documents;
pub mod epoch;
pub mod error;
pub mod files;
pub mod gate;
pub mod http_client;
#[cfg(feature = "http-server")]
pub mod http_server;
pub mod identity;
pub mod installed_units;
pub mod listen;
pub mod new_files;
pub mod node_connection;
pub mod node_files;
pub mod os;
pub mod program_error;
pub mod recipes;
pub mod service_manager;
pub mod shutdown;
pub mod subscription;
pub mod sync;
pub mod telemetry;
pub mod templates;
pub mod text;
pub mod tls;
pub mod units;
pub mod version;
pub mod watch_dir;

pub use dir_lock as lock;
