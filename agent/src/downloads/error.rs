//! Why a download fails, and whether another attempt may succeed.
//!
//! Invariant: no message has a secret, or the query of a URL, which may be a signature.

use std::io;
use std::path::{Path, PathBuf};

use config_documents::schema::downloads::Download;
use ec_daemon::proxy::ProxyError;
use ec_wire::units::{HumanDuration, HumanSize};
use reqwest::StatusCode;

#[derive(Debug, thiserror::Error)]
#[error("cannot download {url}")]
pub(crate) struct FetchError {
    url: String,
    #[source]
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub(crate) struct StoreError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("{0}")]
    Connection(String),
    #[error("nothing has arrived for {0}")]
    Stalled(HumanDuration),
    #[error("download_proxy of boot.toml is unusable")]
    Proxy(#[from] ProxyError),
    #[error("{host} answers {status}")]
    Status { host: String, status: StatusCode },
    #[error("the host redirects in a loop, or to an invalid URL")]
    Redirect,
    #[error("the secret must be a token or USER:PASSWORD, on one line")]
    Secret,
    #[error("its sha256 is {actual}, but {expected} is declared")]
    Checksum { expected: String, actual: String },
    #[error("its sha256 is {actual}, but {expected} is declared, which is the checksum of an earlier url")]
    FormerChecksum { expected: String, actual: String },
    #[error("it has more than {0}, the download_size of boot.toml")]
    TooLarge(HumanSize),
    #[error("it has more than {0} members, the download_members of boot.toml, or their names are too long")]
    TooManyMembers(u64),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Thread(io::Error),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error("it is no tar archive, neither plain nor with gzip, xz or zstd")]
    NotTar,
    #[error("it is {0}, and unpack takes only a tar archive, plain or with gzip, xz or zstd")]
    OtherFormat(&'static str),
    #[error("the archive is damaged")]
    Damaged(#[source] io::Error),
    #[error("the archive has no files")]
    Empty,
    #[error("the member {0:?} leads outside of the release")]
    Outside(PathBuf),
    #[error("the member {0:?} is no file, directory or link")]
    Special(PathBuf),
    #[error("the member {0:?} needs the path of a member of another type")]
    Conflict(PathBuf),
    #[error("the member {0:?} is a hard link to no earlier file")]
    HardLink(PathBuf),
    #[error("strip_top needs all members in one directory, but the archive has {0:?}")]
    NoTop(PathBuf),
}

impl FetchError {
    pub(super) fn new(download: &Download, cause: Cause) -> Self {
        let url = download.url.split('?').next().unwrap_or_default().to_owned();
        Self { url, cause }
    }

    /// True if the failure is no evidence against the declaration, because the host or the way to it is at fault.
    pub(crate) fn is_transient(&self) -> bool {
        const BUSY_OR_PROXY: [StatusCode; 3] =
            [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS, StatusCode::PROXY_AUTHENTICATION_REQUIRED];
        match &self.cause {
            Cause::Connection(_) | Cause::Stalled(_) | Cause::Proxy(_) => true,
            Cause::Status { status, .. } => status.is_server_error() || BUSY_OR_PROXY.contains(status),
            _ => false,
        }
    }
}

/// Returns the argument for `map_err`.
pub(super) fn cannot<'a>(action: &'static str, path: &'a Path) -> impl Fn(io::Error) -> StoreError + 'a {
    move |source| StoreError { action, path: path.to_owned(), source }
}
