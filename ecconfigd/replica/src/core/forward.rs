//! Writes on any node: the leader executes them, every other node forwards them to it.
//!
//! Invariants: the author travels with the request, authenticated by the node that received it. The response
//! is returned after the receiving node has applied what the leader did, so that its client reads its own
//! write there. A request that may have been executed is sent again only if it is idempotent. Requests travel
//! as postcard, responses as JSON, both under the peer protocol's version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ec_wire::error::root_cause;
use ec_wire::sync::blocking;
use openraft::async_runtime::watch::WatchReceiver as _;
use repos::{PackError, PackLimits};
use serde::{Deserialize, Serialize};

use super::{Core, peers};
use crate::actor::Actor;
use crate::commit::{
    CommitAnswer, CommitRequest, Job, NewRepo, Propose, Purpose, PushCommand, PushJob, PushOutcome, PushPack,
    PushRequest,
};
use crate::entry::{ActorRecord, Author, Op, Outcome, RepoName, ReportRecord, UploadId};
use crate::error::{Error, Result};
use crate::peer::{Method, PeerError, Refusal, RefusalCode, Target};
use crate::request::{Deployment, DeploymentExtension};
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};
use crate::state::State;

/// Larger requests get a connection of their own, so that they do not delay others.
const MAX_CALL_BYTES: usize = 1 << 20;
/// Such a request is sent in pieces, each of which counts as progress.
const PIECE_BYTES: usize = 128 << 10;
/// The limit for a forwarded write that waits behind transfers all the time.
const LONGEST_WAIT: Duration = Duration::from_secs(3600);
/// The approximate size of a change or operation without its content.
const CHANGE_BYTES: usize = 100;
/// The largest request: the largest commit, with headroom for its paths.
const MAX_REQUEST_BYTES: usize = 160 << 20;
/// How long a request waits for a leader: longer than an election takes.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A write. The order of the variants is part of the peer protocol.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Write {
    Commit(Box<CommitRequest>),
    Create(Box<NewRepo>),
    Push(Box<ForwardedPush>),
    /// Operations that need no gate.
    Ops {
        ops: Vec<Op>,
        attachments: Vec<Bytes>,
    },
    /// Creates a repository, idempotently under this key of its author.
    CreateOnce {
        new: Box<NewRepo>,
        key: String,
    },
    /// A write on behalf of a client: the leader limits it to the client's permissions and records it in the audit log.
    By {
        origin: ActorRecord,
        write: Box<Write>,
    },
    /// A commit that is not [`Purpose::Direct`].
    CommitFor {
        request: Box<CommitRequest>,
        purpose: Purpose,
    },
    /// A deployment with an extension.
    Deploy {
        request: Box<CommitRequest>,
        deployment: Box<Deployment>,
        extension: DeploymentExtension,
    },
}

/// A push without its quarantine, which stays on the node that received it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ForwardedPush {
    repo: RepoName,
    author: Author,
    commands: Vec<PushCommand>,
    atomic: bool,
    pack: PushPack,
}

/// The response to a [`Write`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum WriteResponse {
    Committed(CommitAnswer),
    Pushed(PushOutcome),
    Outcomes(Vec<Outcome>),
}

/// The leader's response to a forwarded write.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForwardResponse {
    /// The leader's applied index when it responded: the forwarding node waits until it has applied that,
    /// too.
    pub(crate) applied: u64,
    pub(crate) result: Result<WriteResponse>,
}

/// How an attempt to execute a write failed.
pub(crate) enum Failure {
    /// It was rejected for good.
    Rejected(Error),
    /// It was certainly not executed.
    NotExecuted(Error),
    /// It may or may not have been executed.
    Unknown(Error),
}

/// The leader as a node knows it.
pub(crate) enum Leader {
    ThisNode,
    Other(Target),
    Unknown,
}

impl Write {
    pub(crate) fn commit(mut request: CommitRequest) -> Self {
        match std::mem::take(&mut request.purpose) {
            Purpose::Direct => Write::Commit(Box::new(request)),
            Purpose::Deployment(deployment) if deployment.extension != DeploymentExtension::default() => {
                Write::Deploy { request: Box::new(request), extension: deployment.extension, deployment }
            }
            purpose => Write::CommitFor { request: Box::new(request), purpose },
        }
    }

    /// Whether executing it twice has the same effect as once.
    fn is_idempotent(&self) -> bool {
        #[cfg(test)]
        if mutants::is_on(Mutant::RetriesNonIdempotent) {
            return true;
        }
        match self {
            Write::By { write, .. } => write.is_idempotent(),
            Write::Commit(request) | Write::CommitFor { request, .. } | Write::Deploy { request, .. } => {
                request.idempotency_key.is_some()
            }
            Write::CreateOnce { .. } => true,
            Write::Create(_) | Write::Push(_) => false,
            Write::Ops { ops, .. } => ops.iter().all(|op| {
                matches!(
                    op,
                    Op::PutReport(_)
                        | Op::Freeze { .. }
                        | Op::PinLeader { .. }
                        | Op::SetVoter { .. }
                        | Op::PutNodeToken(_)
                        | Op::JoinToken(crate::entry::JoinTokenChange::Describe { .. })
                        | Op::SetAddress { .. }
                        | Op::BeginBackup { .. }
                        | Op::EndBackup { .. }
                        | Op::ScheduleBackups { .. }
                        | Op::AbortUpload { .. }
                        | Op::RecordCommand(_)
                )
            }),
        }
    }

    /// The write as it is sent in a cluster whose servers know [`Write::By`].
    fn on_behalf_of(self, client: Option<&ActorRecord>) -> Self {
        match client {
            // There are thousands of reports, and the audit log has none of them.
            Some(client) if !self.is_report() => Write::By { origin: client.clone(), write: Box::new(self) },
            _ => self,
        }
    }

    /// The write itself, and on whose behalf it is done.
    pub(crate) fn split(self) -> (Actor, Write) {
        match self {
            Write::By { origin, write } => (Actor::Client(Arc::new(origin)), *write),
            other => (Actor::Server, other),
        }
    }

    fn is_push(&self) -> bool {
        match self {
            Write::By { write, .. } => write.is_push(),
            other => matches!(other, Write::Push(_)),
        }
    }

    /// The upload with the pack of a push.
    fn upload(&self) -> Option<UploadId> {
        match self {
            Write::By { write, .. } => write.upload(),
            Write::Push(push) => push.pack.upload(),
            _ => None,
        }
    }

    fn is_report(&self) -> bool {
        matches!(self, Write::Ops { ops, .. } if ops.iter().all(|op| matches!(op, Op::PutReport(_))))
    }

    /// The reports, if there is nothing else.
    fn into_reports(self) -> Result<Vec<ReportRecord>, Write> {
        let is_report = |op: &Op| matches!(op, Op::PutReport(_));
        match self {
            Write::Ops { ops, attachments }
                if attachments.is_empty() && !ops.is_empty() && ops.iter().all(is_report) =>
            {
                let report = |op| if let Op::PutReport(report) = op { Some(report) } else { None };
                Ok(ops.into_iter().filter_map(report).collect())
            }
            other => Err(other),
        }
    }

    fn approximate_bytes(&self) -> usize {
        let of_new = |new: &NewRepo| new.files.iter().map(|file| file.content.len() + CHANGE_BYTES).sum::<usize>();
        match self {
            Write::By { write, .. } => write.approximate_bytes() + CHANGE_BYTES,
            Write::Commit(request) | Write::CommitFor { request, .. } | Write::Deploy { request, .. } => {
                let changes: usize = request.repos.values().map(|change| change.changes.len()).sum();
                usize::try_from(request.content_bytes()).unwrap_or(usize::MAX).saturating_add(changes * CHANGE_BYTES)
            }
            Write::Create(new) | Write::CreateOnce { new, .. } => of_new(new),
            Write::Push(push) => match &push.pack {
                PushPack::Inline(pack) => pack.len(),
                _ => CHANGE_BYTES,
            },
            Write::Ops { ops, attachments } => {
                attachments.iter().map(Bytes::len).sum::<usize>() + ops.len() * CHANGE_BYTES
            }
        }
    }

    fn encode(&self) -> Result<Bytes> {
        postcard::to_vec(self).map(Bytes::from).map_err(Error::internal)
    }

    fn decode(body: &[u8]) -> Result<Write, Refusal> {
        postcard::from_bytes(body).map_err(|error| Refusal::bad(root_cause(&error)))
    }
}

impl ForwardedPush {
    pub(crate) fn new(request: &PushRequest, pack: &PushPack) -> Self {
        let PushRequest { repo, author, commands, atomic, .. } = request;
        let (repo, author, commands) = (repo.clone(), author.clone(), commands.clone());
        Self { repo, author, commands, atomic: *atomic, pack: pack.clone() }
    }

    /// The push as if this node had received it: the pack goes through a quarantine here, too, so that the
    /// leader validates everything itself. Blocks.
    pub(crate) fn unpack(self, state: &State) -> Result<PushJob> {
        let store = match state.view().repos.get(&self.repo) {
            Some(repo) => repo.store.clone(),
            None => return Err(Error::no_repo(&self.repo)),
        };
        let receive = |pack: &mut dyn std::io::Read| -> Result<_> {
            let mut quarantine = store.quarantine().map_err(Error::internal)?;
            // The server that received it has applied its limits.
            quarantine.receive(pack, &PackLimits::unlimited()).map_err(pack_error)?;
            Ok(quarantine)
        };
        let (quarantine, pack) = match self.pack {
            PushPack::None => (None, PushPack::None),
            PushPack::Inline(bytes) => (Some(receive(&mut bytes.as_ref())?), PushPack::Inline(bytes)),
            PushPack::Upload(id) => {
                let mut file = state.open_upload(id).map_err(Error::internal)?;
                (Some(receive(&mut file)?), PushPack::Upload(id))
            }
        };
        let (repo, author, commands, atomic) = (self.repo, self.author, self.commands, self.atomic);
        Ok(PushJob { request: PushRequest { repo, author, commands, atomic, quarantine }, pack, verdict: None })
    }
}

/// A pack that cannot be stored is a failure of this node. Any other failure is the sender's.
fn pack_error(error: PackError) -> Error {
    match error {
        PackError::Io { .. } => Error::internal(error),
        error => Error::Invalid(error.to_string()),
    }
}

fn unexpected<T>(response: &WriteResponse) -> Result<T> {
    Err(Error::Internal(format!("unexpected response to a write: {response:?}")))
}

impl WriteResponse {
    /// Whether the log decided this, now or when the request was first executed; otherwise the leader
    /// answered from what it had applied. A push counts as decided: its refs were compared with those that a
    /// quorum had confirmed, and validating it a second time would find the refs moved by itself.
    fn is_decided_by_log(&self) -> bool {
        match self {
            WriteResponse::Committed(answer) => {
                answer.replayed || answer.repos.values().any(|committed| committed.changed)
            }
            WriteResponse::Pushed(_) | WriteResponse::Outcomes(_) => true,
        }
    }

    pub(crate) fn committed(self) -> Result<CommitAnswer> {
        match self {
            WriteResponse::Committed(answer) => Ok(answer),
            other => unexpected(&other),
        }
    }

    pub(crate) fn pushed(self) -> Result<PushOutcome> {
        match self {
            WriteResponse::Pushed(outcome) => Ok(outcome),
            other => unexpected(&other),
        }
    }

    pub(crate) fn outcomes(self) -> Result<Vec<Outcome>> {
        match self {
            WriteResponse::Outcomes(outcomes) => Ok(outcomes),
            other => unexpected(&other),
        }
    }
}

/// Proposes operations through the leader, on behalf of one actor.
#[derive(Clone, Copy)]
pub(crate) struct Writer<'a> {
    core: &'a Core,
    actor: &'a Actor,
}

impl Propose for Writer<'_> {
    fn state(&self) -> &State {
        &self.core.inner.proposer.state
    }

    async fn propose(&self, ops: Vec<Op>, attachments: Vec<Bytes>) -> Result<Vec<Outcome>> {
        self.core.write(self.actor, Write::Ops { ops, attachments }).await?.outcomes()
    }

    async fn barrier(&self) -> Result<()> {
        self.core.linearize().await
    }
}

/// A node that accepts writes from clients: [`Core`], or a simulated one.
pub(crate) trait WriteNode: Sync {
    fn leader(&self) -> Leader;

    fn applied_index(&self) -> u64;

    /// Executes a write on this node. Fails unless it is the leader.
    fn execute(&self, write: Write) -> impl Future<Output = Result<WriteResponse>> + Send;

    /// Returns once a quorum has confirmed this node's leadership and everything committed before is applied
    /// here.
    fn confirm_leadership(&self) -> impl Future<Output = Result<()>> + Send;

    /// Encodes a write as postcard.
    fn encode(&self, write: &Arc<Write>) -> impl Future<Output = Result<Bytes>> + Send {
        std::future::ready(write.encode())
    }

    /// Sends a write to the leader, encoded as `body`. Returns after its result is applied on this node.
    fn forward(
        &self,
        leader: &Target,
        write: &Write,
        body: Bytes,
    ) -> impl Future<Output = Result<WriteResponse, Failure>> + Send;

    /// The time since an arbitrary point.
    fn monotonic(&self) -> Duration;

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Whether this node is shutting down, so that nothing is tried again.
    fn is_stopping(&self) -> bool;

    /// How long a write that was not executed is tried again.
    fn retry_timeout(&self) -> Duration {
        LEADER_TIMEOUT
    }
}

/// Executes a write through the leader. Returns after its result is applied on this node.
///
/// [`Error::NotDone`] says that the write was certainly not executed, [`Error::Unavailable`] that it may have
/// been.
pub(crate) async fn submit(node: &impl WriteNode, write: Write) -> Result<WriteResponse> {
    let (begun, write) = (node.monotonic(), Arc::new(write));
    let idempotent = write.is_idempotent();
    let mut may_have_happened = false;
    let mut encoded: Option<Bytes> = None;
    loop {
        let attempt = match node.leader() {
            Leader::ThisNode => execute_as_leader(node, &write).await,
            Leader::Other(target) => {
                let body = match &encoded {
                    Some(body) => body.clone(),
                    None => encoded.insert(node.encode(&write).await?).clone(),
                };
                node.forward(&target, &write, body).await
            }
            Leader::Unknown => Err(Failure::NotExecuted(Error::Unavailable("there is no leader at the moment".into()))),
        };
        let error = match attempt {
            Ok(response) => return Ok(response),
            Err(Failure::NotExecuted(error)) => error,
            Err(Failure::Unknown(error)) if idempotent => {
                may_have_happened = true;
                error
            }
            #[cfg(test)]
            Err(Failure::Unknown(Error::Unavailable(why))) if mutants::is_on(Mutant::UnknownAsNotExecuted) => {
                return Err(Error::NotDone(why));
            }
            Err(Failure::Rejected(error) | Failure::Unknown(error)) => return Err(error),
        };
        if node.monotonic().saturating_sub(begun) > node.retry_timeout() || node.is_stopping() {
            // The last attempt may be certain not to have happened while an earlier one is not.
            return Err(match error {
                Error::Unavailable(why) if !may_have_happened => Error::NotDone(why),
                Error::NotDone(why) if may_have_happened => Error::Unavailable(why),
                error => error,
            });
        }
        tracing::debug!(%error, "trying a write again");
        node.sleep(RETRY_INTERVAL).await;
    }
}

/// Executes a write on the leader, and makes sure that a rejection is not based on outdated state.
///
/// A rejection, and the answer that there was nothing to do, come from what this node has applied, without
/// the log. That state may be outdated: this node may have lost its leadership a moment ago, or in a
/// partition, or may not have applied yet what its predecessor committed. So such an answer counts only if a
/// quorum confirms the leadership afterwards, and nothing was applied meanwhile that this node did not know.
async fn execute_as_leader(node: &impl WriteNode, write: &Write) -> Result<WriteResponse, Failure> {
    // A push is validated only once. Its client may have seen refs on another node that a new leader has not
    // applied.
    if write.is_push() {
        node.confirm_leadership().await.map_err(Failure::NotExecuted)?;
    }
    let known = node.applied_index();
    let validated = match node.execute(write.clone()).await {
        Ok(response) if response.is_decided_by_log() => return Ok(response),
        Err(error @ Error::Unavailable(_)) => return Err(Failure::Unknown(error)),
        Err(error @ Error::NotDone(_)) => return Err(Failure::NotExecuted(error)),
        validated => validated,
    };
    node.confirm_leadership().await.map_err(Failure::NotExecuted)?;
    if node.applied_index() == known {
        return validated.map_err(Failure::Rejected);
    }
    // Once is enough: the state is now at least as new as the request.
    node.execute(write.clone()).await.map_err(|error| match error {
        Error::Unavailable(_) => Failure::Unknown(error),
        Error::NotDone(_) => Failure::NotExecuted(error),
        error => Failure::Rejected(error),
    })
}

/// Executes a write that another node forwarded. An error means that it was not executed.
pub(crate) async fn execute_forwarded(node: &impl WriteNode, write: &Write) -> Result<ForwardResponse> {
    let result = match execute_as_leader(node, write).await {
        Ok(response) => Ok(response),
        Err(Failure::NotExecuted(error)) => return Err(error),
        Err(Failure::Rejected(error) | Failure::Unknown(error)) => Err(error),
    };
    Ok(ForwardResponse { applied: node.applied_index(), result })
}

impl ForwardResponse {
    /// The result for the forwarding node.
    pub(crate) fn into_result(self) -> Result<WriteResponse, Failure> {
        self.result.map_err(|error| match error {
            Error::Unavailable(_) => Failure::Unknown(error),
            error => Failure::Rejected(error),
        })
    }
}

impl WriteNode for Core {
    fn leader(&self) -> Leader {
        let receiver = self.inner.proposer.raft.metrics();
        let metrics = receiver.borrow_watched();
        match metrics.current_leader {
            Some(id) if id == self.inner.raft_id => Leader::ThisNode,
            Some(id) => match metrics.membership_config.membership().get_node(&id) {
                Some(node) => Leader::Other(peers::target(id, node)),
                None => Leader::Unknown,
            },
            None => Leader::Unknown,
        }
    }

    fn applied_index(&self) -> u64 {
        self.view().applied_index()
    }

    async fn execute(&self, write: Write) -> Result<WriteResponse> {
        let (actor, write) = write.split();
        self.execute_here(&actor, write).await
    }

    async fn confirm_leadership(&self) -> Result<()> {
        peers::confirmed(&self.inner.proposer, peers::APPLIED_TIMEOUT).await
    }

    async fn encode(&self, write: &Arc<Write>) -> Result<Bytes> {
        let (bytes, write) = (write.approximate_bytes(), write.clone());
        let environment = self.inner.proposer.state.environment();
        environment.inline_if_small(bytes, move || write.encode()).await.map_err(Error::internal)?
    }

    async fn forward(&self, leader: &Target, write: &Write, body: Bytes) -> Result<WriteResponse, Failure> {
        self.forward_to(leader, body, self.write_timeout(write.upload())).await
    }

    fn monotonic(&self) -> Duration {
        self.inner.proposer.state.environment().monotonic()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn is_stopping(&self) -> bool {
        self.inner.stopping.is_cancelled()
    }

    fn retry_timeout(&self) -> Duration {
        self.timing().stretch(LEADER_TIMEOUT)
    }
}

impl Core {
    pub(crate) fn writer<'a>(&'a self, actor: &'a Actor) -> Writer<'a> {
        Writer { core: self, actor }
    }

    /// Executes a write on this node.
    async fn execute_here(&self, actor: &Actor, write: Write) -> Result<WriteResponse> {
        match write {
            Write::Commit(request) => {
                self.enqueue(actor, |answer| Job::Commit(request, answer)).await.map(WriteResponse::Committed)
            }
            Write::Deploy { mut request, deployment, extension } => {
                request.purpose = Purpose::Deployment(Box::new(Deployment { extension, ..*deployment }));
                self.enqueue(actor, |answer| Job::Commit(request, answer)).await.map(WriteResponse::Committed)
            }
            Write::CommitFor { mut request, purpose } => {
                request.purpose = purpose;
                self.enqueue(actor, |answer| Job::Commit(request, answer)).await.map(WriteResponse::Committed)
            }
            Write::Create(new) => {
                self.enqueue(actor, |answer| Job::Create(new, answer)).await.map(WriteResponse::Committed)
            }
            Write::CreateOnce { mut new, key } => {
                new.key = Some(key);
                self.enqueue(actor, |answer| Job::Create(new, answer)).await.map(WriteResponse::Committed)
            }
            Write::Push(push) => {
                let state = self.inner.proposer.state.clone();
                let job = blocking(move || push.unpack(&state));
                let job = job.await.map_err(Error::internal)??;
                self.enqueue(actor, |answer| Job::Push(Box::new(job), answer)).await.map(WriteResponse::Pushed)
            }
            Write::Ops { ops, attachments } => {
                // The other writes pass this check on their way into the Committer's queue.
                self.ensure_writable()?;
                let proposer = &self.inner.proposer;
                let outcomes = match actor.client() {
                    None => proposer.propose(ops, attachments).await?,
                    Some(client) => {
                        // Each operation is preceded by its client, whose outcome the client does not expect.
                        let with_client = ops.into_iter().flat_map(|op| [Op::By(client.clone()), op]);
                        let outcomes = proposer.propose(with_client.collect(), attachments).await?;
                        outcomes.into_iter().skip(1).step_by(2).collect()
                    }
                };
                Ok(WriteResponse::Outcomes(outcomes))
            }
            Write::By { .. } => Err(Error::Invalid("a write has one origin".into())),
        }
    }

    /// Executes a write through the leader. Returns after its result is applied on this node.
    pub(crate) async fn write(&self, actor: &Actor, write: Write) -> Result<WriteResponse> {
        // A read-only node would not apply the result, so its client could not read it here.
        self.ensure_writable()?;
        submit(self, write.on_behalf_of(actor.client())).await
    }

    async fn forward_to(&self, leader: &Target, body: Bytes, timeout: Duration) -> Result<WriteResponse, Failure> {
        let Some(client) = &self.inner.client else {
            let why = format!("this node is not the leader, {} is", leader.node);
            return Err(Failure::NotExecuted(Error::Unavailable(why)));
        };
        let exchange = async {
            if body.len() <= MAX_CALL_BYTES {
                return client.call(leader, Method::FORWARD, body, LONGEST_WAIT).await;
            }
            let mut stream = client.open(leader, Method::FORWARD_PUSH, Bytes::new()).await?;
            let begun = self.monotonic();
            for piece in body.chunks(PIECE_BYTES) {
                stream.send(body.slice_ref(piece)).await?;
                if self.monotonic() > begun + Duration::from_secs(1) {
                    self.timing().record_progress(leader.raft_id);
                }
            }
            stream.finish().await?;
            let first = stream.next_with_timeout(LONGEST_WAIT).await?.unwrap_or_default();
            let rest = stream.collect(MAX_REQUEST_BYTES).await?;
            Ok(if rest.is_empty() { first } else { [first, rest].concat().into() })
        };
        let answer = self.timing().within(timeout, exchange).await.unwrap_or_else(|_| {
            let within_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            Err(PeerError::TimedOut { peer: leader.node.clone(), method: Method::FORWARD, within_ms })
        });
        let answer = answer.map_err(|error: PeerError| match error.may_have_happened() {
            true => Failure::Unknown(Error::Unavailable(format!("{error}; it may have happened"))),
            false => Failure::NotExecuted(Error::Unavailable(error.to_string())),
        })?;
        let response: ForwardResponse =
            serde_json::from_slice(&answer).map_err(|error| Failure::Unknown(Error::internal(error)))?;
        if let Err(error) = peers::wait_applied(&self.inner.proposer, response.applied, timeout).await {
            // The write was executed; its client just may not read it on this node yet.
            let index = response.applied;
            tracing::warn!(index, "a forwarded write was answered before it was applied here: {error}");
        }
        response.into_result()
    }

    /// Answers [`Method::FORWARD`].
    pub(crate) async fn serve_forwarded(&self, body: Bytes) -> Result<Bytes, Refusal> {
        if !self.inner.proposer.raft.is_leader() {
            let why = format!("{} is not the leader", self.inner.options.node);
            return Err(Refusal::new(RefusalCode::Unavailable, why));
        }
        if let Some(why) = self.out_of_service() {
            return Err(Refusal::new(RefusalCode::Unavailable, why));
        }
        let environment = self.inner.proposer.state.environment();
        let decoded = environment.inline_if_small(body.len(), move || Write::decode(&body));
        let write = match decoded.await.map_err(Refusal::failed)??.into_reports() {
            // They share an entry with those of other servers.
            Ok(reports) => {
                // A deposed leader may learn late what became of its entry. The server that waits for this
                // response sends them to the next leader.
                let deposed = async {
                    while self.inner.proposer.raft.is_leader() {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                };
                let outcomes = tokio::select! {
                    outcomes = self.reports().collect(reports, true) => outcomes,
                    () = deposed => return Err(Refusal::new(RefusalCode::Unavailable, "it is no longer the leader")),
                };
                let result = outcomes.map(WriteResponse::Outcomes);
                let response = ForwardResponse { applied: self.applied_index(), result };
                return serde_json::to_vec(&response).map(Bytes::from).map_err(Refusal::failed);
            }
            Err(write) => write,
        };
        let response =
            execute_forwarded(self, &write).await.map_err(|error| Refusal::new(RefusalCode::Unavailable, error))?;
        serde_json::to_vec(&response).map(Bytes::from).map_err(Refusal::failed)
    }

    /// Answers [`Method::FORWARD_PUSH`]: the same for a request that is too large for a call.
    pub(crate) async fn serve_forwarded_stream(&self, stream: &mut crate::peer::BulkStream) -> Result<(), Refusal> {
        let body = stream.collect(MAX_REQUEST_BYTES).await.map_err(Refusal::failed)?;
        let response = self.serve_forwarded(body).await?;
        stream.send(response).await.map_err(Refusal::failed)?;
        stream.finish().await.map_err(Refusal::failed)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use ec_wire::RevisionSpec;

    use super::*;
    use crate::commit::RepoChange;

    #[test]
    fn failed_disk_is_not_the_senders_fault() {
        let failed = pack_error(PackError::Io { action: "store", source: std::io::Error::other("no medium") });
        assert!(matches!(&failed, Error::Internal(why) if why == "could not store the pack: no medium"), "{failed:?}");
        let truncated = pack_error(PackError::Truncated { received_bytes: 7 });
        assert!(
            matches!(&truncated, Error::Invalid(why) if why == "the pack ends early, after 7 bytes"),
            "{truncated:?}"
        );
    }

    /// A node that believes to be the leader, and finds nothing to do in the state that it has applied.
    /// `quorum` is the index that it has applied after a quorum confirmed its leadership; `None` if no quorum
    /// answers.
    struct PresumedLeader {
        applied: std::sync::atomic::AtomicU64,
        quorum: Option<u64>,
    }

    impl WriteNode for PresumedLeader {
        fn leader(&self) -> Leader {
            Leader::ThisNode
        }

        fn applied_index(&self) -> u64 {
            self.applied.load(std::sync::atomic::Ordering::Relaxed)
        }

        async fn execute(&self, write: Write) -> Result<WriteResponse> {
            let head = crate::entry::Head { revision: self.applied_index(), commit: repos::Oid::NULL };
            if matches!(write, Write::Push(_)) {
                let outcome = PushOutcome { refs: Vec::new(), lines: Vec::new(), head: Some(head) };
                return Ok(WriteResponse::Pushed(outcome));
            }
            let committed = crate::commit::Committed { head, changed: false };
            let repos = BTreeMap::from([("default".parse().unwrap(), committed)]);
            Ok(WriteResponse::Committed(CommitAnswer { repos, replayed: false, notes: Vec::new() }))
        }

        async fn confirm_leadership(&self) -> Result<()> {
            let index = self.quorum.ok_or_else(|| Error::Unavailable("no quorum answers".into()))?;
            self.applied.store(index, std::sync::atomic::Ordering::Relaxed);
            Ok(())
        }

        async fn forward(&self, _: &Target, _: &Write, _: Bytes) -> Result<WriteResponse, Failure> {
            unreachable!("it is the leader")
        }

        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }

        async fn sleep(&self, _: Duration) {}

        fn is_stopping(&self) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn an_unchanged_answer_needs_a_quorum() {
        let author = Author { user: "u".into(), name: "N".into(), email: "e".into() };
        let request = CommitRequest::new(author, "m".into(), BTreeMap::new());
        let write = Write::Commit(Box::new(request));
        let submit = async |quorum| {
            let node = PresumedLeader { applied: 5.into(), quorum };
            super::submit(&node, write.clone()).await
        };
        let found =
            |response: WriteResponse| response.committed().unwrap().repos.into_values().next().unwrap().head.revision;
        assert_eq!(found(submit(Some(5)).await.unwrap()), 5);
        assert_eq!(found(submit(Some(6)).await.unwrap()), 6, "it had not applied everything that was committed");
        let alone = submit(None).await;
        assert!(matches!(alone, Err(Error::NotDone(_))), "{alone:?}");
    }

    #[tokio::test]
    async fn new_leader_validates_pushes_by_everything_committed() {
        let author = Author { user: "u".into(), name: "N".into(), email: "e".into() };
        let repo = "default".parse().unwrap();
        let push = ForwardedPush { repo, author, commands: Vec::new(), atomic: false, pack: PushPack::None };
        let node = PresumedLeader { applied: 5.into(), quorum: Some(6) };
        let outcome = super::submit(&node, Write::Push(Box::new(push))).await.unwrap().pushed().unwrap();
        assert_eq!(outcome.head.unwrap().revision, 6);
    }

    /// Other builds send and expect these bytes: they are version 1 of the protocol.
    #[test]
    fn version_1_bytes_are_unchanged() {
        let bytes = |write: &Write| hex::encode(postcard::to_vec(write).unwrap());
        assert_eq!(
            bytes(&Write::Ops { ops: vec![Op::Tick], attachments: vec![Bytes::from_static(b"a")] }),
            "03010e010161"
        );
        let change = RepoChange { base: RevisionSpec::Number(47), changes: Vec::new() };
        let commit = CommitRequest {
            author: Author { user: "u".into(), name: "N".into(), email: "e".into() },
            message: "m".into(),
            idempotency_key: Some("k".into()),
            repos: BTreeMap::from([("default".parse().unwrap(), change)]),
            purpose: Purpose::Direct,
        };
        let new =
            NewRepo { repo: "east".parse().unwrap(), author: commit.author.clone(), files: Vec::new(), key: None };
        let create = Write::CreateOnce { new: Box::new(new.clone()), key: "k".into() };
        assert_eq!(bytes(&create), "0404656173740175014e016500016b");
        // The key is not part of an encoded `NewRepo`.
        let with_key = NewRepo { key: Some("k".into()), ..new.clone() };
        assert_eq!(bytes(&Write::Create(Box::new(with_key))), bytes(&Write::Create(Box::new(new))));
        let commit = Write::Commit(Box::new(commit));
        assert_eq!(bytes(&commit), "000175014e0165016d01016b010764656661756c7402343700");
        let response = ForwardResponse { applied: 3, result: Ok(WriteResponse::Outcomes(vec![Outcome::Done])) };
        assert_eq!(serde_json::to_string(&response).unwrap(), r#"{"applied":3,"result":{"Ok":{"Outcomes":["Done"]}}}"#);
    }
}
