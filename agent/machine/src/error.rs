//! Why a step fails.

use std::io;
use std::path::Path;

use agent_core::work::commands::TRY_AGAIN_STATUS;

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("there is no such step; `eccfg recipes NAME` shows those of a recipe")]
    Usage,
    #[error("cannot start {program}")]
    Start { program: String, source: io::Error },
    #[error("cannot {action} {path}")]
    File { action: &'static str, path: String, source: io::Error },
    #[error(transparent)]
    Write(#[from] ec_daemon::os::files::FileError),
    #[error("no answer at {address}")]
    Silent { address: String, source: io::Error },
    /// What is wrong with the service or its files, if possible in the words of its own programs.
    #[error("{0}")]
    Service(String),
    /// A later try of `fetch` may succeed.
    #[error("{0}")]
    Temporary(String),
}

impl Error {
    pub fn file(action: &'static str, path: &Path, source: io::Error) -> Error {
        Error::File { action, path: path.display().to_string(), source }
    }

    pub fn silent(address: impl std::fmt::Display, source: io::Error) -> Error {
        // That is how a socket reports its timeout.
        let source = if source.kind() == io::ErrorKind::WouldBlock { io::ErrorKind::TimedOut.into() } else { source };
        Error::Silent { address: address.to_string(), source }
    }

    /// The exit status, as a shell would have it.
    pub fn status(&self) -> u8 {
        match self {
            Error::Usage => 2,
            Error::Start { source, .. } if source.kind() == io::ErrorKind::NotFound => 127,
            Error::Temporary(_) => TRY_AGAIN_STATUS,
            _ => 1,
        }
    }
}

pub fn fail<T>(why: impl Into<String>) -> Result<T> {
    Err(Error::Service(why.into()))
}

/// Fails with these messages, if there are any.
pub fn fail_on(messages: impl IntoIterator<Item = impl Into<String>>) -> Result {
    let messages: Vec<String> = messages.into_iter().map(Into::into).collect();
    if messages.is_empty() { Ok(()) } else { fail(messages.join("\n")) }
}
