//! Lines over a unix stream socket, plain or acknowledged.
//!
//! ```text
//! plain          line\n …
//! acknowledged   ECLOG 1 <client-id>\n   then   <number> <line>\n …        ← ack <number>\n
//! ```
//! A client numbers its lines in ascending order. `ack` means that everything up to this number is synced.
//! The highest number of each client is stored in the journal atomically with its lines, so resent lines are
//! dropped, on a new connection and after a restart. A client that connects receives an `ack` for its last
//! number at once. A second connection with the same id replaces the first, after the lines of the first are
//! on disk.
//!
//! On a full disk, such a client waits. If it has sent the line `0 refusable`, it gets `refused <number>` instead:
//! the lines since the last answer are not stored. Former releases drop that line as a repeated one.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_wire::sync::locked;
use logd_journal::Batch;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::entries::{ENTRY_QUIET, Entries};
use super::lines::Lines;
use super::{Feed, batch_of, credentials, listen};
use crate::log::{Outcome, Receipt, SourcePosition};
use crate::path::now_us;

/// The size of the table of clients at which those without a connection are removed.
const MAX_CLIENTS: usize = 2048;
/// The size of a read: a few hundred usual lines, which become one chunk for the log's writer.
const READ_BYTES: usize = 64 << 10;
/// Chunks of one connection that may wait for their acknowledgement. At the limit, reading pauses
/// (backpressure).
const MAX_UNACKNOWLEDGED: usize = 4;
/// Reads after the input is stopped: more than a socket's buffer holds. Bounded, because a client that never
/// pauses must not delay the shutdown.
pub(super) const FINAL_READS: u32 = 16;
/// The first line of an acknowledged stream, without the client id.
pub const GREETING: &str = "ECLOG 1 ";
/// The line of a client that would rather lose lines than wait for free space.
pub const REFUSABLE: &str = "0 refusable";
const MAX_ID_BYTES: usize = 128;

/// The clients by id.
#[derive(Debug, Clone, Default)]
pub struct Clients(Arc<Mutex<HashMap<String, Arc<Client>>>>);

#[derive(Debug, Default)]
struct Client {
    /// Held by the client's current connection.
    current: tokio::sync::Mutex<()>,
    /// Cancelled when another connection replaces it.
    replaced: Mutex<CancellationToken>,
}

impl Clients {
    fn get(&self, id: &str) -> Arc<Client> {
        let mut table = locked(&self.0);
        // Clients without a connection need no entry.
        if table.len() >= MAX_CLIENTS {
            table.retain(|_, client| Arc::strong_count(client) > 1);
        }
        Arc::clone(table.entry(id.into()).or_default())
    }
}

pub(super) fn start(feed: &Feed, path: PathBuf, clients: Clients) {
    let feed = feed.clone();
    feed.clone().spawn(async move {
        let what = path.display().to_string();
        let bind = || {
            listen::prepare_path(&path)?;
            let listener = UnixListener::bind(&path)?;
            listen::allow_all_users(&path)?;
            listen::remove_at_stop(&feed, &path, &listener)?;
            Ok(listener)
        };
        let Some(listener) = listen::until_bound(&feed, &what, bind).await else { return };
        let connections = listen::Connections::new(&feed, &what);
        while let Some((accepted, permit)) = connections.accept(listener.accept()).await {
            match accepted {
                Ok((stream, _)) => {
                    let (connection_feed, clients) = (feed.clone(), clients.clone());
                    feed.spawn(async move {
                        serve(stream, &connection_feed, &clients).await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::warn!(log = feed.log.name(), %error, "a connection was not accepted");
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            }
        }
    });
}

async fn serve(stream: UnixStream, feed: &Feed, clients: &Clients) {
    let (mut reader, writer) = stream.into_split();
    let mut buffer = vec![0; READ_BYTES];
    // Read until it is clear whether the stream is acknowledged.
    let mut filled = 0;
    while filled < GREETING.len() && GREETING.as_bytes().starts_with(&buffer[..filled]) {
        match feed.stop.run_until_cancelled(reader.read(&mut buffer[filled..])).await {
            Some(Ok(bytes)) if bytes > 0 => filled += bytes,
            _ => break,
        }
    }
    if buffer[..filled].starts_with(GREETING.as_bytes()) {
        serve_acknowledged(reader, writer, buffer, filled, feed, clients).await;
    } else {
        serve_plain(reader, buffer, filled, feed).await;
    }
}

/// Waits until all lines of a connection are acknowledged.
async fn wait_for_acks(receipts: &mut Vec<Receipt>) -> bool {
    for receipt in receipts.drain(..) {
        if receipt.wait().await.is_err() {
            return false;
        }
    }
    true
}

async fn serve_plain(mut reader: OwnedReadHalf, mut buffer: Vec<u8>, mut filled: usize, feed: &Feed) {
    let sender = Some(credentials::user_of(reader.as_ref()));
    let mut entries = Entries::new(feed.max_line_bytes, feed.multiline.as_ref());
    let mut unacknowledged = Vec::new();
    let mut final_reads = FINAL_READS;
    let mut is_quiet = false;
    loop {
        let mut batch = batch_of(feed, sender, &mut entries, &buffer[..filled]);
        if std::mem::take(&mut is_quiet) {
            let now = now_us();
            entries.finish_entry(|entry| feed.push(&mut batch, now, entry));
        }
        if !batch.is_empty() {
            let Ok(receipt) = feed.log.offer(batch, false).await else { return };
            unacknowledged.push(receipt);
            if unacknowledged.len() >= MAX_UNACKNOWLEDGED && unacknowledged.remove(0).wait().await.is_err() {
                return;
            }
        }
        // Even after a stop, accept what the client has sent already: it could not send it again.
        let quiet = if entries.has_open_entry() { ENTRY_QUIET } else { Duration::MAX };
        let read = tokio::time::timeout(quiet, reader.read(&mut buffer));
        filled = match feed.stop.run_until_cancelled(read).await {
            Some(Ok(Ok(bytes))) => bytes,
            Some(Ok(Err(_))) => 0,
            Some(Err(_)) => {
                (is_quiet, filled) = (true, 0);
                continue;
            }
            None if final_reads == 0 => 0,
            None => {
                final_reads -= 1;
                reader.try_read(&mut buffer).unwrap_or(0)
            }
        };
        if filled == 0 {
            break;
        }
    }
    let (mut batch, now) = (Batch::new(), now_us());
    batch.set_sender(sender);
    let counts = entries.finish(|entry| feed.push(&mut batch, now, entry));
    feed.count_truncated(counts.truncated);
    if !batch.is_empty()
        && let Ok(receipt) = feed.log.offer(batch, false).await
    {
        unacknowledged.push(receipt);
    }
    wait_for_acks(&mut unacknowledged).await;
}

/// Collects numbered lines into a batch and drops duplicates.
struct NumberedLines<'a> {
    feed: &'a Feed,
    /// The highest number so far.
    last: u64,
    batch: Batch,
    error: Option<&'static str>,
    is_refusable: bool,
}

impl NumberedLines<'_> {
    fn add(&mut self, line: &[u8], time_us: u64) {
        if self.error.is_some() {
            return;
        }
        if line == REFUSABLE.as_bytes() {
            self.is_refusable = true;
            return;
        }
        let (number, text) = match memchr::memchr(b' ', line) {
            Some(at) => (&line[..at], &line[at + 1..]),
            None => (line, &line[line.len()..]),
        };
        let Some(number) = std::str::from_utf8(number).ok().and_then(|number| number.parse::<u64>().ok()) else {
            self.error = Some("a line without a number");
            return;
        };
        if number <= self.last {
            self.feed.log.counters.repeated_lines.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.last = number;
        self.feed.push(&mut self.batch, time_us, text);
    }
}

/// The metadata key of a client's position.
fn key_of(id: &str) -> Vec<u8> {
    [b"client:", id.as_bytes()].concat()
}

async fn serve_acknowledged(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    mut buffer: Vec<u8>,
    mut filled: usize,
    feed: &Feed,
    clients: &Clients,
) {
    while memchr::memchr(b'\n', &buffer[..filled]).is_none() && filled <= GREETING.len() + MAX_ID_BYTES {
        match feed.stop.run_until_cancelled(reader.read(&mut buffer[filled..])).await {
            Some(Ok(bytes)) if bytes > 0 => filled += bytes,
            _ => return,
        }
    }
    let end = memchr::memchr(b'\n', &buffer[..filled]).unwrap_or(filled);
    let id = std::str::from_utf8(&buffer[GREETING.len()..end]).unwrap_or_default().trim_end_matches('\r').to_owned();
    if id.is_empty() || id.len() > MAX_ID_BYTES || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        let _ = writer.write_all(b"error a client id is 1 to 128 printable characters\n").await;
        return;
    }
    let client = clients.get(&id);
    // End the client's previous connection, and wait until its lines are on disk: only then is the stored
    // position final.
    let replaced = CancellationToken::new();
    std::mem::replace(&mut *locked(&client.replaced), replaced.clone()).cancel();
    let _current = client.current.lock().await;
    let key = key_of(&id);
    let stored = feed.log.journal().metadata(&key).and_then(|value| SourcePosition::parse(&value));
    let last = stored.map_or(0, |stored| stored.position);
    if last > 0 && writer.write_all(format!("ack {last}\n").as_bytes()).await.is_err() {
        return;
    }

    // Acknowledgements are sent while the next lines are read. The channel's capacity limits the
    // unacknowledged chunks.
    let (unacknowledged, mut receipts) = mpsc::channel::<(u64, Receipt)>(MAX_UNACKNOWLEDGED);
    let acks = tokio::spawn(async move {
        while let Some((number, receipt)) = receipts.recv().await {
            let answer = match receipt.wait().await {
                Ok(Outcome::Stored) => "ack",
                Ok(Outcome::Refused) => "refused",
                Err(_) => return,
            };
            // If the client is gone, it gets its last number at the next connection. The remaining receipts
            // are awaited all the same.
            let _ = writer.write_all(format!("{answer} {number}\n").as_bytes()).await;
        }
    });
    let mut lines = Lines::new(feed.max_line_bytes.saturating_add(21));
    let mut numbered = NumberedLines { feed, last, batch: Batch::new(), error: None, is_refusable: false };
    let sender = Some(credentials::user_of(reader.as_ref()));
    let mut from = end + 1;
    loop {
        let now = now_us();
        numbered.batch.set_sender(sender);
        numbered.batch.reserve(filled + filled / 8);
        let counts = lines.feed(&buffer[from.min(filled)..filled], |line| numbered.add(line, now));
        feed.count_truncated(counts.truncated);
        from = 0;
        let mut batch = std::mem::take(&mut numbered.batch);
        if !batch.is_empty() {
            // Cannot fail: the id is short enough.
            let _ = batch.set_metadata(&key, &SourcePosition::now(numbered.last).encode(&[]));
            let queued = match numbered.is_refusable {
                true => feed.log.offer(batch, true).await,
                false => feed.log.write(batch, true).await,
            };
            let Ok(receipt) = queued else { break };
            if unacknowledged.send((numbered.last, receipt)).await.is_err() {
                break;
            }
        }
        if let Some(what) = numbered.error {
            tracing::warn!(
                log = feed.log.name(),
                client = id,
                what,
                "a client violates the protocol and is disconnected"
            );
            break;
        }
        filled = tokio::select! {
            biased;
            () = feed.stop.cancelled() => break,
            () = replaced.cancelled() => break,
            read = reader.read(&mut buffer) => match read {
                Ok(bytes) if bytes > 0 => bytes,
                _ => break,
            },
        };
    }
    drop(unacknowledged);
    let _ = acks.await;
}
