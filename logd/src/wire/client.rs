//! The client of a node's log service.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_daemon::client::silence::Activity;
use ec_daemon::identity::Peer;
use ec_wire::sync::locked;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::credentials::{Credentials, CredentialsError};
use super::protocol::{self, FrameError, Request, Response, VERSION};

/// The timeout of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the node may send nothing before a response, in addition to the time that the request itself asks the node to wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Capacity of the send queue. Each stream has at most two requests in flight, and sending is fast.
const QUEUE_REQUESTS: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("{node} cannot be reached at {address}: {reason}")]
    Connect { node: String, address: String, reason: String },
    /// This node has no credentials.
    #[error(transparent)]
    Credentials(CredentialsError),
    #[error("the connection to {node} ended")]
    Disconnected { node: String },
    #[error("{node} did not respond in time")]
    Timeout { node: String },
    #[error("{node} sent an unexpected kind of response")]
    Unexpected { node: String },
    #[error("{node} refused: {message}")]
    Refused { node: String, message: String },
}

type Pending = Arc<Mutex<HashMap<u32, oneshot::Sender<Response>>>>;

/// A connection to the log service of a node. Requests may be made concurrently.
#[derive(Debug)]
pub struct Client {
    node: String,
    subcluster: String,
    requests: mpsc::Sender<(Request, oneshot::Sender<Response>)>,
    ended: CancellationToken,
    /// Of the whole connection: on a thin line, a response waits behind the blocks of other logs.
    activity: Activity,
    _stop: DropGuard,
}

impl Client {
    /// Connects to `node` at `address` (`host:port`). `own_name` is the name of this node.
    pub async fn connect(
        credentials: &Credentials,
        own_name: &str,
        node: &str,
        address: &str,
    ) -> Result<Self, ClientError> {
        let failed = |reason: String| ClientError::Connect { node: node.into(), address: address.into(), reason };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, credentials.connect(node, address)).await;
        let stream = stream.map_err(|_| failed("connecting timed out".into()))?.map_err(|error| match error {
            CredentialsError::Missing => ClientError::Credentials(error),
            error => failed(ec_wire::error::Chain(&error).to_string()),
        })?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let peer = certificate.and_then(|certificate| Peer::from_certificate(certificate).ok());
        let (reader, writer) = tokio::io::split(stream);
        let (requests, queue) = mpsc::channel(QUEUE_REQUESTS);
        let (ended, stop) = (CancellationToken::new(), CancellationToken::new());
        let pending = Pending::default();
        tokio::spawn(send(writer, queue, pending.clone(), stop.clone(), ended.clone()));
        tokio::spawn(end_when_distrusted(credentials.clone(), peer, ended.clone()));
        let activity = Activity::default();
        tokio::spawn(receive(activity.watch(reader), pending, stop.clone(), ended.clone()));
        let mut client =
            Self { node: node.into(), subcluster: String::new(), requests, ended, activity, _stop: stop.drop_guard() };
        // TLS has authenticated the node, or with a cluster key only its membership. The name in the response
        // rules out a wrong address.
        let hello = Request::Hello { version: VERSION, node: own_name.into() };
        match client.request(hello).await? {
            Response::Welcome { version: VERSION, node: responding, subcluster } if responding == node => {
                client.subcluster = subcluster;
                Ok(client)
            }
            Response::Welcome { version: VERSION, node: other, .. } => Err(failed(format!("{other} responded"))),
            Response::Welcome { version, .. } => Err(failed(protocol::version_mismatch(version))),
            other => Err(client.unexpected(&other)),
        }
    }

    /// The node's subcluster.
    pub fn subcluster(&self) -> &str {
        &self.subcluster
    }

    /// Resolves when the connection ends.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Sends a request and waits for the response. A refusal is an error.
    pub async fn request(&self, request: Request) -> Result<Response, ClientError> {
        let requested_wait = match &request {
            Request::List { wait_ms, .. } | Request::Pull { wait_ms, .. } => Duration::from_millis((*wait_ms).into()),
            _ => Duration::ZERO,
        };
        let disconnected = || ClientError::Disconnected { node: self.node.clone() };
        let (sender, response) = oneshot::channel();
        self.requests.send((request, sender)).await.map_err(|_| disconnected())?;
        match self.activity.limit(requested_wait + RESPONSE_TIMEOUT, response).await {
            Ok(Ok(Response::Refused { message })) => Err(ClientError::Refused { node: self.node.clone(), message }),
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => Err(disconnected()),
            Err(_) => Err(ClientError::Timeout { node: self.node.clone() }),
        }
    }

    /// The error for a response of the wrong kind.
    pub fn unexpected(&self, response: &Response) -> ClientError {
        tracing::debug!(?response, node = self.node, "an unexpected response");
        ClientError::Unexpected { node: self.node.clone() }
    }
}

async fn end_when_distrusted(credentials: Credentials, peer: Option<Peer>, ended: CancellationToken) {
    ended.run_until_cancelled(credentials.until_distrusted(peer)).await;
    ended.cancel();
}

async fn send(
    mut writer: impl tokio::io::AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<(Request, oneshot::Sender<Response>)>,
    pending: Pending,
    stop: CancellationToken,
    ended: CancellationToken,
) {
    let mut number = 0_u32;
    let work = async {
        while let Some((request, response)) = queue.recv().await {
            number = number.wrapping_add(1);
            let Ok(frame) = protocol::encode(number, &request) else { return };
            locked(&pending).insert(number, response);
            if writer.write_all(&frame).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
        () = ended.cancelled() => {}
    }
    ended.cancel();
    let _ = tokio::time::timeout(Duration::from_secs(1), writer.shutdown()).await;
}

async fn receive(
    mut reader: impl tokio::io::AsyncRead + Unpin,
    pending: Pending,
    stop: CancellationToken,
    ended: CancellationToken,
) {
    let work = async {
        loop {
            match protocol::read::<Response>(&mut reader).await {
                Ok(Some((number, response))) => {
                    let sender = locked(&pending).remove(&number);
                    // The request may have timed out meanwhile.
                    sender.map(|sender| sender.send(response));
                }
                Ok(None) => return,
                Err(FrameError::Io(error)) => return tracing::debug!(%error, "a connection ended"),
                Err(error) => return tracing::warn!(%error, "a response cannot be read"),
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
        () = ended.cancelled() => {}
    }
    ended.cancel();
    locked(&pending).clear();
}
