//! The machine below a program: files, mounts, processes, signals and the service manager.
//!
//! Non-goals: anything that needs a document, a certificate or a server.

pub mod data_owner;
pub mod files;
pub mod fstab;
pub mod heap;
pub mod listen;
pub mod mounts;
pub mod new_files;
pub mod node_files;
pub mod node_orders;
pub(crate) mod panics;
pub mod process_group;
pub mod program_error;
pub mod service_manager;
pub mod shutdown;
pub mod sockets;
pub mod toml_keys;
pub mod watch_dir;
