//! The releases that `fetch` names: downloads them, compares them with what was unpacked, and deletes old ones.
//!
//! A download passes through three stages that run concurrently: [`request`] receives it, one thread hashes it, and
//! another has [`unpack`] write it to a directory that only root can enter. [`store`] moves that directory into place.
//!
//! Invariants:
//! * A release exists only if its checksum was right and all its files are on disk, also after a crash.
//! * Only files that were unpacked, and still have that content, are deleted.
//!
//! Non-goals: the link at `to`, which changes with the service's files, and resuming a download that broke off.

mod anchor;
mod error;
mod inspect;
mod manifest;
mod request;
mod store;
#[cfg(test)]
mod tests;
mod unpack;

use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use config_documents::schema::boot::{Boot, Downloads};
use config_documents::schema::downloads::Download;
use ec_daemon::proxy::ProxySetting;
use ec_wire::sync::blocking;
use ec_wire::units::HumanSize;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use error::Cause;
pub(crate) use error::FetchError;
pub(crate) use inspect::{Inspector, State, state};
use request::{Body, Client};
use store::Store;
pub(crate) use store::{knows_url, prune, target};

/// The chunks that wait for a stage, each of at most 400 KiB. If the queue is full, the stage before it waits.
const QUEUE_CHUNKS: usize = 8;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What `boot.toml` says about downloads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    proxy: Option<ProxySetting>,
    limits: Downloads,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) received_bytes: u64,
    pub(crate) total_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Replaces an earlier copy of the release.
    Install,
    /// Only compares the checksum, and leaves the release that the node has as it is.
    VerifyUrl,
}

impl Settings {
    /// `config` is the directory of `boot.toml`.
    pub(crate) fn of(boot: &Boot, config: &Path) -> Self {
        let limits = boot.downloads.clone();
        let password_file = limits.proxy_password_file.as_ref().map(|file| config.join(file));
        Self { proxy: limits.proxy.clone().map(|url| ProxySetting { url, password_file }), limits }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", HumanSize::approximate(self.received_bytes))?;
        match self.total_bytes {
            Some(total) => write!(f, " of {}", HumanSize::approximate(total)),
            None => Ok(()),
        }
    }
}

/// Downloads a release, and records its URL. `secret` is the value of the download's secret.
///
/// To cancel the download, drop the future.
pub(crate) async fn fetch(
    download: &Download,
    purpose: Purpose,
    secret: Option<&[u8]>,
    settings: &Settings,
    progress: impl FnMut(Progress) + Send,
) -> Result<(), FetchError> {
    let fetching = async {
        let own_settings = settings.clone();
        let connect = move || Client::new(&own_settings, request::machine_authorities());
        let client = blocking(connect).await.map_err(Cause::Thread)??;
        fetch_with(&client, download, purpose, secret, &settings.limits, progress).await
    };
    fetching.await.map_err(|cause| FetchError::new(download, cause))
}

async fn fetch_with(
    client: &Client,
    download: &Download,
    purpose: Purpose,
    secret: Option<&[u8]>,
    limits: &Downloads,
    progress: impl FnMut(Progress) + Send,
) -> Result<(), Cause> {
    let body = client.get(&download.url, secret).await?;

    let (sender, chunks) = mpsc::channel(QUEUE_CHUNKS);
    let cancelled = CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    let job = Job { download: download.clone(), purpose, limits: limits.clone(), cancelled: cancelled.clone() };
    let receiving = async {
        let received = receive(body, &sender, limits.size, progress).await;
        if received.is_err() {
            cancelled.cancel();
        }
        drop(sender);
        received
    };
    let (received, stored) = tokio::join!(receiving, blocking(move || job.run(chunks)));
    received?;
    stored.map_err(Cause::Thread)?
}

/// Passes the body on until it ends, or until the next stage fails.
async fn receive(
    mut body: Body<'_>,
    sender: &mpsc::Sender<Bytes>,
    limit: HumanSize,
    mut report: impl FnMut(Progress),
) -> Result<(), Cause> {
    let mut progress = Progress { received_bytes: 0, total_bytes: body.total_bytes() };
    if progress.total_bytes > Some(limit.bytes()) {
        return Err(Cause::TooLarge(limit));
    }
    report(progress);
    let mut reported = Instant::now();
    while let Some(chunk) = body.next().await? {
        progress.received_bytes += chunk.len() as u64;
        if progress.received_bytes > limit.bytes() {
            return Err(Cause::TooLarge(limit));
        }
        if sender.send(chunk).await.is_err() {
            break;
        }
        if reported.elapsed() >= PROGRESS_INTERVAL {
            report(progress);
            reported = Instant::now();
        }
    }
    Ok(())
}

/// The blocking part of a download.
struct Job {
    download: Download,
    purpose: Purpose,
    limits: Downloads,
    cancelled: CancellationToken,
}

impl Job {
    fn run(self, received: mpsc::Receiver<Bytes>) -> Result<(), Cause> {
        let store = Store::create(&self.download)?;
        let (sender, hashed) = mpsc::channel(QUEUE_CHUNKS);
        let hashing = std::thread::Builder::new().spawn(move || hash(received, &sender)).map_err(Cause::Thread)?;
        let input = Input { chunks: hashed, current: Bytes::new(), cancelled: self.cancelled.clone(), hashing };
        match self.purpose {
            Purpose::Install => self.install(input, &store)?,
            Purpose::VerifyUrl => self.verify(input)?,
        }
        Ok(store.record_url(&self.download)?)
    }

    fn install(&self, mut input: Input, store: &Store) -> Result<(), Cause> {
        let staging = store.stage()?;
        let unpacked = match unpack::write(&mut input, &staging, &self.download, &self.limits) {
            // A wrong checksum explains a bad archive better, for example if the host has sent its login page.
            unpacked @ (Ok(_) | Err(Cause::Archive(_))) => unpacked,
            Err(cause) => return Err(cause),
        };
        self.verify(input)?;
        let manifest = unpacked?;
        unpack::check_links(&manifest)?;
        Ok(staging.commit(&self.download, &manifest)?)
    }

    /// Reads the rest of the input, and compares the checksum.
    fn verify(&self, mut input: Input) -> Result<(), Cause> {
        io::copy(&mut input, &mut io::sink()).map_err(Cause::Thread)?;
        let actual = input.hashing.join().expect("hashing does not panic");
        let expected = self.download.sha256.clone();
        match self.purpose {
            _ if actual == expected => Ok(()),
            Purpose::Install => Err(Cause::Checksum { expected, actual }),
            Purpose::VerifyUrl => Err(Cause::FormerChecksum { expected, actual }),
        }
    }
}

/// Passes the chunks on, and returns their SHA-256.
fn hash(mut chunks: mpsc::Receiver<Bytes>, next: &mpsc::Sender<Bytes>) -> String {
    // On processors without SHA instructions, AWS-LC's assembly is faster than `sha2`.
    let mut context = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    while let Some(chunk) = chunks.blocking_recv() {
        context.update(&chunk);
        if next.blocking_send(chunk).is_err() {
            break;
        }
    }
    hex::encode(context.finish())
}

struct Input {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
    cancelled: CancellationToken,
    hashing: std::thread::JoinHandle<String>,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            if self.cancelled.is_cancelled() {
                return Err(io::Error::other("the download was cancelled"));
            }
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
