//! Fetching git objects from other members.
//!
//! A snapshot names commits but holds no objects, so a node that catches up by snapshot fetches them
//! separately. Invariant: a snapshot counts as installed only when the objects of all its refs are on this
//! node's disk. They are fetched slice by slice along the history of `main`; each slice is a pack that is
//! installed and synced. After an interruption the next attempt fetches only the remaining slices. The sender
//! is held to a rate, so that a node that is far behind does not take the leader's network and disk from the
//! commits.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use repos::protocol::client::{ClientError, FetchRequest, fetch_request, read_fetch_response};
use repos::protocol::upload_pack::{self, UploadLimits, WantPolicy};
use repos::protocol::{AdvertisedRefs, Version};
use repos::{Oid, PackLimits, Store};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinError;

use super::rate::RateLimit;
use super::resumption::{Position, Prefix};
use crate::entry::RepoName;
use crate::peer::{BulkStream, Client, Method, PeerError, Refusal, RefusalCode, Target};
use crate::state::{NeededObjects, State, StateError};

/// Capacity of the channel between the network and the thread that reads or writes packs: a few pieces, so
/// that neither side waits for the other at every piece.
const QUEUED_PIECES: usize = 8;
const PIECE_BYTES: usize = 128 << 10;
/// How many commits are offered as present. The tips of the branches matter most; a repository with more of
/// them gets a larger pack.
const MAX_HAVES: usize = 10_000;
/// A broken transfer waits for its sender as long as it has taken, up to this time. Then the next member is asked.
const MAX_RESUME_WAIT: Duration = Duration::from_secs(600);
const RESUME_INTERVAL: Duration = Duration::from_secs(1);

/// Why objects could not be fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CatchUpError {
    #[error("there is no repository {0}")]
    UnknownRepository(RepoName),
    #[error("there is no other member to fetch objects of {0} from")]
    NoPeer(RepoName),
    /// Every member was tried; this is the last one's failure.
    #[error("objects of {repo} could not be fetched from {peer}")]
    Fetch { repo: RepoName, peer: String, source: FetchError },
    #[error("the snapshot cannot be read")]
    Snapshot(#[source] io::Error),
    #[error("a repository could not be opened")]
    State(#[from] StateError),
    #[error("a repository could not be read")]
    Store(#[from] repos::Error),
    #[error("a blocking task failed")]
    Task(#[from] io::Error),
}

/// Why one member's objects did not arrive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the pack could not be installed")]
    Install(#[from] ClientError),
    #[error("the pack could not be synced")]
    Sync(#[from] repos::Error),
    #[error("a blocking task failed")]
    Task(#[from] JoinError),
}

/// Why a file could not be received from another member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the received file could not be written")]
    Write(#[from] io::Error),
}

/// The request of [`Method::OBJECTS`].
#[derive(Debug, Serialize, Deserialize)]
struct ObjectsRequest {
    repo: String,
    wants: Vec<String>,
    haves: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    received: Option<Prefix>,
}

/// Fetches the objects that a snapshot's refs need and this node lacks. Tries the members in order.
pub(crate) async fn fetch_for_snapshot(
    state: &Arc<State>,
    client: &Client,
    from: &[Target],
    snapshot: File,
) -> Result<(), CatchUpError> {
    let needs = blocking(move || State::objects_needed_by(&snapshot));
    for need in needs.await?.map_err(CatchUpError::Snapshot)? {
        fetch_needed(state, client, from, need).await?;
    }
    Ok(())
}

/// Fetches the objects that the refs of this node's own state need: after damage, or after an older build
/// installed a snapshot.
pub(crate) async fn fetch_missing(state: &Arc<State>, client: &Client, from: &[Target]) -> Result<(), CatchUpError> {
    for (repo, tips) in state.missing_objects() {
        fetch_needed(state, client, from, NeededObjects { repo, slices: vec![tips] }).await?;
    }
    Ok(())
}

/// Fetches objects with everything that they reach, offering none as present: after damaged packs were
/// quarantined, any object of a history may be missing.
pub(crate) async fn fetch_completely(
    state: &Arc<State>,
    client: &Client,
    from: &[Target],
    repo: &RepoName,
    wants: &[Oid],
) -> Result<(), CatchUpError> {
    let store = state.view().repos.get(repo).map(|repo| repo.store.clone());
    let store = store.ok_or_else(|| CatchUpError::UnknownRepository(repo.clone()))?;
    fetch(client, from, repo, &store, wants, &[]).await
}

async fn fetch_needed(
    state: &Arc<State>,
    client: &Client,
    from: &[Target],
    need: NeededObjects,
) -> Result<(), CatchUpError> {
    let known = state.view().repos.get(&need.repo).cloned();
    let store = match &known {
        Some(repo) => repo.store.clone(),
        None => {
            let (state, name) = (state.clone(), need.repo.clone());
            blocking(move || state.open_store(&name)).await??
        }
    };
    let mut tips: BTreeSet<Oid> = known.iter().flat_map(|repo| repo.refs.values().copied()).collect();
    let begin = Instant::now();
    let mut packs = 0;
    for slice in need.slices {
        let (present, absent) = partition_present(&store, slice).await?;
        tips.extend(present);
        if absent.is_empty() {
            continue;
        }
        let (mut haves, _) = partition_present(&store, tips.iter().copied().collect()).await?;
        haves.truncate(MAX_HAVES);
        fetch(client, from, &need.repo, &store, &absent, &haves).await?;
        // The next slice is fetched as a difference to this one.
        tips.extend(absent);
        packs += 1;
    }
    if packs > 0 {
        let took_ms = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::info!(repo = %need.repo, packs, took_ms, "fetched objects from other members");
    }
    Ok(())
}

/// Splits ids into those that the store has and those that it lacks.
async fn partition_present(store: &Store, ids: Vec<Oid>) -> Result<(Vec<Oid>, Vec<Oid>), CatchUpError> {
    let store = store.clone();
    let split = blocking(move || {
        let reader = store.reader()?;
        Ok::<_, repos::Error>(ids.into_iter().partition(|id| reader.contains(*id)))
    });
    Ok(split.await??)
}

async fn fetch(
    client: &Client,
    from: &[Target],
    repo: &RepoName,
    store: &Store,
    wants: &[Oid],
    haves: &[Oid],
) -> Result<(), CatchUpError> {
    let mut failure = CatchUpError::NoPeer(repo.clone());
    for target in from {
        match fetch_from(client, target, repo, store, wants, haves).await {
            Ok(()) => return Ok(()),
            Err(source) => {
                let (peer, error) = (&target.node, Chain(&source));
                tracing::info!(%repo, %peer, %error, "objects could not be fetched from this member");
                failure = CatchUpError::Fetch { repo: repo.clone(), peer: target.node.clone(), source };
            }
        }
    }
    Err(failure)
}

async fn fetch_from(
    client: &Client,
    target: &Target,
    repo: &RepoName,
    store: &Store,
    wants: &[Oid],
    haves: &[Oid],
) -> Result<(), FetchError> {
    let text = |ids: &[Oid]| ids.iter().map(ToString::to_string).collect();
    let request = ObjectsRequest { repo: repo.to_string(), wants: text(wants), haves: text(haves), received: None };
    let (pieces, incoming) = mpsc::channel(QUEUED_PIECES);
    let store = store.clone();
    let installing = tokio::task::spawn_blocking(move || {
        let mut input = PieceReader { pieces: incoming, rest: Bytes::new() };
        read_fetch_response(&mut input, &store, &PackLimits::unlimited(), &mut |_| {})?;
        Ok::<_, FetchError>(store.sync()?)
    });
    let received = receive_resuming(client, target, request, pieces).await;
    let installed = installing.await?;
    // If both failed, the sender's refusal explains why the pack is incomplete.
    received?;
    installed
}

async fn receive_resuming(
    client: &Client,
    target: &Target,
    mut request: ObjectsRequest,
    pieces: mpsc::Sender<Bytes>,
) -> Result<(), PeerError> {
    let (begun, mut position) = (Instant::now(), Position::default());
    let mut deadline = begun;
    loop {
        let error = match receive(client, target, &request, &pieces, &mut position).await {
            Err(error @ (PeerError::Lost { .. } | PeerError::Unreachable { .. })) => error,
            done => return done,
        };
        if position.prefix() != request.received {
            request.received = position.prefix();
            deadline = Instant::now() + begun.elapsed().min(MAX_RESUME_WAIT);
        }
        if Instant::now() + RESUME_INTERVAL > deadline || !client.timing().has_had_pulses() {
            return Err(error);
        }
        tracing::info!(repo = request.repo, error = %Chain(&error), "resuming a transfer of objects");
        tokio::time::sleep(RESUME_INTERVAL).await;
    }
}

async fn receive(
    client: &Client,
    target: &Target,
    request: &ObjectsRequest,
    pieces: &mpsc::Sender<Bytes>,
    position: &mut Position,
) -> Result<(), PeerError> {
    let head = serde_json::to_vec(request).expect("strings and numbers are JSON");
    let mut stream = client.open(target, Method::OBJECTS, head.into()).await?;
    while let Some(piece) = stream.next().await? {
        position.advance(&piece);
        if pieces.send(piece).await.is_err() {
            // The installing thread has failed and returns the reason.
            break;
        }
    }
    Ok(())
}

/// Answers [`Method::OBJECTS`], at most at this rate.
pub(crate) async fn serve_objects(
    state: &Arc<State>,
    head: Bytes,
    stream: &mut BulkStream,
    bytes_per_s: u64,
) -> Result<(), Refusal> {
    let request: ObjectsRequest = serde_json::from_slice(&head).map_err(Refusal::bad)?;
    let ids = |texts: &[String]| texts.iter().map(|id| id.parse::<Oid>()).collect::<Result<Vec<_>, _>>();
    let (wants, haves) = (ids(&request.wants).map_err(Refusal::bad)?, ids(&request.haves).map_err(Refusal::bad)?);
    let name: RepoName = request.repo.parse().map_err(Refusal::bad)?;
    let incomplete =
        || Refusal::new(RefusalCode::Unavailable, format!("this node does not have all objects of {name}"));
    let repo = state.view().repos.get(&name).cloned().ok_or_else(incomplete)?;
    let absent = partition_present(&repo.store, wants.clone()).await.map_err(|error| Refusal::failed(Chain(&error)))?.1;
    if !absent.is_empty() {
        return Err(incomplete());
    }
    let (pieces, mut outgoing) = mpsc::channel(QUEUED_PIECES);
    let packing = tokio::task::spawn_blocking(move || {
        let wanted = FetchRequest { wants: &wants, haves: &haves, self_contained: true, ..FetchRequest::default() };
        let body = fetch_request(&wanted);
        // The caller is a member, so the limits for clients do not apply. Any object may be wanted: the
        // snapshot may name a branch that has been deleted here since.
        let limits = UploadLimits {
            max_request_bytes: u64::MAX,
            max_wants: usize::MAX,
            max_haves: usize::MAX,
            max_objects: usize::MAX,
            max_visited_commits: usize::MAX,
            wants: WantPolicy::Any,
            ..UploadLimits::default()
        };
        let advertised = AdvertisedRefs { refs: &repo.refs, head: &repo.record.head_ref };
        let mut out = PieceWriter { pieces, buffer: BytesMut::new() };
        upload_pack::serve(&repo.store, advertised, Version::V2, &mut body.as_slice(), &mut out, &limits)
            .map_err(|error| Refusal::failed(Chain(&error)))?;
        out.flush().map_err(Refusal::failed)
    });
    let mut rate = RateLimit::new(bytes_per_s);
    let mut position = Position::default();
    while let Some(piece) = outgoing.recv().await {
        let piece = position.skip(request.received, piece)?;
        if let Some(ahead) = rate.spend(piece.len() as u64) {
            tokio::time::sleep(ahead).await;
        }
        stream.send(piece).await.map_err(Refusal::failed)?;
    }
    packing.await.map_err(Refusal::failed)??;
    stream.finish().await.map_err(Refusal::failed)
}

/// Receives a stream into an unnamed file in this directory, of which nothing is left after a crash.
pub(crate) async fn receive_file(dir: &Path, stream: &mut BulkStream) -> Result<File, ReceiveError> {
    use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
    let mut file = tokio::fs::File::from_std(tempfile::tempfile_in(dir)?);
    while let Some(piece) = stream.next().await? {
        file.write_all(&piece).await?;
    }
    file.flush().await?;
    file.rewind().await?;
    Ok(file.into_std().await)
}

/// Sends a blocking thread's output to the network, in pieces.
struct PieceWriter {
    pieces: mpsc::Sender<Bytes>,
    buffer: BytesMut,
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= PIECE_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let piece = self.buffer.split().freeze();
        self.pieces.blocking_send(piece).map_err(|_| io::Error::other("the receiver has disconnected"))
    }
}

/// Lets a blocking thread read what arrives from the network.
struct PieceReader {
    pieces: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for PieceReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.pieces.blocking_recv() {
                Some(piece) => self.rest = piece,
                None => return Ok(0),
            }
        }
        let count = self.rest.len().min(buffer.len());
        self.rest.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
