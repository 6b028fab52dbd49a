//! Makes the data directory of a server: for a new cluster, for an existing one, or from a backup.

pub mod data_dir;
mod error;
pub mod init;
pub mod join;
pub(crate) mod machine;
pub mod restore;

pub use error::SetupError;
