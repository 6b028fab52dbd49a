//! Pushes: a pack that a client built goes through a quarantine and is replicated in the entry or, before it,
//! in chunks.
//!
//! A push updates `main`, a branch or both, as a fast-forward or not. `invariants/push_results_match_log.rs`
//! compares the results that clients got with the log.

use std::time::Duration;

use bytes::Bytes;
use lab::linear;
use repos::{Content, Draft, NewCommit, Oid, PackLimits, Reader, RefName, RepoPath, Signature, TreeChange};
use tokio::sync::oneshot;

use super::clients::{Client, author, repo};
use super::cluster::Simulation;
use super::history::{Ack, Push, interval};
use super::node::Node;
use super::runtime::now;
use crate::actor::Actor;
use crate::commit::{ChunkSource, Job, Propose as _, PushCommand, PushJob, PushOutcome, PushPack, PushRequest};
use crate::core::forward::{ForwardedPush, Write};
use crate::entry::RepoName;
use crate::error::{Error, Result};

/// A push as the client built it.
struct BuiltPush {
    pack: Option<Bytes>,
    commands: Vec<PushCommand>,
    /// The message of the newest commit, if the push updates `main`.
    message: Option<String>,
}

/// Splits a pack into smaller chunks than a real upload has: the packs here are small.
struct SmallChunks {
    pack: Bytes,
    chunk_bytes: usize,
}

impl ChunkSource for SmallChunks {
    async fn chunk(&mut self, offset: u64, bytes: usize) -> Result<Bytes> {
        self.pack.chunk(offset, bytes.min(self.chunk_bytes)).await
    }
}

impl Client {
    /// Pushes once to a node, based on what that node shows.
    pub(super) async fn push(&mut self) {
        let Some(node) = self.node().filter(|node| node.disk.outage().is_none()) else { return };
        let name = repo("default");
        let label = self.next_message();
        let built = self.build(&node, &name, &label);
        let push = match built {
            Ok(Some(push)) => push,
            Ok(None) => return,
            Err(what) => return self.sim.fail(format!("n{} cannot read its own repository: {what}", node.id)),
        };
        let atomic = self.rng.chance(500);
        let chunk_bytes = if self.rng.chance(500) { Some(self.rng.between(100, 900) as usize) } else { None };
        let (commands, message, invoked) = (push.commands.clone(), push.message.clone(), now());
        let request = PushToSend { repo: name.clone(), push, atomic, chunk_bytes };
        let (to, sim) = (node.clone(), self.sim.clone());
        let answer = self.call(node, request.push(to, sim)).await;
        self.record(&label, name, commands, message, invoked, answer);
    }

    /// Builds commits for `main` or a branch, or the deletion of a branch. `None` if there is no branch to
    /// delete.
    fn build(&mut self, node: &Node, name: &RepoName, label: &str) -> repos::Result<Option<BuiltPush>> {
        let view = node.state.view();
        let Some(shown) = view.repos.get(name) else { return Ok(None) };
        let at = |name: &RefName| shown.refs.get(name).copied().unwrap_or(Oid::NULL);
        let branch = RefName::branch(&format!("b{}", self.rng.between(0, 2))).expect("a good name");
        let (to_main, to_branch) = match self.rng.between(0, 9) {
            0..=4 => (true, false),
            5..=6 => (true, true),
            7..=8 => (false, true),
            _ if at(&branch).is_null() => return Ok(None),
            _ => {
                let deletion = PushCommand { name: branch.clone(), old: at(&branch), new: Oid::NULL };
                return Ok(Some(BuiltPush { pack: None, commands: vec![deletion], message: None }));
            }
        };
        let mut draft = Draft::new(&shown.store)?;
        let mut tip = shown.record.head.commit;
        for number in 0..self.rng.between(1, 3) {
            tip = self.commit_on(&mut draft, tip, &format!("{label}.{number}"))?;
        }
        let message = Reader::commit(&draft, tip)?.message;
        let mut commands = Vec::new();
        for (wanted, name) in [(to_main, RefName::main()), (to_branch, branch)] {
            if wanted {
                commands.push(PushCommand { old: at(&name), name, new: tip });
            }
        }
        let pack = draft.pack_of(&[tip])?.map(Bytes::from);
        Ok(Some(BuiltPush { pack, commands, message: to_main.then_some(message) }))
    }

    fn commit_on(&mut self, draft: &mut Draft, parent: Oid, message: &str) -> repos::Result<Oid> {
        let tree = if parent.is_null() { Oid::EMPTY_TREE } else { draft.tree_of(parent)? };
        let path = match self.rng.between(0, 2) {
            0 => "a/pushed".to_owned(),
            1 => "b/pushed".to_owned(),
            _ => format!("a/{message}"),
        };
        // Incompressible text, so that packs have some size.
        let noise: String = (0..self.rng.between(1, 20)).map(|_| format!("{:x}", self.rng.next())).collect();
        let content = Content::Bytes(Bytes::from(format!("{message} {noise}\n")));
        let put = TreeChange::Put { path: RepoPath::new(path).expect("a good path"), mode: None, content };
        let tree = draft.apply(tree, &[put]).expect("no path conflicts here");
        let who = Signature { name: "Sim".into(), email: "sim@test".into(), time_s: 5, offset_min: 0 };
        let parents = if parent.is_null() { Vec::new() } else { vec![parent] };
        draft.commit(&NewCommit { tree, parents, author: who.clone(), committer: who, message: message.to_owned() })
    }

    /// Records the result of a push.
    fn record(
        &mut self,
        label: &str,
        repo: RepoName,
        commands: Vec<PushCommand>,
        message: Option<String>,
        invoked: Duration,
        answer: Option<Result<PushOutcome>>,
    ) {
        let outcome = match answer {
            Some(Ok(outcome)) => outcome,
            Some(Err(Error::Internal(what))) => return self.sim.fail(format!("a push failed: {what}")),
            Some(Err(_)) | None => {
                self.sim.trace(|| format!("push {label} unknown"));
                let message = message.unwrap_or_default();
                return self.sim.history(|history| history.unknown.extend([(message, invoked)]));
            }
        };
        self.sim.trace(|| format!("push {label} {:?}", outcome.refs));
        let moved = outcome.head;
        let main_rejected = outcome.refs.iter().any(|(name, result)| *name == RefName::main() && result.is_err());
        self.sim.history(|history| {
            history.requests += 1;
            if let (Some(head), Some(message)) = (moved, &message) {
                let op = linear::Op::write(head.revision, head.commit, interval(invoked, now()));
                history.heads.push((repo.clone(), op));
                history.acks.push(Ack { repo: repo.clone(), head, message: message.clone() });
            }
            if main_rejected {
                history.rejected.extend(message);
            }
            history.pushes.push(Push { repo, commands, results: outcome.refs });
        });
    }
}

/// A push request on its way to the server.
struct PushToSend {
    repo: RepoName,
    push: BuiltPush,
    atomic: bool,
    /// Uploaded in chunks of this size; otherwise inline.
    chunk_bytes: Option<usize>,
}

impl PushToSend {
    /// The server's part: from the quarantine to the result.
    async fn push(self, node: Node, sim: Simulation) -> Result<PushOutcome> {
        let proposer = node.proposer.clone();
        let PushToSend { repo, push, atomic, chunk_bytes } = self;
        let store = proposer.state.view().repos.get(&repo).map(|repo| repo.store.clone());
        let store = store.ok_or_else(|| Error::no_repo(&repo))?;
        let (mut quarantine, mut pack, mut upload) = (None, PushPack::None, None);
        if let Some(bytes) = push.pack {
            let mut received = store.quarantine().map_err(Error::internal)?;
            received.receive(&mut bytes.as_ref(), &PackLimits::default()).map_err(Error::internal)?;
            quarantine = Some(received);
            pack = match chunk_bytes {
                None => PushPack::Inline(bytes),
                Some(chunk_bytes) => {
                    let id = proposer.upload(SmallChunks { pack: bytes, chunk_bytes }).await?;
                    upload = Some(id);
                    PushPack::Upload(id)
                }
            };
        }
        let request = PushRequest { repo, author: author(), commands: push.commands, atomic, quarantine };
        let leads = proposer.raft.is_leader();
        let result = if leads {
            // Validated on the quarantine that the pack was received into.
            let (answer, answered) = oneshot::channel();
            let submitted = node
                .queue
                .submit(&Actor::Server, Job::Push(Box::new(PushJob { request, pack, verdict: None }), answer));
            drop(node);
            submitted?;
            answered.await.map_err(|_| Error::Unavailable("no answer".into()))?
        } else {
            let write = Write::Push(Box::new(ForwardedPush::new(&request, &pack)));
            node.submit(sim, write).await?.pushed()
        };
        if let Some(id) = upload
            && !result.as_ref().is_ok_and(|outcome| outcome.refs.iter().any(|(_, result)| result.is_ok()))
        {
            proposer.abort_upload(id).await;
        }
        result
    }
}
