//! Listening sockets: retries of binding, removal of stale ones, and the limit of connections.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Feed;

/// The interval of attempts to bind a socket.
const RETRY: Duration = Duration::from_secs(1);

/// The connections of one socket; each has a buffer of 64 KiB. Beyond `max_connections`, further ones wait in the
/// kernel's accept queue instead of being refused.
pub(super) struct Connections<'a> {
    feed: &'a Feed,
    what: &'a str,
    permits: Arc<Semaphore>,
}

impl<'a> Connections<'a> {
    pub(super) fn new(feed: &'a Feed, what: &'a str) -> Self {
        Self { feed, what, permits: Arc::new(Semaphore::new(feed.max_connections.min(Semaphore::MAX_PERMITS))) }
    }

    /// Runs `accept` as soon as there is a permit for the connection. `None` if the input is stopped first.
    pub(super) async fn accept<T>(&self, accept: impl Future<Output = T>) -> Option<(T, OwnedSemaphorePermit)> {
        let accepting = async {
            let permit = self.permit().await?;
            Some((accept.await, permit))
        };
        self.feed.stop.run_until_cancelled(accepting).await?
    }

    /// Waits until another connection may be accepted. Meanwhile that is a problem of the log.
    async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Some(permit);
        }
        let (log, about) = (&self.feed.log, format!("connections:{}", self.what));
        log.counters.connection_limits.fetch_add(1, Ordering::Relaxed);
        let (what, most) = (self.what, self.feed.max_connections);
        let message =
            format!("{what} is full with {most} connections, and further senders wait: raise max_connections");
        log.problems.begin(&about, message);
        let permit = self.permits.clone().acquire_owned().await.ok();
        log.problems.end(&about);
        permit
    }
}

/// Calls `bind` until it succeeds; `None` if the input is stopped first.
pub(super) async fn until_bound<T>(feed: &Feed, what: &str, bind: impl Fn() -> io::Result<T>) -> Option<T> {
    loop {
        match bind() {
            Ok(socket) => {
                feed.log.problems.end(what);
                tracing::debug!(log = feed.log.name(), what, "listening");
                return Some(socket);
            }
            Err(error) => {
                feed.log.problems.begin(what, format!("the input {what} cannot be opened: {error}; trying again"));
            }
        }
        feed.stop.run_until_cancelled(tokio::time::sleep(RETRY)).await?;
    }
}

/// Prepares the path of a socket: creates its directory and removes a stale socket. Other files are left
/// alone.
pub(super) fn prepare_path(path: &Path) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => remove_stale(path),
        Ok(_) => Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path exists and is not a socket")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Makes a socket writable for all users, as /dev/log is, because services of every user write logs.
pub(super) fn allow_all_users(path: &Path) -> io::Result<()> {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))
}

/// Removes the file of a newly bound socket when the input stops, unless another file has replaced it.
///
/// This is a separate task, because on a full disk an input outlasts its stop, and its successor needs the path.
pub(super) fn remove_at_stop(feed: &Feed, path: &Path, socket: &impl AsFd) -> io::Result<()> {
    // While the socket is open, no other file can get the number of its inode.
    let socket = socket.as_fd().try_clone_to_owned()?;
    let bound = inode(path)?;
    let path = path.to_owned();
    let stop = feed.stop.clone();
    feed.spawn(async move {
        stop.cancelled().await;
        if inode(&path).is_ok_and(|found| found == bound) {
            let _ = std::fs::remove_file(&path);
        }
        drop(socket);
    });
    Ok(())
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

/// Removes the file of a socket, or fails if a process is bound to it.
fn remove_stale(path: &Path) -> io::Result<()> {
    // A datagram probe never blocks, and the listener does not notice it. A live stream socket yields EPROTOTYPE.
    match UnixDatagram::unbound()?.connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        Err(error) if error.raw_os_error() != Some(libc::EPROTOTYPE) => Err(error),
        _ => Err(io::Error::new(io::ErrorKind::AddrInUse, "another program or log listens on the socket")),
    }
}
