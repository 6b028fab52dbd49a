//! The server of the control socket.

use std::fs;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::unix::OwnedWriteHalf;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::client::{TooLong, read_line};
use super::router::{Parts, Router};
use super::{ANSWER_LIMIT_BYTES, ControlError, Line, REQUEST_LIMIT_BYTES, Request, socket_path};
use crate::os::files;
use ec_lock::{DirLock, LockError, Owner};
use ec_wire::error::Failure;

/// Concurrent connections: enough for a handful of users and scripts. Further ones get the error "busy".
const MAX_CONNECTIONS: usize = 64;
/// Parts that are queued for a slow client; when the queue is full, the handler waits.
const PARTS_QUEUE: usize = 16;
/// A client that reads nothing for this time is disconnected, so that it does not keep its permit forever.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for running commands to finish after the daemon was stopped. Then they are cancelled: a command
/// that streams may never finish.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The interval at which a command that sends no parts checks whether its client is still connected.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The socket of a server and its owner.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// The path of the socket; [`ServerOptions::new`] sets the default one.
    pub path: PathBuf,
    /// Named in the error of another process that tries to bind the socket.
    pub owner: Owner,
}

impl ServerOptions {
    /// The default socket of `program`, with this process as the owner.
    pub fn new(program: &str, node: &str) -> Self {
        Self { path: socket_path(program), owner: Owner::current(program, node) }
    }

    /// Sets another path.
    pub fn at(mut self, path: impl Into<PathBuf>) -> Self {
        self.path = path.into();
        self
    }
}

/// A bound control socket, which is removed when this is dropped.
#[derive(Debug)]
pub struct Server {
    path: PathBuf,
    listener: UnixListener,
    _lock: DirLock,
}

impl Server {
    /// Binds the socket; replaces that of a dead process.
    pub fn bind(options: &ServerOptions) -> Result<Self, ControlError> {
        let path = &options.path;
        let dir = path.parent().unwrap_or(Path::new("."));
        files::create_dirs(dir, 0o755).map_err(|error| ControlError::Io {
            action: "create the directory of",
            path: path.clone(),
            source: std::io::Error::other(error),
        })?;
        let lock = lock(path, &options.owner)?;
        let listener = bind_private(path, dir)?;
        Ok(Self { path: path.clone(), listener, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Serves connections until `stop`, then waits for running commands to finish.
    pub async fn serve(self, router: Router, stop: CancellationToken) {
        let router = Arc::new(router);
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let connections = TaskTracker::new();
        while let Some(accepted) = stop.run_until_cancelled(self.listener.accept()).await {
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Most likely there are no free descriptors; without the pause this would be a busy loop.
                    tracing::warn!(%error, path = %self.path.display(), "cannot accept a control connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Ok(permit) = permits.clone().try_acquire_owned() else {
                connections.spawn(refuse(stream));
                continue;
            };
            let (router, stop) = (router.clone(), stop.clone());
            connections.spawn(async move {
                serve_connection(stream, &router, stop).await;
                drop(permit);
            });
        }
        connections.close();
        connections.wait().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn lock(path: &Path, owner: &Owner) -> Result<DirLock, ControlError> {
    let lock_path = path.with_extension("lock");
    DirLock::acquire_file(&lock_path, path, owner).map_err(|error| match error {
        LockError::Held { owner, .. } => {
            let owner = owner.map_or_else(|| "another process".into(), |owner| owner.to_string());
            ControlError::InUse { path: path.into(), owner }
        }
        error => ControlError::Lock(error),
    })
}

/// Binds the socket in a private directory and then renames it, so that it is never reachable with a mode
/// other than 0600.
fn bind_private(path: &Path, dir: &Path) -> Result<UnixListener, ControlError> {
    let private = dir.join(format!(".{}", std::process::id()));
    let _ = fs::remove_dir_all(&private);
    fs::DirBuilder::new().mode(0o700).create(&private).map_err(ControlError::io("prepare", path))?;
    let temporary = private.join("s");
    let bound = UnixListener::bind(&temporary)
        .and_then(|listener| {
            fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
            fs::rename(&temporary, path)?;
            Ok(listener)
        })
        .map_err(ControlError::io("listen at", path));
    let _ = fs::remove_dir_all(&private);
    bound
}

async fn refuse(mut stream: UnixStream) {
    let busy = Failure::new(format!("{MAX_CONNECTIONS} commands are running already")).code("busy");
    if let Ok(line) = to_line(&Line::Error(busy)) {
        let _ = tokio::time::timeout(WRITE_TIMEOUT, stream.write_all(&line)).await;
    }
}

async fn serve_connection(stream: UnixStream, router: &Router, stop: CancellationToken) {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    loop {
        let Some(read) = stop.run_until_cancelled(read_line(&mut reader, REQUEST_LIMIT_BYTES)).await else { return };
        let answer = match read {
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(TooLong)) => {
                let _ = write(&mut writer, &Line::Error(Failure::new("the request is too long"))).await;
                return;
            }
            Ok(Ok(Some(line))) => match serde_json::from_slice::<Request>(&line) {
                Ok(request) => run(router, request, &mut writer, &stop).await,
                Err(error) => Err(Failure::new(format!("not a request: {error}")).code("bad-request")),
            },
        };
        let line = answer.map_or_else(Line::Error, Line::Ok);
        // Serializing an answer of many megabytes would block the runtime.
        let Ok(Ok(bytes)) = tokio::task::spawn_blocking(move || to_limited_line(&line)).await else { return };
        if write_bytes(&mut writer, &bytes).await.is_err() {
            return;
        }
    }
}

/// Executes a command and forwards its parts to the client. When the client disconnects, the handler is
/// dropped.
async fn run(
    router: &Router,
    request: Request,
    writer: &mut OwnedWriteHalf,
    stop: &CancellationToken,
) -> Result<Value, Failure> {
    let (sender, mut parts) = mpsc::channel(PARTS_QUEUE);
    let running = router.run(request, Parts { sender });
    let grace_expired = async {
        stop.cancelled().await;
        tokio::time::sleep(GRACE_PERIOD).await;
    };
    tokio::pin!(running, grace_expired);
    let mut disconnect_check = tokio::time::interval(DISCONNECT_CHECK_INTERVAL);
    loop {
        tokio::select! {
            // Parts come first, because they must precede the answer.
            biased;
            Some(part) = parts.recv() => {
                if write(writer, &Line::Part(part)).await.is_err() {
                    return Err(Failure::new("the client disconnected"));
                }
            }
            answer = &mut running => {
                // The queue may still have parts that the handler sent before it returned.
                while let Ok(part) = parts.try_recv() {
                    write(writer, &Line::Part(part)).await.map_err(|error| Failure::new(error.to_string()))?;
                }
                return answer;
            }
            () = &mut grace_expired => return Err(Failure::new("the daemon is stopping").code("stopping")),
            _ = disconnect_check.tick() => {
                if hung_up(writer) {
                    return Err(Failure::new("the client disconnected"));
                }
            }
        }
    }
}

/// True once the client has closed its socket. A client that only shut down its sending side (`nc -N`, a pipe
/// that ended) still waits for the answer.
fn hung_up(writer: &OwnedWriteHalf) -> bool {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    let stream: &UnixStream = writer.as_ref();
    let mut fds = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    let polled = poll(&mut fds, PollTimeout::ZERO);
    polled.is_ok() && fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP))
}

async fn write(writer: &mut OwnedWriteHalf, line: &Line) -> std::io::Result<()> {
    write_bytes(writer, &to_limited_line(line)?).await
}

/// Serializes a line; replaces it by an error if it exceeds the limit.
fn to_limited_line(line: &Line) -> std::io::Result<Vec<u8>> {
    let bytes = to_line(line)?;
    if bytes.len() <= ANSWER_LIMIT_BYTES {
        return Ok(bytes);
    }
    to_line(&Line::Error(Failure::new("the answer is too long for one line")))
}

async fn write_bytes(writer: &mut OwnedWriteHalf, bytes: &[u8]) -> std::io::Result<()> {
    match tokio::time::timeout(WRITE_TIMEOUT, writer.write_all(bytes)).await {
        Ok(result) => result,
        Err(_) => Err(std::io::ErrorKind::TimedOut.into()),
    }
}

fn to_line(line: &Line) -> std::io::Result<Vec<u8>> {
    let mut bytes = serde_json::to_vec(line)?;
    bytes.push(b'\n');
    Ok(bytes)
}
