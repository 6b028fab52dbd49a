//! The errors of `init` and `join`.

use std::path::PathBuf;

use ec_daemon::client::ClientError;
use ec_daemon::identity::IdentityError;
use ec_daemon::os::files::FileError;
use ecconfigd_api::accounts::password::PasswordError;
use ecconfigd_replica::error::Error;

use super::data_dir::InTheWay;

/// Why the machine did not become a server.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("{} already contains a cluster", data.display())]
    Done { data: PathBuf },
    /// A name that is not allowed.
    #[error("{0}")]
    Name(String),
    #[error("there is no address to listen on")]
    NoAddress,
    #[error(transparent)]
    InTheWay(#[from] InTheWay),
    #[error(transparent)]
    File(#[from] FileError),
    /// Another process uses the data directory.
    #[error(transparent)]
    Lock(#[from] ec_lock::LockError),
    #[error("cannot create the node's identity")]
    Identity(#[from] IdentityError),
    #[error("cannot create the password of {user}")]
    Password { user: &'static str, source: PasswordError },
    #[error("cannot create the cluster's state")]
    State(#[from] Error),
    /// The cluster refused the join, or could not be reached.
    #[error("the cluster did not accept this node")]
    Request(#[from] ClientError),
    #[error("cannot prepare the data directory")]
    Prepare(#[source] Error),
}
