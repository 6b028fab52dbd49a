//! Watches: long polls and event streams of repositories and targets.
//!
//! Thousands of clients wait concurrently, so each holds a watcher's permit, a position, and little else: the
//! response of a long poll is made outside of the handler ([`Deferred`]), whose middleware state is dropped
//! while it waits. A stream repeats and omits nothing: `id:` is the revision (or serial), and `Last-Event-ID`
//! resumes after it. A caller that may no longer watch (revoked token, removed node) gets no further event.
//! Shutdown ends all watches at once with a hint to try another server; so does a server that has lost
//! contact with the cluster, because what it has may be outdated.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use ec_daemon::client::X_HEARTBEAT;
use ec_wire::AgentTarget;
use ec_wire::Timers;
use ec_wire::epoch::X_EPOCH;
use ec_wire::{RevisionSpec, Target, WatchEvent, X_REVISION};
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{NodeName, RepoName};
use ecconfigd_replica::fleet::OpenWatch;
use ecconfigd_replica::verdict::evidence::AGENT;
use ecconfigd_replica::watch::{MAX_GLOBS, TargetEvent, TargetWatch};
use futures::{Stream, StreamExt as _};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::visible::VisibleEvents;
use crate::accounts::{Action, Caller, Principal, authorize};
use crate::app::App;
use crate::extract;
use crate::extract::{Path, Query, accepts, preferred_wait_s, revision_number};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;
use crate::transport::connection::FinalResponse;
use crate::transport::liveness::FollowAnswers;

/// How long a long poll waits without `Prefer: wait=`.
const WAIT_DEFAULT: Duration = Duration::from_secs(60);
/// Interval of comments in a quiet stream. They keep proxies from closing it, and a client that misses three leaves
/// this server. An agent has to do so before the other servers take it for silent.
const HEARTBEAT: Duration = Duration::from_secs(5);
const COMMENT: &[u8] = b": still here\n\n";

/// The longest interval of polls: an hour.
const MAX_POLL_S: u64 = 3600;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(watch)).routes(routes!(target))
}

/// Where a watch starts and what it matches. `path` may be repeated, which `axum`'s query extractor does not
/// support in a struct, so the query is parsed by hand.
#[derive(Debug, Default, PartialEq, Eq, IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "the fields that are not read stand for the documentation")]
struct WatchQuery {
    /// The last known revision; the response is the first matching one after it. 404 for a revision that does
    /// not exist. Default: the head.
    after: Option<u64>,
    /// Only revisions that changed a path matching this glob; may be repeated. `**` crosses directories, and
    /// a pattern that names a directory matches everything in it.
    #[param(required = false)]
    path: Vec<String>,
    /// Wait until this server has at least this revision; 503 when that takes too long.
    min_revision: Option<u64>,
}

impl WatchQuery {
    fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let pairs: Vec<(String, String)> = parse_form(query.unwrap_or_default())?;
        let mut parsed = Self::default();
        for (name, value) in pairs {
            match name.as_str() {
                "after" => parsed.after = Some(number(&value)?),
                "min_revision" => parsed.min_revision = Some(number(&value)?),
                "path" if parsed.path.len() < MAX_GLOBS => parsed.path.push(value),
                "path" => return Err(ApiError::bad_request(format!("a watch has at most {MAX_GLOBS} globs"))),
                _ => {}
            }
        }
        Ok(parsed)
    }
}

/// Decodes `a=1&b=2` into pairs.
fn parse_form(query: &str) -> Result<Vec<(String, String)>, ApiError> {
    let uri: http::Uri = format!("/?{query}").parse().map_err(|_| ApiError::bad_request("the query cannot be read"))?;
    axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&uri)
        .map(|query| query.0)
        .map_err(|rejection| ApiError::bad_request(rejection.body_text()))
}

fn number(text: &str) -> Result<u64, ApiError> {
    match text.parse() {
        Ok(RevisionSpec::Number(number)) => Ok(number),
        _ => Err(ApiError::bad_request(format!("{text:?} is not a revision number"))),
    }
}

/// Watches a repository: a long poll, or a stream with `Accept: text/event-stream`.
///
/// The long poll returns the first matching revision after `after`, or 304 after `Prefer: wait=SECONDS`
/// (default 60). The stream's `id:` is the revision, and `Last-Event-ID` resumes it.
#[utoipa::path(get, path = "/api/v1/repos/{repo}/watch", tag = "watch", operation_id = "watch", params(
    ("repo" = String, Path, description = "The repository"),
    WatchQuery,
    ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`"),
    ("Last-Event-ID" = Option<u64>, Header, description = "The last revision that a stream delivered; takes precedence over `after`"),
    ("X-Epoch" = Option<u64>, Header, description = "The `X-Epoch` of the response that the revision is from, or 0: after a restore from a backup, the watch continues at the last revision that both histories have"),
), responses(
    (status = 200, description = "The revision, or a stream of them", content(
        (WatchEvent = "application/json"), (String = "text/event-stream"),
    ), headers(("X-Revision" = u64, description = "The event's revision; of a stream, the one after which it begins"))),
    (status = 304, description = "Nothing matched in time",
        headers(("X-Revision" = u64, description = "The last revision that was checked: continue after it"))),
))]
async fn watch(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(repo): Path<RepoName>,
    uri: http::Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::ReadSome(&repo))?;
    let query = WatchQuery::parse(uri.query())?;
    app.core.quorum().ensure_connected()?;
    // Acquired before anything that waits, so that the limit also covers clients that wait for a revision.
    let permit = app.permits.watchers.acquire().await?;
    app.core.repos().get_or_catch_up(&repo).await?;
    app.wait_min_revision(&repo, query.min_revision).await?;
    let mut after = last_event_id(&headers)?.or(query.after);
    if let (Some(known), Some(epoch)) = (after, epoch(&headers)?) {
        // The client may know revisions of a history that was lost.
        after = Some(app.core.repos().common_revision(&repo, known, epoch));
    }
    if let Some(after) = after {
        app.core.repos().ensure_revision(&repo, after).await.map_err(|error| match error {
            error @ ecconfigd_replica::error::Error::NotFound { .. } => ApiError::from(error).hint(
                "the revision is from another cluster, or from before a restore; start after a revision of this one",
            ),
            error => error.into(),
        })?;
    }
    let limited = VisibleEvents::new(&caller, &repo, &query.path)?;
    let wanted: &[String] = if limited.is_some() { &[] } else { &query.path };
    let mut watch = app.core.watches().repo(&repo, after, wanted)?;
    if accepts(&headers, EVENT_STREAM) {
        let position = watch.position();
        let Some(limited) = limited else {
            let events = watch.into_stream().map(|event| frame("revision", event.record.revision, &event.json));
            return Ok(event_stream(app, caller, position, events, permit));
        };
        let shared = (app.clone(), limited);
        let events = watch.into_stream().filter_map(move |event| {
            let (app, limited) = shared.clone();
            async move {
                let json = limited.show(&app, &event).await?;
                Some(frame("revision", event.record.revision, &json))
            }
        });
        return Ok(event_stream(app, caller, position, events, permit));
    }
    let wait = wait(&app, &headers);
    let deadline = tokio::time::Instant::now() + wait;
    let event = loop {
        let event = tokio::select! {
            event = watch.next() => event,
            () = tokio::time::sleep_until(deadline) => return Ok(not_modified(watch.position())),
            () = app.draining.cancelled() => None,
        };
        let Some(event) = event else { break None };
        let json = match &limited {
            None => Some(event.json.clone()),
            Some(limited) => Box::pin(limited.show(&app, &event)).await,
        };
        if let Some(json) = json {
            break Some((event.record.revision, json));
        }
    };
    Ok(poll_response(&app, &caller, event))
}

/// The response of a long poll; no event means that the watch was ended.
fn poll_response(app: &App, caller: &Caller, event: Option<(u64, Bytes)>) -> Response {
    match event {
        None => ended().into_response(),
        Some(_) if !app.accounts.revalidate(caller) => no_longer_authenticated().into_response(),
        Some((revision, body)) => json(revision, body),
    }
}

/// Where a target watch starts.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TargetQuery {
    /// The last known serial; the response is the next target. Without it, the present target is returned at
    /// once.
    #[serde(default, deserialize_with = "revision_number")]
    after: Option<u64>,
    /// Wait until this server has at least this serial; 503 when that takes too long.
    #[serde(default, deserialize_with = "revision_number")]
    min_revision: Option<u64>,
    /// The program that follows the target. The node counts as heard while its `agent` does.
    program: Option<String>,
    /// With a stream: the program also asks for the target at least every so many seconds, on connections of their
    /// own. The node counts as silent when it stops, even if its machine still answers on the stream's connection.
    #[serde(default, deserialize_with = "extract::number")]
    poll: Option<u64>,
    /// Answer only after a leader has confirmed that this server is up to date.
    #[serde(default)]
    fresh: bool,
    /// The agent follows pins. Any other gets only the stable revisions, and none while one of its services is pinned.
    #[serde(default)]
    pins: bool,
}

/// Returns a node's target, numbered by the node's own serial; with the same waiting and streaming as watch.
///
/// The program `agent` also gets `unconfirmed`, `in_rings` and `hold_ms`. Its stream begins
/// with the present target, and repeats a target whenever these change.
#[utoipa::path(get, path = "/api/v1/nodes/{node}/target", tag = "watch", operation_id = "getTarget", params(
    ("node" = String, Path, description = "The node"),
    TargetQuery,
    ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`"),
    ("Last-Event-ID" = Option<u64>, Header, description = "The last serial that a stream delivered; takes precedence over `after`"),
), responses(
    (status = 200, description = "The target, or a stream of them", content(
        (Target = "application/json"), (String = "text/event-stream"),
    ), headers(("X-Revision" = u64, description = "The target's serial"))),
    (status = 304, description = "The target did not change in time",
        headers(("X-Revision" = u64, description = "The target's serial"))),
))]
async fn target(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Query(query): Query<TargetQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    authorize(&caller, Action::Follow(&node))?;
    let after = last_event_id(&headers)?.or(query.after);
    if query.fresh {
        app.core.linearize().await?;
    }
    let mut now = app.core.watches().target_at_least(&node, after).await?;
    let is_timed = query.program.as_deref() == Some(AGENT);
    let wants_stream = accepts(&headers, EVENT_STREAM);
    let is_agent = is_timed && caller.is_node(&node);
    if is_agent {
        // It polls while it has no stream.
        app.core.agents().heard(&node);
    }
    let known = after.is_some_and(|after| after == now.record.serial);
    let reached = query.min_revision.is_none_or(|min| min <= now.record.serial);
    if !wants_stream && !known && reached {
        if is_timed {
            let timed = app.core.watches().timed_target(&node, query.pins)?.ok_or_else(withheld)?;
            return Ok(json(timed.target.target.serial, json_of(&timed.target)));
        }
        return Ok(json(now.record.serial, now.json.clone()));
    }
    // Only now may it have to wait: the client has the present target, wants a newer one than this server
    // has, or wants a stream.
    app.core.quorum().ensure_connected()?;
    let permit = app.permits.watchers.acquire().await?;
    if let Some(min) = query.min_revision.filter(|_| !reached) {
        now = app.target_at_least(&node, min).await?;
        if !wants_stream && after != Some(now.record.serial) {
            return Ok(json(now.record.serial, now.json.clone()));
        }
    }
    if wants_stream {
        let targets = app.core.watches().watch_target(&node, after.unwrap_or(0))?;
        let poll = query.poll.map(|seconds| Duration::from_secs(seconds.min(MAX_POLL_S)));
        let agent = is_agent.then(|| app.core.agents().open_watch(&node, poll));
        let answers = agent.as_ref().map(|agent| FollowAnswers(agent.stream()));
        let timed =
            is_timed.then(|| Timed { core: app.core.clone(), node, knows_pins: query.pins, sent: None, renewal: None });
        let mut response = event_stream(app, caller, now.record.serial, target_events(targets, timed, agent), permit);
        if let Some(answers) = answers {
            response.extensions_mut().insert(answers);
        }
        return Ok(response);
    }
    let mut targets = app.core.watches().watch_target(&node, now.record.serial)?;
    let (wait, serial) = (wait(&app, &headers), now.record.serial);
    let event = tokio::select! {
        event = targets.next() => event,
        () = tokio::time::sleep(wait) => return Ok(not_modified(serial)),
        () = app.draining.cancelled() => None,
    };
    let event = event.map(|event| (event.record.serial, event.json.clone()));
    Ok(poll_response(&app, &caller, event))
}

/// The events of a target watch. An agent also gets the event `retry` when it is to try its target again, and
/// the event `command` with a command to execute. They have no id: a stream is resumed after a target.
fn target_events(
    targets: TargetWatch,
    timed: Option<Timed>,
    agent: Option<OpenWatch>,
) -> impl Stream<Item = Bytes> + Send + 'static {
    futures::stream::unfold((targets, timed, agent), |(mut targets, mut timed, agent)| async move {
        let target = async {
            match &mut timed {
                Some(timed) => timed.next(&mut targets).await,
                None => targets.next().await.map(|event| frame("target", event.record.serial, &event.json)),
            }
        };
        let retry = async {
            match &agent {
                Some(agent) => agent.retry_requested().await,
                None => std::future::pending().await,
            }
        };
        let command = async {
            match &agent {
                Some(agent) => agent.next_command().await,
                None => std::future::pending().await,
            }
        };
        let event = tokio::select! {
            event = target => event?,
            () = retry => Bytes::from_static(b"event: retry\ndata: {}\n\n"),
            event = command => event,
        };
        Some((event, (targets, timed, agent)))
    })
}

/// The targets of an agent, with their timers.
struct Timed {
    core: Core,
    node: NodeName,
    knows_pins: bool,
    /// The serial that the agent has, and what tells whether the timers have changed.
    sent: Option<(u64, Timers)>,
    /// When it gets the same target again.
    renewal: Option<Instant>,
}

impl Timed {
    /// Waits for the next event. `None` when the server stops. Cancel safe.
    async fn next(&mut self, targets: &mut TargetWatch) -> Option<Bytes> {
        loop {
            let is_due = self.renewal.take_if(|at| *at <= Instant::now()).is_some();
            if let Some(timed) = self.core.watches().timed_target(&self.node, self.knows_pins).ok()? {
                let serial = timed.target.target.serial;
                let present = Some((serial, timed.fixed));
                if self.sent != present || is_due {
                    self.sent = present;
                    self.renewal = timed.renewal.map(|after| Instant::now() + after);
                    return Some(frame("target", serial, &json_of(&timed.target)));
                }
            }
            match self.renewal {
                Some(at) => tokio::time::timeout_at(at.into(), targets.changed()).await.unwrap_or(Some(()))?,
                None => targets.changed().await?,
            }
        }
    }
}

fn json_of(target: &AgentTarget) -> Bytes {
    serde_json::to_vec(target).expect("a target is JSON").into()
}

impl App {
    /// Waits until this server has a target with at least this serial.
    async fn target_at_least(&self, node: &NodeName, serial: u64) -> Result<Arc<TargetEvent>, ApiError> {
        let mut targets = self.core.watches().watch_target(node, 0)?;
        let reached = async {
            while let Some(target) = targets.next().await {
                if target.record.serial >= serial {
                    return Some(target);
                }
            }
            None
        };
        let reached = tokio::time::timeout(self.min_revision_wait(), reached).await;
        let late = || {
            ApiError::new(Code::NotYet, format!("the target of {node} has not reached serial {serial} on this server"))
        };
        reached.map_err(|_| late())?.ok_or_else(ended)
    }
}

pub(crate) const EVENT_STREAM: &str = "text/event-stream";

fn ended() -> ApiError {
    ApiError::new(Code::Unavailable, "the server is stopping, or the watch lagged behind")
        .hint("try again, or ask another server")
}

fn withheld() -> ApiError {
    ApiError::new(Code::NotYet, "a service of this node is pinned, and its agent is too old for that")
        .hint("upgrade the node")
}

fn no_longer_authenticated() -> ApiError {
    ApiError::new(Code::Unauthorized, "the credentials that this watch was opened with are no longer valid")
        .hint("log in again")
}

fn wait(app: &App, headers: &HeaderMap) -> Duration {
    let asked = preferred_wait_s(headers).map_or(WAIT_DEFAULT, Duration::from_secs);
    asked.min(app.limits.current().max_wait)
}

/// The epoch in which the client has learnt the revision that it names.
fn epoch(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    let Some(value) = headers.get(X_EPOCH) else { return Ok(None) };
    // Of 63 bits, as the API's description says.
    let epoch = value.to_str().ok().and_then(|text| u64::try_from(text.trim().parse::<i64>().ok()?).ok());
    epoch.map(Some).ok_or_else(|| ApiError::bad_request(format!("{X_EPOCH} is not a number")))
}

pub(crate) fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    let Some(value) = headers.get("last-event-id") else { return Ok(None) };
    let text = value.to_str().unwrap_or_default().trim();
    if text.is_empty() { Ok(None) } else { number(text).map(Some) }
}

fn json(revision: u64, body: Bytes) -> Response {
    let mut response = ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], body).into_response();
    stamp(&mut response, revision);
    response
}

fn not_modified(revision: u64) -> Response {
    let mut response = StatusCode::NOT_MODIFIED.into_response();
    stamp(&mut response, revision);
    response
}

fn stamp(response: &mut Response, revision: u64) {
    response.headers_mut().insert(X_REVISION, HeaderValue::from(revision));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Formats an event of a stream. The JSON has no newline: serde writes none.
fn frame(name: &str, id: u64, json: &Bytes) -> Bytes {
    let mut frame = Vec::with_capacity(json.len() + 64);
    frame.extend_from_slice(format!("id: {id}\nevent: {name}\ndata: ").as_bytes());
    frame.extend_from_slice(json);
    frame.extend_from_slice(b"\n\n");
    frame.into()
}

/// Streams events, and comments while there are none. Ends when the source ends, the server shuts down, or
/// the caller may no longer watch.
pub fn event_stream(
    app: Arc<App>,
    caller: Caller,
    position: u64,
    events: impl Stream<Item = Bytes> + Send + 'static,
    permit: OwnedSemaphorePermit,
) -> Response {
    let first = Bytes::from_static(b"retry: 1000\n\n");
    let draining = app.draining.clone().cancelled_owned();
    let events = Box::pin(events);
    // The caller may have lost its permissions while the request waited, so the first event checks them in any case.
    let watcher = Watcher {
        events: Box::pin(events),
        accounts: u64::MAX,
        revalidated: Instant::now(),
        app,
        caller,
        _permit: permit,
    };
    let rest = futures::stream::unfold(watcher, |mut watcher| async move {
        let bytes = watcher.next().await?;
        Some((bytes, watcher))
    });
    let stream = futures::stream::once(std::future::ready(first)).chain(rest).take_until(draining);
    let mut response = Response::new(Body::from_stream(stream.map(Ok::<_, Infallible>)));
    stamp(&mut response, position);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    headers.insert(X_HEARTBEAT, HeaderValue::from(HEARTBEAT.as_secs()));
    response.extensions_mut().insert(FinalResponse);
    response
}

/// The longest time for which a stream gets events after its token's date.
const REVALIDATE_AFTER: Duration = Duration::from_secs(1);

/// State of one event stream.
struct Watcher<S> {
    events: Pin<Box<S>>,
    app: Arc<App>,
    caller: Caller,
    /// The version of the accounts at which the caller was last revalidated.
    accounts: u64,
    revalidated: Instant,
    _permit: OwnedSemaphorePermit,
}

impl<S: Stream<Item = Bytes>> Watcher<S> {
    async fn next(&mut self) -> Option<Bytes> {
        let next = tokio::time::timeout(HEARTBEAT, self.events.next()).await;
        if !self.revalidate() {
            return None;
        }
        next.unwrap_or(Some(Bytes::from_static(COMMENT)))
    }

    /// Revalidates the caller. Called before every event, so users are looked up only when an account has
    /// changed, or when the date of a token may have passed. Nodes are in memory anyway.
    fn revalidate(&mut self) -> bool {
        let version = self.app.core.accounts().version();
        let unchanged = std::mem::replace(&mut self.accounts, version) == version;
        let is_user = matches!(self.caller.principal, Principal::User { .. });
        if is_user && unchanged && self.revalidated.elapsed() < REVALIDATE_AFTER {
            return true;
        }
        self.revalidated = Instant::now();
        self.app.accounts.revalidate(&self.caller)
    }
}

/// Changes with the replicated state. Refused on a server that would not learn of changes.
pub fn changes(app: &App) -> Result<tokio::sync::watch::Receiver<u64>, ApiError> {
    app.core.quorum().ensure_connected()?;
    Ok(app.core.applied_batches())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn globs_repeat_within_their_limit() {
        let query = WatchQuery::parse(Some("after=r47&path=a%2F**&path=b&x=y")).unwrap();
        assert_eq!(query, WatchQuery { after: Some(47), path: vec!["a/**".into(), "b".into()], min_revision: None });
        assert_eq!(WatchQuery::parse(None).unwrap(), WatchQuery::default());
        assert!(WatchQuery::parse(Some("after=main")).is_err());
        assert!(WatchQuery::parse(Some(&"path=a&".repeat(65))).is_err());
    }

    #[test]
    fn frame_contains_one_event() {
        let frame = frame("revision", 7, &Bytes::from_static(b"{\"a\":1}"));
        assert_eq!(frame, "id: 7\nevent: revision\ndata: {\"a\":1}\n\n");
    }
}
