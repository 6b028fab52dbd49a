//! git over smart HTTP: `/<repo>.git/info/refs`, `git-upload-pack`, `git-receive-pack`.
//!
//! `repos::protocol` implements the protocol; this module adds transport, authorization and limits. Every ref
//! advertisement and every fetch starts with a read-index, so a fetch from any server sees every push that
//! finished before it on any server. A refused push has status 200: its reasons are in git's own report,
//! which the client prints behind `remote:`.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use config_plan::gate::{self, GateLimits};
use ec_wire::X_REVISION;
use ec_wire::error::Chain;
use ec_wire::released_texts::PUSH_OVER_LIMIT;
use ec_wire::sync::blocking;
use ec_wire::units::HumanSize;
use ecconfigd_replica::commit::{PushCommand, PushOutcome, PushRequest};
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::RepoName;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use repos::protocol::push::TOO_LARGE;
use repos::protocol::receive_pack::{Outcome, Push, RefOutcome};
use repos::protocol::{AdvertisedRefs, Error, Service, Version, decode_body, receive_pack, upload_pack};
use repos::{PackError, PackMeasure, RefMap, RefName, Store};
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;

use super::push_options::PushOptions;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::{Path, Query};
use crate::problem::{ApiError, Code, ProblemBody};
use crate::routes::erased::erased;
use crate::transport::bridge::{BodyReader, BodyWriter, TransferLimits};
use crate::transport::connection::PausingClient;

/// git sends nothing while it compresses a large file, which takes minutes on a busy machine, and reads nothing while
/// its disk is slow or its user has suspended it. So its pauses may be longer than those of other clients, by this
/// factor.
const BUSY_CLIENT: u32 = 20;
/// The part of a request that is read before a thread works on it: all of an ordinary push, and of a fetch unless
/// there are hundreds of references.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Requests for references up to this size are answered without a thread. Larger ones have so many prefixes that
/// comparing them takes longer than a change of threads.
const SMALL_REQUEST_BYTES: usize = 4 << 10;
const GIT_PROTOCOL: HeaderName = HeaderName::from_static("git-protocol");

pub(crate) fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/{repo}/info/refs", get(erased!(info_refs)))
        .route("/{repo}/git-upload-pack", post(erased!(upload)))
        .route("/{repo}/git-receive-pack", post(erased!(receive)))
        .route("/{repo}/git-upload-archive", post(erased!(refuse_archive)))
}

/// git shows the reason only in a successful response.
async fn refuse_archive(_: Caller) -> Response {
    const REFUSAL: &str = "NACK archives are not served here; use git clone --depth 1\n";
    git_response("application/x-git-upload-archive-result", format!("{:04x}{REFUSAL}0000", REFUSAL.len() + 4).into())
}

/// Whether a request is from git's own program.
pub(crate) fn is_client(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"git/"))
}

/// git shows its users the text of an error only if that is plain.
pub(crate) fn plain_error(response: &mut Response) {
    let Some(ProblemBody(problem)) = response.extensions_mut().remove() else { return };
    let hint = problem.hint.map(|hint| format!("\nhint: {hint}")).unwrap_or_default();
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    *response.body_mut() = format!("{}{hint}\n", problem.detail).into();
}

/// `default.git` names the repository `default`.
fn repo_name(segment: &str) -> Result<RepoName, ApiError> {
    let name = segment.strip_suffix(".git").and_then(|name| name.parse().ok());
    name.ok_or_else(|| ApiError::not_found(format!("there is no repository at /{segment}")))
}

fn version(headers: &HeaderMap) -> Version {
    Version::from_header(headers.get(GIT_PROTOCOL).map(HeaderValue::as_bytes))
}

/// Snapshot of a repository for one request: its objects and refs.
struct View {
    store: Store,
    refs: Arc<RefMap>,
    revision: u64,
    head: RefName,
}

impl View {
    /// A linearizable snapshot: it contains everything that was committed before the call.
    async fn linearizable(app: &App, repo: &RepoName) -> Result<Self, ApiError> {
        let linearized = app.core.timing().within(app.limits.current().request_timeout, app.core.linearize()).await;
        linearized.map_err(|_| ApiError::new(Code::Unavailable, "a majority of the servers does not respond"))??;
        Self::local(app, repo)
    }

    /// What this server has applied.
    fn local(app: &App, repo: &RepoName) -> Result<Self, ApiError> {
        let record = app.core.repos().get(repo)?;
        Ok(Self {
            store: app.core.repos().store(repo)?,
            refs: app.core.repos().refs(repo)?,
            revision: record.head.revision,
            head: record.head_ref.clone(),
        })
    }

    fn advertised(&self) -> AdvertisedRefs<'_> {
        AdvertisedRefs { refs: &self.refs, head: &self.head }
    }
}

impl App {
    fn transfer_limits(&self) -> TransferLimits {
        let limits = self.limits.current();
        TransferLimits {
            stall_timeout: limits.stall_timeout * BUSY_CLIENT,
            deadline: Instant::now() + limits.transfer_timeout,
        }
    }

    fn may_use(&self, caller: &Caller, repo: &RepoName, service: Service) -> Result<(), ApiError> {
        match service {
            Service::UploadPack => {
                authorize(caller, Action::ReadSome(repo))?;
                let hint = "git needs every file; the HTTP API has those that you may read";
                authorize(caller, Action::Read(repo)).map_err(|error| error.hint(hint))
            }
            Service::ReceivePack => authorize(caller, Action::Commit(repo)),
        }
    }
}

#[derive(Debug, Deserialize)]
struct InfoRefs {
    service: Option<String>,
}

/// The ref advertisement.
async fn info_refs(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(segment): Path<String>,
    Query(query): Query<InfoRefs>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let repo = repo_name(&segment)?;
    let service = query.service.as_deref().and_then(Service::from_name);
    let service = service.ok_or_else(|| {
        ApiError::new(Code::Forbidden, "git's dumb protocol is not served here").hint("use a newer git")
    })?;
    app.may_use(&caller, &repo, service)?;
    let permit = app.permits.fetches.acquire().await?;
    let mut view = View::linearizable(&app, &repo).await?;
    let (version, revision) = (version(&headers), view.revision);
    let has_limits = !caller.reads_all(&repo);
    if has_limits {
        view.refs = app.visible_refs(&caller, &repo).await?;
    }
    let is_quick = upload_pack::lists_at_once(&view.store, view.advertised());
    let advertise = move || {
        let _permit = permit;
        let mut out = Vec::new();
        match service {
            Service::UploadPack => upload_pack::advertise(&view.store, version, view.advertised(), &mut out)?,
            Service::ReceivePack => receive_pack::advertise(version, view.advertised(), has_limits, &mut out)?,
        }
        Ok::<_, Error>(out)
    };
    let out =
        if is_quick { advertise() } else { blocking(advertise).await.map_err(|error| ApiError::internal(&error))? };
    let out = out.map_err(|error| ApiError::internal(&error))?;
    Ok(at_revision(revision, git_response(service.advertisement_type(), out.into())))
}

fn at_revision(revision: u64, mut response: Response) -> Response {
    response.headers_mut().insert(X_REVISION, HeaderValue::from(revision));
    response
}

/// A response in git's format. Caches must not keep it.
fn git_response(content_type: &'static str, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(content_type)),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache, max-age=0, must-revalidate")),
        (header::EXPIRES, HeaderValue::from_static("Fri, 01 Jan 1980 00:00:00 GMT")),
        (header::PRAGMA, HeaderValue::from_static("no-cache")),
    ];
    (StatusCode::OK, headers, body).into_response()
}

/// The body of a request, to be read on a blocking thread.
struct Incoming {
    reader: BodyReader,
    encoding: Option<String>,
    limit_bytes: u64,
}

impl Incoming {
    /// Rejects requests that are not of this service.
    fn new(request: Request, service: Service, limits: TransferLimits, limit_bytes: u64) -> Result<Self, ApiError> {
        let text = |name| request.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        if text(header::CONTENT_TYPE) != Some(service.request_type()) {
            return Err(ApiError::new(Code::MediaType, format!("the body must be {}", service.request_type())));
        }
        let encoding = text(header::CONTENT_ENCODING).map(str::to_owned);
        let known = encoding.as_deref().unwrap_or_default().trim().to_ascii_lowercase();
        if !matches!(known.as_str(), "" | "identity" | "gzip" | "x-gzip") {
            return Err(ApiError::new(Code::MediaType, format!("the content encoding {known:?} is not supported")));
        }
        Ok(Self { reader: BodyReader::new(request.into_body(), limits), encoding, limit_bytes })
    }

    /// Reads the beginning of the body, so that no thread waits for a slow client. Returns a small one that is not
    /// compressed.
    async fn read_ahead(&mut self) -> io::Result<Option<Bytes>> {
        let whole = self.reader.read_ahead(READ_AHEAD_BYTES).await?;
        Ok(whole.filter(|body| self.encoding.is_none() && body.len() <= SMALL_REQUEST_BYTES))
    }

    /// The decompressed body, limited in size.
    fn open(self) -> io::Result<Box<dyn Read>> {
        decode_body(self.encoding.as_deref(), self.reader, self.limit_bytes)
    }
}

/// The steps that both services start with: parse the repository's name, authorize the caller, check the
/// body's type.
fn begin(
    app: &App,
    caller: &Caller,
    segment: &str,
    request: Request,
    service: Service,
    limit_bytes: u64,
) -> Result<(RepoName, Incoming), ApiError> {
    let repo = repo_name(segment)?;
    app.may_use(caller, &repo, service)?;
    let incoming = Incoming::new(request, service, app.transfer_limits(), limit_bytes)?;
    Ok((repo, incoming))
}

/// Clone and fetch: negotiation and pack, streamed.
async fn upload(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(segment): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let limits = upload_pack::UploadLimits::default();
    let version = version(request.headers());
    let service = Service::UploadPack;
    let (repo, mut incoming) = begin(&app, &caller, &segment, request, service, limits.max_request_bytes)?;
    let permit = app.permits.fetches.acquire().await?;
    let small = incoming.read_ahead().await.map_err(body_error)?;
    // The main branch only moves forward, so no other server has to be asked whether its head may be sent.
    let wants_head = |body: &Bytes| {
        app.core.repos().get(&repo).is_ok_and(|record| upload_pack::fetches_only(version, body, record.head.commit))
    };
    let view = match small.as_ref().is_some_and(wants_head) {
        true => View::local(&app, &repo)?,
        false => View::linearizable(&app, &repo).await?,
    };
    let revision = view.revision;
    if let Some(request) = small
        && upload_pack::asks_for_refs(version, &request)
        && upload_pack::lists_at_once(&view.store, view.advertised())
    {
        let (mut body, mut out) = (&*request, Vec::new());
        let listed = upload_pack::serve(&view.store, view.advertised(), version, &mut body, &mut out, &limits);
        if let Err(error) = listed {
            if !error.is_clients_fault() {
                return Err(ApiError::internal(&error));
            }
            // The response has it in git's format.
            tracing::info!(%error, "a request for references was refused");
        }
        return Ok(at_revision(revision, git_response(service.result_type(), out.into())));
    }
    let transfer = app.transfer_limits();
    let (mut out, body) = BodyWriter::new(transfer);
    let span = tracing::Span::current();
    // Runs beyond this handler: the response starts with the first data, and the rest is streamed.
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let _span = span.enter();
        let mut body = match incoming.open() {
            Ok(body) => body,
            Err(error) => return out.fail(error),
        };
        match upload_pack::serve(&view.store, view.advertised(), version, &mut body, &mut out, &limits) {
            Ok(_) => drop(out.finish()),
            // The protocol has already sent the error to the client in git's format.
            Err(error) if error.is_clients_fault() => {
                tracing::info!(%error, "a fetch was refused");
                drop(out.finish());
            }
            Err(error) => {
                tracing::info!(error = %Chain(&error), "a fetch was aborted");
                out.fail(match error {
                    Error::Io { source, .. } => source,
                    error => io::Error::other(ServerFailure(error)),
                });
            }
        }
    });
    let body = body.await.map_err(body_error)?;
    let mut response = git_response(service.result_type(), body);
    response.extensions_mut().insert(PausingClient(transfer.stall_timeout));
    Ok(at_revision(revision, response))
}

/// Marks a failure of this server, as opposed to a failure to read the request's body.
#[derive(Debug, thiserror::Error)]
#[error("{}", Chain(.0))]
struct ServerFailure(Error);

/// The response when the body could not be read: it was truncated, too slow, or not encoded as its headers
/// say.
fn body_error(error: io::Error) -> ApiError {
    match error.kind() {
        io::ErrorKind::TimedOut => ApiError::new(Code::TooSlow, error.to_string()),
        _ if error.get_ref().is_some_and(|inner| inner.is::<ServerFailure>()) => ApiError::internal(&error),
        _ => ApiError::bad_request(format!("the body cannot be read: {error}")),
    }
}

/// Push: the pack is streamed into a quarantine and checked, and becomes visible with the log entry that
/// names it.
async fn receive(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(segment): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let mut limits = app.receive_limits();
    let limit_bytes = limits.max_command_bytes + limits.pack.max_bytes;
    let (repo, mut incoming) = begin(&app, &caller, &segment, request, Service::ReceivePack, limit_bytes)?;
    // A delta on a hidden file would copy it.
    limits.pack.is_self_contained = !caller.reads_all(&repo);
    let is_whole = incoming.reader.read_ahead(READ_AHEAD_BYTES).await.map_err(body_error)?.is_some();
    let permits = if is_whole { &app.permits.small_pushes } else { &app.permits.pushes };
    let permit = permits.acquire().await?;
    let (store, core) = (app.core.repos().store(&repo)?, app.core.clone());
    // The permit moves to the blocking thread: a client that disconnects must not free it for another pack
    // while its own is still being read.
    let reading = blocking(move || {
        let mut body = incoming.open()?;
        let push = receive_pack::read(&store, &mut StopWhenDiskFull { body: &mut body, core, read_bytes: 0 }, &limits);
        // A client that is refused early is still sending its pack; it reads the response only after that.
        let _ = io::copy(&mut (&mut body).take(DISCARD_BYTES), &mut io::sink());
        Ok::<_, io::Error>((push, permit))
    });
    let result_type = Service::ReceivePack.result_type();
    let read = reading.await.map_err(|error| ApiError::internal(&error))?;
    let (push, permit) = read.map_err(body_error)?;
    let mut push = match push {
        Ok(push) => push,
        Err(error) => {
            tracing::info!(error = %Chain(&error), "a push could not be read");
            let mut out = Vec::new();
            receive_pack::refuse(&error, &mut out).map_err(|error| ApiError::internal(&error))?;
            return Ok(git_response(result_type, out.into()));
        }
    };
    let outcome = match (PushOptions::parse(&push.options), request_of(&app, &caller, repo, &mut push)) {
        (_, Err(outcome)) => outcome,
        (Err(message), _) => Outcome::all_refused(&push, "invalid push option").with_message(message),
        (Ok(options), Ok(request)) => {
            let mut outcome = execute(&app, &caller, &mut push, request, &options, permit).await;
            outcome.messages.extend(options.notes);
            outcome
        }
    };
    let mut out = Vec::new();
    receive_pack::report(&push, &outcome, &mut out).map_err(|error| ApiError::internal(&error))?;
    Ok(git_response(result_type, out.into()))
}

/// Stops reading a pack when the disk is full: the reserved space is for the log.
struct StopWhenDiskFull<R> {
    body: R,
    core: Core,
    read_bytes: u64,
}

/// Up to this size a push is read although the disk is full; the core then refuses it with the proper reason.
const SMALL_PUSH_BYTES: u64 = 1 << 20;

impl<R: Read> Read for StopWhenDiskFull<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.read_bytes > SMALL_PUSH_BYTES {
            let writable = self.core.ensure_writable();
            writable.map_err(|error| io::Error::new(io::ErrorKind::StorageFull, error.to_string()))?;
        }
        let count = self.body.read(bytes)?;
        self.read_bytes += count as u64;
        Ok(count)
    }
}

/// Bytes of a failed push that are read and discarded before the connection is closed.
const DISCARD_BYTES: u64 = 64 << 20;

impl App {
    fn receive_limits(&self) -> receive_pack::ReceiveLimits {
        let mut limits = receive_pack::ReceiveLimits::default();
        let set = self.limits.current();
        limits.pack.max_bytes = set.push_bytes;
        limits.pack.max_objects = set.push_objects;
        limits.pack.max_object_bytes = set.object_bytes;
        limits.pack.max_message_bytes = set.message_bytes;
        limits
    }
}

/// The reason why a pack was refused, in a few words, and a message with the way out if a limit was exceeded.
fn pack_refusal(repo: &RepoName, error: &PackError) -> (String, Option<String>) {
    let raise = |setting: &str| format!("raise {setting} under [limits] in ecconfigd.toml on the servers");
    match error {
        PackError::LargeFile { path, size_bytes, limit_bytes } => {
            let limits = GateLimits { file_bytes: *limit_bytes, ..GateLimits::default() };
            let mistake = gate::oversized(path, *size_bytes, &limits);
            let mistake = mistake.map(|mistake| gate::Mistake { repo: repo.to_string(), ..mistake }.to_string());
            ("a file is too large".into(), mistake)
        }
        PackError::LargeMessage { id, size_bytes, limit_bytes } => {
            let object =
                id.map_or_else(|| "a commit or tag".to_owned(), |id| format!("the commit or tag {}", id.short()));
            let message = format!(
                "{object} has {} with its message; at most {} are allowed; shorten the message, or {}",
                HumanSize::approximate(*size_bytes),
                HumanSize::approximate(*limit_bytes),
                raise("message_size")
            );
            ("a message is too large".into(), Some(message))
        }
        PackError::Limit { what: PackMeasure::Size, limit, .. } => {
            let message = format!(
                "{PUSH_OVER_LIMIT}{}; push an older commit first, then the rest, or {}",
                HumanSize::approximate(*limit),
                raise("push_size")
            );
            (TOO_LARGE.into(), Some(message))
        }
        PackError::Limit { what: PackMeasure::ObjectSize, value, limit } => {
            let message = format!(
                "a file in the push has {}; at most {} are allowed; hint: `git ls-tree -r --long HEAD | sort -nk4 | tail \
                 -n3` shows the largest files; keep it outside the repository, or {}",
                HumanSize::approximate(*value),
                HumanSize::approximate(*limit),
                raise("file_size")
            );
            ("a file is too large".into(), Some(message))
        }
        PackError::Limit { what: PackMeasure::Objects, value, limit } => {
            let message = format!(
                "the push has {value} objects; at most {limit} are allowed; push an older commit first, then the \
                 rest, or {}",
                raise("push_objects")
            );
            ("the push has too many objects".into(), Some(message))
        }
        // Other failures are for the server's log.
        PackError::Io { source, .. }
            if matches!(source.kind(), io::ErrorKind::TimedOut | io::ErrorKind::StorageFull) =>
        {
            (error.to_string(), Some(source.to_string()))
        }
        error => (error.to_string(), None),
    }
}

/// What a push asks the core for. An error is the outcome without that.
fn request_of(app: &App, caller: &Caller, repo: RepoName, push: &mut Push) -> Result<PushRequest, Outcome> {
    if let Err(error) = &push.received {
        if matches!(error, PackError::Io { .. }) {
            tracing::warn!(%repo, error = %Chain(error), "the pack of a push was not received");
        }
        let (reason, message) = pack_refusal(&repo, error);
        let outcome = Outcome::unpack_failed(push, reason);
        return Err(message.into_iter().fold(outcome, Outcome::with_message));
    }
    if push.commands.is_empty() {
        return Err(Outcome::all_done(push));
    }
    let commands = push.commands.iter();
    Ok(PushRequest {
        repo,
        author: caller.author(app.cluster()),
        commands: commands.map(|c| PushCommand { name: c.name.clone(), old: c.old, new: c.new }).collect(),
        atomic: push.capabilities.atomic,
        quarantine: push.quarantine.take(),
    })
}

/// Does what a push and its options ask for. Other pushes need not wait for the nodes, so the permit ends before that.
async fn execute(
    app: &Arc<App>,
    caller: &Caller,
    push: &mut Push,
    request: PushRequest,
    options: &PushOptions,
    permit: OwnedSemaphorePermit,
) -> Outcome {
    if options.is_trial {
        let begun = app.begin_pushed_trial(caller, push, request).await;
        drop(permit);
        return match begun {
            Ok(trial) => app.end_pushed_trial(push, trial).await,
            Err(outcome) => outcome,
        };
    }
    let name = request.repo.clone();
    let pushed = match options.confirm {
        Some(within) => app.core.rollouts().push_until_confirmed(&caller.actor(), request, within).await,
        None => app.core.push(&caller.actor(), request).await,
    };
    drop(permit);
    if let Ok(outcome) = &pushed
        && outcome.lacks_permission()
    {
        app.events.denied(&caller.actor().record(), "request", format!("push {name}"), outcome.lines.join("; "));
    }
    match pushed {
        Ok(mut outcome) => {
            let Some(head) = outcome.head else { return outcome_of(outcome) };
            let followed = options.follow(app, caller, &name, head.revision).await;
            outcome.lines.extend(followed.lines);
            if !followed.is_live {
                // git has no other way to exit with an error.
                let main = app.core.repos().get(&name).map(|repo| repo.head_ref.clone());
                for (_, done) in outcome.refs.iter_mut().filter(|(one, _)| main.as_ref().is_ok_and(|main| main == one))
                {
                    *done = Err(format!("stored as r{}, but not live", head.revision));
                }
            }
            outcome_of(outcome)
        }
        Err(error) => refusal(push, error),
    }
}

pub(crate) fn outcome_of(PushOutcome { refs, lines, .. }: PushOutcome) -> Outcome {
    let refs = refs.into_iter().map(|(_, done)| done.map_or_else(RefOutcome::Refused, |()| RefOutcome::Done));
    Outcome { unpack_error: None, refs: refs.collect(), messages: lines }
}

/// git shows one reason per ref and the messages above them, so the details go into the messages.
pub(crate) fn refusal(push: &Push, error: impl Into<ApiError>) -> Outcome {
    let error = error.into();
    let mut outcome = Outcome::all_refused(push, error.code().code().replace('_', " "));
    outcome.messages = error.lines();
    outcome
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn full_disk_aborts_a_pack() {
        use ecconfigd_replica::core::{Bootstrap, CoreLimits, CoreOptions};
        use ecconfigd_replica::entry::{Role, UserRecord};

        let dir = tempfile::tempdir().unwrap();
        let options = CoreOptions {
            data: dir.path().to_owned(),
            node: "n1".parse().unwrap(),
            address: "127.0.0.1:1".into(),
            peers: Default::default(),
            limits: CoreLimits { min_free_bytes: Some(0.into()), ..CoreLimits::default() },
        };
        let admin = UserRecord {
            name: "admin".into(),
            password_hash: "x".into(),
            role: Role::Admin,
            full_name: String::new(),
            email: String::new(),
            created_time_ms: 1,
            generation: 0,
        };
        let subcluster: RepoName = "default".parse().unwrap();
        let repos =
            [subcluster.clone(), RepoName::global()].map(|repo| (repo, ecconfigd_replica::first_files::subcluster()));
        let first = Bootstrap { cluster: "test".into(), admin, subcluster, repos: repos.into() };
        let core = Core::bootstrap(options, first).await.unwrap();
        let pack = || {
            let mut incoming =
                StopWhenDiskFull { body: io::repeat(0).take(4 * SMALL_PUSH_BYTES), core: core.clone(), read_bytes: 0 };
            io::copy(&mut incoming, &mut io::sink())
        };
        assert_eq!(pack().unwrap(), 4 * SMALL_PUSH_BYTES);
        core.adjust(&CoreLimits { min_free_bytes: Some((u64::MAX / 2).into()), ..CoreLimits::default() });
        let deadline = Instant::now() + std::time::Duration::from_secs(20);
        while core.read_only().is_none() {
            assert!(Instant::now() < deadline, "the free space is never checked");
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        let error = pack().unwrap_err();
        assert!(error.kind() == io::ErrorKind::StorageFull && error.to_string().contains("disk is full"), "{error}");
        core.shutdown().await;
    }

    #[test]
    fn repository_path_must_end_in_git() {
        assert_eq!(repo_name("default.git").unwrap().as_str(), "default");
        for bad in ["default", "..git", ".git", "A.git", "default.git.git"] {
            assert!(repo_name(bad).is_err(), "{bad}");
        }
    }
}
