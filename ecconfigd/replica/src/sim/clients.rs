//! The clients: commits that race each other, linearizable reads, and retries under an idempotency key.
//!
//! A request goes to any node and may get no answer. Every commit has a unique message, by which it is found
//! again.

use std::collections::BTreeMap;

use bytes::Bytes;
use ec_wire::{RevisionSpec, version};
use lab::linear;
use openraft::{AsyncRuntime as _, ReadPolicy};
use repos::{Content, Oid, RefName, RepoPath, TreeChange};
use tokio::sync::oneshot;

use super::cluster::Simulation;
use super::history::{Ack, interval};
use super::mutants::{self, Mutant};
use super::node::Node;
use super::rng::Rng;
use super::runtime::{Scheduler, now, sleep_us};
use crate::actor::Actor;
use crate::commit::{CommitRequest, Job, NewRepo, RepoChange};
use crate::core::forward::Write;
use crate::entry::{
    Author, ChangeSet, Head, IdempotencyKey, NewRevision, Op, Outcome, RefUpdate, RepoName, RepoUpdate,
};
use crate::error::Error;
use crate::in_process::founding_ops;

/// How long a client waits for an answer.
pub(super) const CLIENT_TIMEOUT_MS: u64 = 700;

pub(super) fn repo(name: &str) -> RepoName {
    name.parse().expect("a good name")
}

pub(super) fn author() -> Author {
    Author { user: "sim".into(), name: "Sim".into(), email: "sim@test".into() }
}

/// The result of one attempt.
enum Answer {
    Done(BTreeMap<RepoName, (Head, bool)>),
    Rejected,
    /// This attempt certainly had no effect.
    NotExecuted,
    Unknown,
}

pub(super) struct Client {
    pub(super) sim: Simulation,
    pub(super) rng: Rng,
    number: u64,
    requests: u64,
}

impl Client {
    pub(super) fn new(sim: Simulation, number: u64) -> Client {
        let rng = Rng::new(sim.plan.seed).fork(1000 + number);
        Client { sim, rng, number, requests: 0 }
    }

    /// Sends requests until the run ends.
    pub(super) async fn run(mut self) {
        loop {
            let (low, high) = self.sim.plan.think_us;
            sleep_us(self.rng.between(low, high)).await;
            if self.sim.stopping() {
                return;
            }
            match self.rng.between(0, 9) {
                0..=2 => self.read().await,
                3 if !self.sim.plan.objects => self.chain().await,
                3..=5 if self.sim.plan.objects => self.push().await,
                _ => self.commit().await,
            }
        }
    }

    /// A message that no other commit has.
    pub(super) fn next_message(&mut self) -> String {
        self.requests += 1;
        format!("c{}-{}", self.number, self.requests)
    }

    pub(super) fn node(&mut self) -> Option<Node> {
        if self.rng.chance(600)
            && let Some(leader) = self.sim.leader()
        {
            return Some(leader);
        }
        let running = self.sim.running();
        self.rng.pick(&running).cloned()
    }

    /// Executes work on a node; `None` if it times out.
    pub(super) async fn call<T: Send + 'static>(
        &mut self,
        node: Node,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        sleep_us(self.sim.net().client_delay_us()).await;
        let (answer, answered) = oneshot::channel();
        let (scope, disk) = (node.scope.clone(), node.disk.clone());
        // The request must not keep the state of a crashed node open.
        drop(node);
        scope.spawn(async move {
            // A node out of service serves nothing.
            if disk.outage().is_none() {
                drop(answer.send(work.await));
            }
        });
        let timeout = std::time::Duration::from_millis(CLIENT_TIMEOUT_MS);
        let answer = Scheduler::timeout(timeout, answered).await.ok()?.ok();
        sleep_us(self.sim.net().client_delay_us()).await;
        answer
    }

    // ── reads ────────────────────────────────────────────────────────────────────────────────────────

    async fn read(&mut self) {
        let Some(node) = self.node() else { return };
        let name = repo("default");
        let invoked = now();
        let (raft, state, of) = (node.raft.clone(), node.state.clone(), name.clone());
        let head = self
            .call(node, async move {
                if !mutants::is_on(Mutant::StaleRead) {
                    raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
                }
                state.view().head(&of)
            })
            .await;
        let Some(head) = head.flatten() else { return };
        let op = linear::Op::read(head.revision, head.commit, interval(invoked, now()));
        self.sim.history(|history| {
            history.reads += 1;
            history.heads.push((name, op));
        });
    }

    // ── commits ──────────────────────────────────────────────────────────────────────────────────────

    /// Commits once; with a key, retries until there is an answer.
    async fn commit(&mut self) {
        let message = self.next_message();
        let key = self.rng.chance(600).then(|| message.clone());
        let tries = if key.is_some() { 4 } else { 1 };
        let (invoked, mut retried, mut unknown) = (now(), false, false);
        let mut request = None;
        for attempt in 0..tries {
            let Some(node) = self.node() else { break };
            let answer = if self.sim.plan.objects {
                // A retry is the same request, with the same base.
                if request.is_none() {
                    request = self.request(&node, &message, key.clone());
                }
                match request.clone() {
                    Some(request) => self.commit_objects(node, request).await,
                    None => Answer::Unknown,
                }
            } else {
                let change = self.change(&node, &message, key.clone(), &mut BTreeMap::new());
                self.propose(node, vec![change]).await.pop().unwrap_or(Answer::Unknown)
            };
            match answer {
                // Simulates a lost answer: the client retries a commit that succeeded.
                Answer::Done(heads) if key.is_some() && !retried && self.rng.chance(150) => {
                    self.acknowledged(&message, heads, invoked);
                    sleep_us(self.rng.between(1_000, 30_000)).await;
                    retried = true;
                }
                Answer::Done(heads) if retried => return self.check_retry(&message, &heads),
                Answer::Done(heads) => return self.acknowledged(&message, heads, invoked),
                // After a retry without an answer, an earlier attempt may still be in flight.
                Answer::Rejected if retried => {
                    return self.sim.fail(format!("{message} was committed, and its retry was rejected"));
                }
                Answer::Rejected if attempt == 0 => return self.rejected(&message),
                Answer::Rejected => break,
                answer => {
                    unknown |= matches!(answer, Answer::Unknown);
                    sleep_us(self.rng.between(1_000, 60_000)).await;
                }
            }
        }
        if retried {
            return;
        }
        if !unknown {
            return self.rejected(&message);
        }
        self.sim.trace(|| format!("{message} unknown"));
        self.sim.history(|history| history.unknown.extend([(message, invoked)]));
    }

    /// Proposes several change sets in one entry, each based on the one before.
    async fn chain(&mut self) {
        let Some(node) = self.node() else { return };
        let invoked = now();
        let mut heads = BTreeMap::new();
        let mut messages = Vec::new();
        let mut changes = Vec::new();
        for _ in 0..self.rng.between(2, 4) {
            let message = self.next_message();
            let key = self.rng.chance(300).then(|| message.clone());
            changes.push(self.change(&node, &message, key, &mut heads));
            messages.push(message);
        }
        let mut answers = self.propose(node, changes).await.into_iter();
        for message in messages {
            match answers.next().unwrap_or(Answer::Unknown) {
                Answer::Done(heads) => self.acknowledged(&message, heads, invoked),
                Answer::Rejected | Answer::NotExecuted => self.rejected(&message),
                Answer::Unknown => self.sim.history(|history| history.unknown.extend([(message, invoked)])),
            }
        }
    }

    fn acknowledged(&self, message: &str, heads: BTreeMap<RepoName, (Head, bool)>, invoked: std::time::Duration) {
        let answered = now();
        self.sim.trace(|| format!("{message} committed {heads:?}"));
        self.sim.history(|history| {
            history.requests += 1;
            for (repo, (head, moved)) in heads {
                if !moved {
                    continue;
                }
                let op = linear::Op::write(head.revision, head.commit, interval(invoked, answered));
                history.heads.push((repo.clone(), op));
                history.acks.push(Ack { repo, head, message: message.to_owned() });
            }
        });
    }

    /// A retry must get the first attempt's answer.
    fn check_retry(&self, message: &str, heads: &BTreeMap<RepoName, (Head, bool)>) {
        let first: Vec<_> = self.sim.history(|history| {
            let acks = history.acks.iter().filter(|ack| ack.message == message);
            acks.map(|ack| (ack.repo.clone(), ack.head)).collect()
        });
        let retried: Vec<_> =
            heads.iter().filter(|(_, (_, moved))| *moved).map(|(name, (head, _))| (name.clone(), *head)).collect();
        if first != retried {
            self.sim.fail(format!("{message} was answered {first:?}, and its retry {retried:?}"));
        }
    }

    fn rejected(&self, message: &str) {
        self.sim.trace(|| format!("{message} rejected"));
        self.sim.history(|history| {
            history.requests += 1;
            history.rejected.insert(message.to_owned());
        });
    }

    /// A change set on the refs that this node shows, or on those that earlier change sets of the entry
    /// leave.
    fn change(
        &mut self,
        node: &Node,
        message: &str,
        key: Option<String>,
        heads: &mut BTreeMap<(RepoName, RefName), Oid>,
    ) -> Op {
        let view = node.state.view();
        let mut names = vec![repo("default")];
        if self.rng.chance(200) {
            names.push(repo("global"));
        }
        let mut updates = Vec::new();
        for name in names {
            let refs = view.repos.get(&name).map(|repo| repo.refs.clone()).unwrap_or_default();
            let mut moves = vec![RefName::main()];
            if self.rng.chance(200) {
                let branch = format!("b{}", self.rng.between(0, 2));
                moves.push(RefName::branch(&branch).expect("a good name"));
            }
            let refs = moves.into_iter().map(|at| {
                let key = (name.clone(), at.clone());
                let old = heads.get(&key).or_else(|| refs.get(&at)).copied().unwrap_or(Oid::NULL);
                let new = self.oid();
                heads.insert(key, new);
                RefUpdate { name: at, old, new }
            });
            let refs = refs.collect();
            let path = if self.rng.chance(500) { "a/x" } else { "b/y" };
            let revision = NewRevision {
                author: "Sim <sim@test>".into(),
                message: message.to_owned(),
                paths: vec![path.to_owned()],
                paths_truncated: false,
            };
            updates.push(RepoUpdate { repo: name, refs, revision: Some(revision) });
        }
        let idempotency = key.map(|key| IdempotencyKey { user: "sim".into(), key, fingerprint: [7; 16] });
        Op::Change(ChangeSet { updates, unchanged: BTreeMap::new(), idempotency })
    }

    /// The id of an object that does not exist; the state does not check.
    fn oid(&mut self) -> Oid {
        let mut bytes = [1; 20];
        bytes[..8].copy_from_slice(&self.rng.next().to_be_bytes());
        bytes[8..16].copy_from_slice(&self.rng.next().to_be_bytes());
        Oid::from_bytes(bytes)
    }

    async fn propose(&mut self, node: Node, ops: Vec<Op>) -> Vec<Answer> {
        let (to, sim) = (node.clone(), self.sim.clone());
        let count = ops.len();
        let write = Write::Ops { ops, attachments: Vec::new() };
        let outcomes = match self.call(node, async move { to.submit(sim, write).await?.outcomes() }).await {
            Some(Ok(outcomes)) => outcomes,
            Some(Err(Error::NotDone(_))) => return (0..count).map(|_| Answer::NotExecuted).collect(),
            _ => return Vec::new(),
        };
        let answer = |outcome| match outcome {
            Outcome::Changed(heads) | Outcome::Replayed(heads) => Answer::Done(heads),
            _ => Answer::Rejected,
        };
        outcomes.into_iter().map(answer).collect()
    }

    /// A commit request as over the API, based on what this node shows.
    fn request(&mut self, node: &Node, message: &str, key: Option<String>) -> Option<CommitRequest> {
        let view = node.state.view();
        let mut names = vec![repo("default")];
        if self.rng.chance(200) {
            names.push(repo("global"));
        }
        let mut repos = BTreeMap::new();
        for name in names {
            let head = view.head(&name)?;
            let path = match self.rng.between(0, 3) {
                0 => "a/same".to_owned(),
                n => format!("{}/{message}", if n == 1 { "a" } else { "b" }),
            };
            let content = Content::Bytes(Bytes::from(format!("{message}\n")));
            let path = RepoPath::new(path).expect("a good path");
            let changes = vec![TreeChange::Put { path, mode: None, content }];
            repos.insert(name, RepoChange { base: RevisionSpec::Number(head.revision), changes });
        }
        Some(CommitRequest { idempotency_key: key, ..CommitRequest::new(author(), message.to_owned(), repos) })
    }

    /// Sends a commit through the node's Committer.
    async fn commit_objects(&mut self, node: Node, request: CommitRequest) -> Answer {
        let (to, sim) = (node.clone(), self.sim.clone());
        let write = Write::Commit(Box::new(request));
        let answer = self.call(node, async move { to.submit(sim, write).await?.committed() }).await;
        match answer {
            Some(Ok(answer)) => {
                let repos = answer.repos.into_iter();
                Answer::Done(repos.map(|(name, done)| (name, (done.head, done.changed))).collect())
            }
            Some(Err(Error::Conflict { .. } | Error::Refused { .. })) => Answer::Rejected,
            Some(Err(Error::NotDone(_))) => Answer::NotExecuted,
            Some(Err(Error::Internal(what))) => {
                self.sim.fail(format!("the Committer failed: {what}"));
                Answer::Unknown
            }
            Some(Err(_)) | None => Answer::Unknown,
        }
    }
}

/// Founds the cluster and creates the repositories through the leader; retries until they exist.
pub(super) async fn first_state(sim: &Simulation) -> bool {
    let mut client = Client::new(sim.clone(), 0);
    for _ in 0..200 {
        if sim.failure().is_some() {
            return false;
        }
        sleep_us(20_000).await;
        let Some(node) = sim.leader() else { continue };
        if node.state.view().repos.len() == 2 {
            assert_eq!(node.state.view().version, version::NEWEST, "the first entry raises the version");
            return true;
        }
        if node.state.view().cluster.is_empty() {
            let mut ops = founding_ops(&sim.machines().into_iter().collect());
            // Repositories with objects are created by the Committer.
            if !sim.plan.objects {
                let create = |name| Op::CreateRepo { repo: repo(name), head_ref: RefName::main() };
                ops.extend([create("default"), create("global")]);
            }
            client.propose(node, ops).await;
        } else {
            for name in ["default", "global"] {
                let new = NewRepo { repo: repo(name), author: author(), files: Vec::new(), key: None };
                let queue = node.queue.clone();
                let create = async move {
                    let (answer, answered) = oneshot::channel();
                    drop(queue.submit(&Actor::Server, Job::Create(Box::new(new), answer)));
                    drop(queue);
                    drop(answered.await);
                };
                client.call(node.clone(), create).await;
            }
        }
    }
    sim.fail("the repositories could not be created".into());
    false
}
