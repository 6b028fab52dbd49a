//! Commits and pushes, on their way to the leader's Committer.

use std::sync::Arc;

use ec_wire::node_specs::NodeSpecs;
use ec_wire::spec::NodeSpec;
use std::time::Duration;

use ec_wire::sync::{blocking, locked};
use tokio::sync::oneshot;

use super::Core;
use super::forward::{ForwardedPush, Write};
use crate::actor::Actor;
use crate::commit::{
    BatchBuilder, CHUNK_BYTES, CommitAnswer, CommitRequest, Job, Propose as _, PushJob, PushOutcome, PushPack,
    PushRequest, Verdict, dry_run, open_pack,
};
use crate::entry::{NodeName, UploadId};
use crate::error::{Error, Result};

/// A server that processes an uploaded pack at this rate is slow, but works.
const SLOWEST_BYTES_PER_S: u64 = 1 << 20;

impl Core {
    /// Commits, through the leader if this node is a follower. Returns after the commit is applied on this
    /// node and visible to every read. Dropping the future does not cancel the commit.
    pub async fn commit(&self, actor: &Actor, request: CommitRequest) -> Result<CommitAnswer> {
        let limit_bytes = self.inner.options.limits.max_commit_bytes;
        if request.content_bytes() > limit_bytes {
            return Err(Error::TooLarge { what: "the commit".into(), limit_bytes });
        }
        self.commit_contents(actor, request).await
    }

    /// What a commit to one repository would do, and what a node would get of it. Validated on the state of this
    /// server. The second value says why the actor's permissions refuse the commit.
    pub async fn dry_run(
        &self,
        actor: &Actor,
        request: CommitRequest,
        node: Option<NodeName>,
        renames: bool,
    ) -> Result<(ec_wire::DryRun, Option<String>)> {
        let (state, time_ms) = (self.inner.proposer.state.clone(), self.inner.proposer.wall_ms());
        let (gate, actor) = (self.inner.options.limits.gate, actor.clone());
        let validated = blocking(move || dry_run(state, gate, time_ms, &request, node.as_ref(), renames, actor));
        validated.await.map_err(Error::internal)?
    }

    /// The nodes that get a repository, with what their agents have declared.
    pub fn node_specs(&self, repo: &crate::entry::RepoName) -> NodeSpecs {
        let view = self.view();
        NodeSpecs { cluster_version: view.version, nodes: view.specs(repo), ..NodeSpecs::default() }
    }

    /// Like [`Core::node_specs`], for one node.
    pub fn node_spec(&self, node: &NodeName) -> Result<NodeSpec> {
        let view = self.view();
        Ok(view.spec(view.nodes.get(node).ok_or_else(|| Error::no_node(node))?))
    }

    /// Executes a push whose pack was received. Refused refs are reported in the outcome, not as errors.
    pub async fn push(&self, actor: &Actor, request: PushRequest) -> Result<PushOutcome> {
        let file =
            request.quarantine.as_ref().and_then(|quarantine| quarantine.pack_file()).map(|path| path.to_owned());
        let (mut request, mut upload, mut verdict) = (request, None, None);
        let pack = match file {
            None => PushPack::None,
            Some(path) => {
                let opened = blocking(move || open_pack(&path)).await.map_err(Error::internal)?;
                match opened.map_err(Error::internal)? {
                    (_, Some(bytes)) if bytes.len() <= CHUNK_BYTES => PushPack::Inline(bytes),
                    // On a thin line, other commits pass between chunks, and a broken connection costs only one.
                    (file, bytes) => {
                        // Validated before the upload: a push that is refused anyway is not replicated.
                        (request, verdict) = match self.validate_before_upload(actor, request).await? {
                            Ok((request, verdict)) => (request, Some(verdict)),
                            Err(refused) => return Ok(refused),
                        };
                        let id = match bytes {
                            Some(bytes) => self.writer(actor).upload(bytes).await?,
                            None => self.writer(actor).upload(tokio::fs::File::from_std(file)).await?,
                        };
                        upload = Some(id);
                        PushPack::Upload(id)
                    }
                }
            }
        };
        // With an outdated one, the objects would be checked once more in the queue, where other commits wait.
        let verdict = verdict.filter(|verdict| verdict.has_checked_push(&self.view(), &request.repo));
        let result = self.push_with(actor, PushJob { request, pack, verdict }).await;
        if let Some(id) = upload
            && !result.as_ref().is_ok_and(|outcome| outcome.refs.iter().any(|(_, result)| result.is_ok()))
        {
            self.writer(actor).abort_upload(id).await;
        }
        result
    }

    async fn push_with(&self, actor: &Actor, job: PushJob) -> Result<PushOutcome> {
        let forwarded = ForwardedPush::new(&job.request, &job.pack);
        if self.inner.proposer.raft.is_leader() {
            // Validated on the quarantine that the pack was received into.
            match self.enqueue(actor, |answer| Job::Push(Box::new(job), answer)).await {
                // The leadership has moved: the successor executes it.
                Err(Error::NotDone(_)) => {}
                done => return done,
            }
        }
        self.write(actor, Write::Push(Box::new(forwarded))).await?.pushed()
    }

    /// Validates a push before its pack is uploaded: returns it with the verdict, or the outcome if no ref can move.
    async fn validate_before_upload(
        &self,
        actor: &Actor,
        request: PushRequest,
    ) -> Result<std::result::Result<(PushRequest, Arc<Verdict>), PushOutcome>> {
        let (state, gate) = (self.inner.proposer.state.clone(), self.inner.options.limits.gate);
        let time_ms = self.inner.proposer.wall_ms();
        let actor = actor.clone();
        let validated = blocking(move || {
            let mut builder = BatchBuilder::new(state, gate, time_ms, actor)?;
            let validated = builder.validate_push(&request, None)?;
            Ok(if validated.moves_refs() {
                Ok((request, builder.verdict_on(&validated)))
            } else {
                Err(validated.outcome)
            })
        });
        validated.await.map_err(Error::internal)?
    }

    /// How long a write may take. The objects of an uploaded pack are checked, and stored by every server.
    pub(crate) fn write_timeout(&self, upload: Option<UploadId>) -> Duration {
        let bytes = upload.and_then(|id| self.inner.proposer.state.upload_bytes(id).ok()).unwrap_or(0);
        self.inner.options.limits.commit_timeout + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S)
    }

    /// Hands a job to the Committer and waits for its answer.
    pub(crate) async fn enqueue<T: Send>(
        &self,
        actor: &Actor,
        job: impl FnOnce(oneshot::Sender<Result<T>>) -> Job,
    ) -> Result<T> {
        self.ensure_writable()?;
        let stopping = || Error::NotDone("the server is stopping".into());
        let queue = locked(&self.inner.queue).clone().ok_or_else(stopping)?;
        let (answer, answered) = oneshot::channel();
        let job = job(answer);
        let timeout = self.write_timeout(job.upload());
        queue.submit(actor, job)?;
        drop(queue);
        match self.timing().within(timeout, answered).await {
            Ok(Ok(result)) => result,
            // Shutdown has aborted the Committer. The log may have the entry, and another leader may commit it.
            Ok(Err(_)) if locked(&self.inner.queue).is_none() => {
                Err(Error::Unavailable("the server has stopped; the commit may still happen".into()))
            }
            Ok(Err(_)) => Err(Error::Internal("the Committer dropped the request".into())),
            Err(_) => Err(Error::Unavailable("the commit timed out; it may still happen".into())),
        }
    }
}
