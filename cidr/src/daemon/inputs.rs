//! Events over sockets: a unix stream and UDP, as text lines or binary batches.
//!
//! A stream or datagram that begins with `ECB1` carries batches, any other text lines. A client that shuts
//! down its side of a stream receives one line: `counted 3`, or `counted 2 refused 1: …` with the first
//! error. UDP has no response.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cidr_engine::ingest::MAX_BATCH_BYTES;
use ec_wire::sync::blocking;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{UdpSocket, UnixListener};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::service::Service;

/// Concurrent connections on the unix socket. Further ones wait in the listen queue.
const MAX_CONNECTIONS: usize = 512;
const READ_BYTES: usize = 64 << 10;
/// The most that a connection buffers: a batch and the beginning of the next one. Text needs only its last
/// line.
const MAX_BUFFER_BYTES: usize = MAX_BATCH_BYTES + (64 << 10);
/// Holds datagrams while the counters are locked. The kernel doubles and caps the size.
const UDP_BUFFER_BYTES: usize = 8 << 20;
/// A client that does not read its response is disconnected after this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many characters of a refused line are quoted.
const MAX_QUOTED_CHARS: usize = 60;

/// What was counted of a stream.
#[derive(Debug, Default)]
pub struct Received {
    counted: u64,
    /// Refused lines or batches.
    refused: u64,
    first_error: Option<String>,
}

/// The rest of a stream is not counted: a batch was malformed, or the daemon is stopping.
#[derive(Debug)]
pub struct Unparsable;

impl Received {
    fn refuse(&mut self, error: impl ToString) {
        self.refused += 1;
        self.first_error.get_or_insert_with(|| error.to_string());
    }

    /// The line that the client receives.
    fn summary(&self) -> String {
        match &self.first_error {
            Some(error) => format!("counted {} refused {}: {error}\n", self.counted, self.refused),
            None => format!("counted {}\n", self.counted),
        }
    }

    /// The numbers of counted events and of refused lines or batches.
    pub const fn totals(&self) -> (u64, u64) {
        (self.counted, self.refused)
    }

    pub fn first_error(&self) -> Option<&str> {
        self.first_error.as_deref()
    }
}

/// Counts the beginning of `data`, and returns how many bytes of it were consumed. `complete` means that
/// nothing follows.
///
/// The counters are released between chunks, but megabytes take long: see [`count_all`].
fn count(service: &Service, data: &[u8], complete: bool, received: &mut Received) -> Result<usize, Unparsable> {
    // A prefix of the magic number may become a batch.
    if data.starts_with(b"ECB1") || (!data.is_empty() && !complete && b"ECB1".starts_with(data)) {
        return count_batches(service, data, complete, received);
    }
    let mut consumed = 0;
    while consumed < data.len() {
        let first_error = &mut received.first_error;
        let result = service.count_events(|counters, now| {
            counters.add_text(&data[consumed..], complete, now, &mut |line, error| {
                if first_error.is_none() {
                    let text = String::from_utf8_lossy(line);
                    let quoted: String = text.chars().take(MAX_QUOTED_CHARS).filter(|c| !c.is_control()).collect();
                    *first_error = Some(format!("{error} in \"{quoted}\""));
                }
            })
        });
        let result = match result {
            Ok(result) => result,
            Err(error) => {
                received.refuse(error);
                return Err(Unparsable);
            }
        };
        received.counted += result.counted;
        received.refused += result.refused;
        consumed += result.consumed;
        // Only an incomplete line is left.
        if result.consumed == 0 {
            break;
        }
    }
    Ok(consumed)
}

fn count_batches(service: &Service, data: &[u8], complete: bool, received: &mut Received) -> Result<usize, Unparsable> {
    let mut consumed = 0;
    while consumed < data.len() {
        let counted = service.count_events(|counters, now| counters.add_batch(&data[consumed..], now));
        let error = match counted
            .map_err(|error| error.to_string())
            .and_then(|counted| counted.map_err(|error| error.to_string()))
        {
            Ok(Some((bytes, events))) => {
                consumed += bytes;
                received.counted += events;
                continue;
            }
            Ok(None) if !complete => return Ok(consumed),
            Ok(None) => "the last batch is cut off".into(),
            Err(error) => error,
        };
        received.refuse(error);
        return Err(Unparsable);
    }
    Ok(consumed)
}

/// Counts complete data of any size on the blocking pool. If the disk does not keep up, nothing is counted.
pub async fn count_all(service: &Arc<Service>, data: Bytes) -> Received {
    let service = service.clone();
    let received = blocking(move || {
        let mut received = Received::default();
        match service.wait_for_space() {
            // The error is also in `received`.
            Ok(()) => drop(count(&service, &data, true, &mut received)),
            Err(error) => received.refuse(error),
        }
        received
    });
    received.await.unwrap_or_else(|error| Received { counted: 0, refused: 1, first_error: Some(error.to_string()) })
}

/// Binds the unix socket for events, to which every user of the machine may write.
///
/// Replaces a socket that a killed daemon left. The lock of the control socket excludes a second running
/// daemon.
pub fn bind_unix(path: &Path) -> std::io::Result<UnixListener> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

pub async fn serve_unix(service: Arc<Service>, listener: UnixListener, stop: CancellationToken) {
    let (permits, connections) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), TaskTracker::new());
    loop {
        // The permit comes before the connection, so that further clients wait in the kernel instead of being
        // refused.
        let Some(Ok(permit)) = stop.run_until_cancelled(permits.clone().acquire_owned()).await else { break };
        match stop.run_until_cancelled(listener.accept()).await {
            None => break,
            Some(Ok((stream, _))) => {
                let (service, stop) = (service.clone(), stop.clone());
                connections.spawn(async move {
                    let _ = serve_stream("unix", &service, stream, &stop).await;
                    drop(permit);
                });
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "a connection was not accepted");
                // Errors such as a lack of file descriptors last for a while.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    // What they have received belongs to the last windows.
    connections.close();
    connections.wait().await;
}

/// Counts a stream until its end or until `stop` is cancelled, but then still what has already arrived.
async fn serve_stream(
    input: &'static str,
    service: &Service,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    stop: &CancellationToken,
) -> std::io::Result<()> {
    let (mut buffer, mut received) = (Vec::with_capacity(READ_BYTES), Received::default());
    loop {
        buffer.reserve(READ_BYTES);
        // While the disk does not keep up, the sender waits.
        let _ = stop.run_until_cancelled(service.finished.has_space()).await;
        let read = tokio::select! {
            // Data that is available is read first, even after the stop.
            biased;
            read = stream.read_buf(&mut buffer) => read?,
            () = stop.cancelled() => 0,
        };
        let is_end = read == 0;
        let previous = received.totals();
        let result = count(service, &buffer, is_end, &mut received);
        service.metrics.count_input(input, received.counted - previous.0, received.refused - previous.1);
        let Ok(consumed) = result else { break };
        buffer.drain(..consumed);
        if is_end || buffer.len() > MAX_BUFFER_BYTES {
            break;
        }
    }
    let _ = tokio::time::timeout(RESPONSE_TIMEOUT, stream.write_all(received.summary().as_bytes())).await;
    let _ = tokio::time::timeout(RESPONSE_TIMEOUT, stream.shutdown()).await;
    Ok(())
}

/// Binds UDP with a receive buffer for bursts.
pub async fn bind_udp(address: std::net::SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address).await?;
    // Root may exceed the system's limit; other users get at most the limit.
    if setsockopt(&socket, sockopt::RcvBufForce, &UDP_BUFFER_BYTES).is_err() {
        let _ = setsockopt(&socket, sockopt::RcvBuf, &UDP_BUFFER_BYTES);
    }
    tracing::debug!(fd = socket.as_raw_fd(), "UDP bound");
    Ok(socket)
}

/// Counts datagrams until `stop` is cancelled. Lines and batches never span two datagrams.
pub async fn serve_udp(service: Arc<Service>, socket: UdpSocket, stop: CancellationToken) {
    let mut buffer = vec![0; 64 << 10];
    // While the disk does not keep up, the kernel drops datagrams: their senders expect no guarantee.
    while let Some(read) = stop.run_until_cancelled(receive(&service, &socket, &mut buffer)).await {
        let Ok(bytes) = read else { continue };
        count_datagram(&service, &buffer[..bytes]);
        // Drains the socket without waiting for readiness each time.
        while let Ok(bytes) = socket.try_recv(&mut buffer) {
            count_datagram(&service, &buffer[..bytes]);
        }
        tokio::task::yield_now().await;
    }
}

async fn receive(service: &Service, socket: &UdpSocket, buffer: &mut [u8]) -> std::io::Result<usize> {
    service.finished.has_space().await;
    socket.recv(buffer).await
}

fn count_datagram(service: &Service, data: &[u8]) {
    let mut received = Received::default();
    let _ = count(service, data, true, &mut received);
    let (counted, refused) = received.totals();
    service.metrics.count_input("udp", counted, refused);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::service::QueryLimits;
    use std::sync::mpsc;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// The runtime has one thread: work that blocks it blocks all tasks.
    #[tokio::test]
    async fn large_inputs_wait_for_counters_off_the_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = crate::outbox::Outbox::open(&dir.path().join("outbox"), "n1").unwrap();
        let limits = QueryLimits { max_queries: 1, query_seconds: 1, query_rows: 1, query_memory_mib: 1 };
        let (peers, metrics) = (crate::peers::Peers::new(None), crate::metrics::Metrics::new("n1"));
        let service = Service::new("n1".into(), dir.path().into(), limits, outbox, peers, metrics);
        let (release, released) = mpsc::channel();
        let (lock, locked) = tokio::sync::oneshot::channel();
        let holder = service.clone();
        let holder = std::thread::spawn(move || {
            holder.with_counters(|_, _| {
                let _ = lock.send(());
                released.recv_timeout(TIMEOUT)
            })
        });
        locked.await.unwrap();
        let lines = "spam 10.0.0.1 2\n".repeat(10_000) + "spam 10.0.0.256\nspam 10.0.0.1";
        let block = "10.0.0.0/8".parse().unwrap();
        let (received, count, ()) = tokio::join!(
            count_all(&service, lines.into()),
            service.count_local("ham", &block, 300),
            // Runs only if the first two do not block the thread.
            async { assert!(release.send(()).is_ok()) },
        );
        assert_eq!(holder.join().unwrap(), Ok(()), "the runtime was blocked");
        assert_eq!((received.totals(), count.unwrap()), ((10_001, 1), 0));
        assert!(received.first_error().unwrap().contains("10.0.0.256"), "{received:?}");
        assert_eq!(service.count_local("spam", &block, 300).await.unwrap(), 20_001);
    }
}
