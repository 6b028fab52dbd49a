//! One connection of a manager or a command: dispatches its requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::client::silence::Activity;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use logd_journal::JournalError;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::responses::{self, Responses, internal_error, refused};
use super::stream::{self, BlockBuilders, MAX_WAIT, Stream};
use crate::mount::{self, FileProbe, LockState};
use crate::node::Logs;
use crate::subscriptions::permissions::Caller;
use crate::subscriptions::{Change, SubscriptionError, Subscriptions};
use crate::wire::protocol::{self, JournalPosition, Request, Response, VERSION};

/// Streams of one connection: a node has some tens of logs.
const MAX_STREAMS: usize = 4096;
/// Blocks of one connection that are being built or wait to be sent, [`protocol::BLOCK_BYTES`] each at most:
/// the next one is ready when one is sent. Other streams wait, so that a manager that reads slowly costs a
/// node 1 MiB, however many logs have a backlog.
const BLOCKS_PER_CONNECTION: usize = 2;
/// Requests that wait for their stream. A manager has two in flight.
const STREAM_REQUESTS: usize = 4;
/// A connection without requests for this long is dead; a manager's pulls and lists come more often.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// What all connections share.
#[derive(Debug)]
pub struct Service {
    pub node: String,
    pub subcluster: String,
    pub logs: Arc<Logs>,
    pub subscriptions: Arc<Subscriptions>,
    pub builders: Arc<BlockBuilders>,
}

/// Why a stream cannot be opened.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error(transparent)]
    Subscription(#[from] SubscriptionError),
    #[error("too many streams")]
    TooManyStreams,
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("an internal error of logd")]
    Internal(#[source] std::io::Error),
}

struct Connection {
    service: Arc<Service>,
    caller: Caller,
    responses: Responses,
    /// See [`BLOCKS_PER_CONNECTION`].
    blocks: Arc<Semaphore>,
    /// The request queues of the open streams.
    streams: HashMap<u32, mpsc::Sender<(u32, Request)>>,
    ended: CancellationToken,
    tasks: TaskTracker,
}

/// Serves an authenticated caller until its connection ends or `stop` is cancelled. `hello` is the number of
/// its first request.
pub async fn serve(
    service: Arc<Service>,
    caller: Caller,
    hello: u32,
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    stop: &CancellationToken,
) {
    tracing::debug!(node = caller.node, "connected");
    let (reader, writer) = tokio::io::split(stream);
    let (responses, queue) = Responses::channel();
    let ended = stop.child_token();
    // A manager asks for nothing while blocks are still on their way to it.
    let activity = Activity::default();
    let writing = tokio::spawn(responses::write(activity.watch(writer), queue, ended.clone()));
    let (node, subcluster) = (service.node.clone(), service.subcluster.clone());
    let mut connection = Connection {
        service,
        caller,
        responses,
        blocks: Arc::new(Semaphore::new(BLOCKS_PER_CONNECTION)),
        streams: HashMap::new(),
        ended: ended.clone(),
        tasks: TaskTracker::new(),
    };
    connection.responses.send(hello, &Response::Welcome { version: VERSION, node, subcluster }).await;
    connection.read(reader, &activity).await;
    ended.cancel();
    let Connection { tasks, streams, responses, .. } = connection;
    // Closing their request queues ends the streams.
    drop((streams, responses));
    tasks.close();
    tasks.wait().await;
    let _ = writing.await;
}

impl Connection {
    async fn read(&mut self, mut reader: impl AsyncRead + Unpin, activity: &Activity) {
        loop {
            let read = activity.limit(IDLE_TIMEOUT, protocol::read::<Request>(&mut reader));
            match self.ended.run_until_cancelled(read).await {
                Some(Ok(Ok(Some((number, request))))) => self.handle(number, request).await,
                Some(Ok(Err(error))) => return tracing::debug!(%error, node = self.caller.node, "a connection ended"),
                _ => return,
            }
        }
    }

    /// Responds to a request, or starts a task that will: requests that wait or read the disk must not delay
    /// others.
    async fn handle(&mut self, number: u32, request: Request) {
        match request {
            Request::Hello { .. } => self.responses.send(number, &refused("a second Hello")).await,
            Request::List { known, wait_ms } => self.list(number, known, wait_ms),
            Request::Open { stream, log, subscriber, from } => {
                let opened = self.open(stream, &log, &subscriber, from).await;
                let response = opened.unwrap_or_else(|error| refused(Chain(&error).to_string()));
                self.responses.send(number, &response).await;
            }
            Request::Pull { stream, .. } | Request::Checkpoint { stream, .. } => {
                // A full queue means that the client exceeds its number of requests in flight.
                let queued = match self.streams.get(&stream) {
                    Some(queue) => queue.try_send((number, request)).is_ok(),
                    None => false,
                };
                if !queued {
                    self.responses.send(number, &refused("the stream is not open")).await;
                }
            }
            Request::Close { stream } => {
                self.streams.remove(&stream);
                self.responses.send(number, &Response::Done { changed: 0 }).await;
            }
            Request::Status => {
                let service = Arc::clone(&self.service);
                self.respond_blocking(number, move || match service.subscriptions.status() {
                    Ok(status) => Response::Status(status),
                    Err(error) => refused(Chain(&error).to_string()),
                });
            }
            Request::Notes => self.responses.send(number, &Response::Notes(self.service.logs.notes())).await,
            Request::PastLag => {
                self.responses.send(number, &Response::PastLag(self.service.subscriptions.past.all())).await;
            }
            Request::Subscribe { subscriber, logs, at_end } => {
                self.change(number, Change::Add { subscriber, logs, at_end }).await;
            }
            Request::Unsubscribe { subscriber, logs } => self.change(number, Change::Remove { subscriber, logs }).await,
            Request::ProbeFile { path } => {
                self.respond_blocking(number, move || match mount::probe_file(path.as_ref()) {
                    Ok(FileProbe { lock, content }) => {
                        Response::FileProbed { locked: lock == LockState::Held, content }
                    }
                    Err(error) => refused(format!("{path}: {error}")),
                });
            }
        }
    }

    async fn change(&self, number: u32, change: Change) {
        if !self.service.subscriptions.permissions.may_change_subscribers(&self.caller) {
            let error = SubscriptionError::MayNotChange { node: self.caller.node.clone() };
            return self.responses.send(number, &refused(error.to_string())).await;
        }
        tracing::info!(node = self.caller.node, ?change, "subscribers change");
        let service = Arc::clone(&self.service);
        self.respond_blocking(number, move || match service.subscriptions.change(&change) {
            Ok(changed) => Response::Done { changed },
            Err(error) => refused(Chain(&error).to_string()),
        });
    }

    /// Sends the result of a function that reads the disk.
    fn respond_blocking(&self, number: u32, work: impl FnOnce() -> Response + Send + 'static) {
        let responses = self.responses.clone();
        self.tasks.spawn(async move {
            let done = blocking(work).await;
            responses.send(number, &done.unwrap_or_else(|_| internal_error())).await;
        });
    }

    fn list(&self, number: u32, known: u64, wait_ms: u32) {
        let (responses, logs, ended) = (self.responses.clone(), Arc::clone(&self.service.logs), self.ended.clone());
        self.tasks.spawn(async move {
            let mut changes = logs.changes();
            let wait = Duration::from_millis(wait_ms.into()).min(MAX_WAIT);
            let changed = tokio::time::timeout(wait, changes.wait_for(|now| *now != known));
            let _ = ended.run_until_cancelled(changed).await;
            // Read before the list: a change in between is then reported again, never missed.
            let known = *changes.borrow();
            let listing = blocking(move || {
                let named = logs.all().into_iter().map(|log| {
                    let subscribers = log.journal().subscribers()?;
                    Ok((log.name().to_owned(), subscribers.into_iter().map(|one| one.name).collect()))
                });
                named.collect::<Result<Vec<_>, JournalError>>()
            });
            let response = match listing.await {
                Ok(Ok(logs)) => Response::Logs { known, logs },
                Ok(Err(error)) => refused(Chain(&error).to_string()),
                Err(_) => internal_error(),
            };
            responses.send(number, &response).await;
        });
    }

    async fn open(
        &mut self,
        stream: u32,
        log: &str,
        subscriber: &str,
        from: Option<JournalPosition>,
    ) -> Result<Response, OpenError> {
        let Service { node, logs, subscriptions, builders, .. } = &*self.service;
        if !subscriptions.permissions.may_read(&self.caller, subscriber) {
            let (node, log, subscriber) = (self.caller.node.clone(), log.into(), subscriber.into());
            return Err(SubscriptionError::MayNotRead { node, log, subscriber }.into());
        }
        if self.streams.len() >= MAX_STREAMS {
            return Err(OpenError::TooManyStreams);
        }
        let unknown = || SubscriptionError::UnknownLog { node: node.clone(), log: log.into() };
        let log = logs.get(log).ok_or_else(unknown)?;
        // Reads the disk. The lease is taken afterwards, so that a refused stream does not end the current
        // reader.
        let (of, name) = (Arc::clone(&log), subscriber.to_owned());
        let started = blocking(move || stream::start_position(&of, &name, from)).await;
        let (position, moved) = started.map_err(OpenError::Internal)??;
        let lost = self.ended.child_token();
        subscriptions.start_reading(&self.caller, log.name(), subscriber, &lost)?;
        let (queue, requests) = mpsc::channel(STREAM_REQUESTS);
        self.streams.insert(stream, queue);
        let reader = log.journal().reader(position.next);
        let served = Stream {
            subscriptions: Arc::clone(subscriptions),
            builders: Arc::clone(builders),
            ended: log.ended(),
            log,
            subscriber: subscriber.into(),
            reader: Some(reader),
            lost,
            responses: self.responses.clone(),
            blocks: self.blocks.clone(),
        };
        self.tasks.spawn(served.serve(requests));
        let segment_created_us = from.filter(|_| moved.is_none()).map_or(0, |from| from.segment_created_us);
        let position = JournalPosition { uuid: position.uuid.0, next: position.next, segment_created_us };
        Ok(Response::Opened { position, moved })
    }
}
