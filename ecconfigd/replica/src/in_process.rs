//! A leader without Raft, a network or a clock of its own, for simulations: the real state, Committer and rollouts, on
//! entries that are applied at once. The agent's simulation is in another crate, so this is no test module.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use config_plan::gate::GateLimits;
use ec_wire::changes::{ChangesRequest, NodeChanges};
use ec_wire::report::Report;
use ec_wire::{AgentTarget, RetryRequest, Revert, RevisionSpec, version};
use openraft::EntryPayload;
use repos::{RefName, TreeChange};

use crate::commit::{BatchBuilder, CommitRequest, Decision, RepoChange};
use crate::entry::{
    ActorRecord, Author, NodeKind, NodeName, NodeRecord, Op, Outcome, Proposal, RepoName, ReportRecord, SnapshotFile,
    Stop,
};
use crate::error::{Error, Result};
use crate::raft::{Entry, log_id};
use crate::revisions::{Heads, changed_services, node_changes, reverts};
use crate::rollout::{
    Baseline, Outages, Work, abort, announcement, assignment, confirm, meant, next, observe, pause, promote, resume,
    retry,
};
use crate::state::{State, View};
use crate::verdict::effects::{Effects, KnownEffects};
use crate::verdict::evidence::{AGENT, Contacts, follow_uptime};

/// More steps than any event can cause.
const MAX_STEPS: usize = 60;

pub struct Leader {
    state: Arc<State>,
    effects: KnownEffects,
    index: u64,
    pub clock_ms: u64,
    /// The nodes whose agents are connected.
    pub heard: BTreeSet<NodeName>,
    /// The users who could not have made the commits of others.
    pub limited: BTreeSet<String>,
}

impl Leader {
    /// A cluster with these repositories, in an empty directory.
    pub fn new(dir: &Path, repos: &[RepoName]) -> Result<Leader> {
        Self::at_version(dir, repos, version::NEWEST)
    }

    pub(crate) fn at_version(dir: &Path, repos: &[RepoName], version: u32) -> Result<Leader> {
        let mut leader = Leader {
            state: State::open(dir, 10)?,
            effects: KnownEffects::default(),
            index: 0,
            clock_ms: 0,
            heard: BTreeSet::new(),
            limited: BTreeSet::new(),
        };
        let mut ops = founding_ops(&BTreeSet::new());
        ops.retain(|op| !matches!(op, Op::RaiseVersion { version: raised, .. } if *raised > version));
        ops.extend(repos.iter().map(|repo| Op::CreateRepo { repo: repo.clone(), head_ref: RefName::main() }));
        leader.apply(ops, Vec::new())?;
        Ok(leader)
    }

    pub fn view(&self) -> Arc<View> {
        self.state.view()
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Commits one file on the newest revision.
    #[cfg(test)]
    pub(crate) fn commit_as(&mut self, author: Author, repo: &str, path: &str, text: &str) -> Result<()> {
        let repo: RepoName = repo.parse().map_err(Error::internal)?;
        let base = RevisionSpec::Number(self.view().head(&repo).map_or(0, |head| head.revision));
        let changes = vec![crate::core::tests::put(path, text)];
        self.request(&CommitRequest::new(author, "Change".into(), [(repo, RepoChange { base, changes })].into()))
    }

    pub fn enrol(&mut self, name: NodeName, subcluster: RepoName) -> Result<()> {
        let (raft_id, address, certificates) = (None, None, Vec::new());
        let record =
            NodeRecord { name, subcluster, kind: NodeKind::Client, raft_id, address, joined_time_ms: 0, certificates };
        self.apply(vec![Op::RegisterNode { record, token: None }], Vec::new())
    }

    /// Commits changes that were made on the revision `base`. With `confirm_ms` they need a confirmation.
    pub fn commit(
        &mut self,
        user: &str,
        (repo, base): (&RepoName, u64),
        changes: Vec<TreeChange>,
        message: &str,
        confirm_ms: Option<u64>,
    ) -> Result<()> {
        let author = Author { user: user.into(), name: user.into(), email: format!("{user}@c") };
        let key = format!("request {}", self.index);
        if let Some(within_ms) = confirm_ms {
            let announcement = announcement(&self.view(), &author, &key, within_ms);
            self.apply(vec![Op::Announce { announcement, is_withdrawn: false }], Vec::new())?;
        }
        let repos = [(repo.clone(), RepoChange { base: RevisionSpec::Number(base), changes })].into();
        self.request(&CommitRequest { idempotency_key: Some(key), ..CommitRequest::new(author, message.into(), repos) })
    }

    /// `eccfg confirm` without arguments. Returns the revisions that it has confirmed.
    pub fn confirm(&mut self, user: &str) -> Result<BTreeMap<RepoName, u64>> {
        let view = self.view();
        let Some(found) = meant(&view, user, |_| true)? else { return Ok(BTreeMap::new()) };
        let (ops, confirmed) = confirm(&self.state, &view, found)?;
        let effects = Effects { state: &self.state, known: &self.effects };
        let stages_of = |repo: &RepoName, revision| crate::rollout::stages(&self.state, &view, repo, revision);
        effects.check_confirmable(&confirmed.revisions, &self.contacts(), stages_of)?;
        self.apply(ops, Vec::new())?;
        Ok(confirmed.revisions)
    }

    /// Returns the revisions that it pins.
    pub fn abort(
        &mut self,
        user: &str,
        repo: &RepoName,
        revision: Option<u64>,
    ) -> Result<BTreeMap<RepoName, Vec<u64>>> {
        let (ops, aborted) = abort(&self.state, &self.view(), repo, revision, user)?;
        self.apply(ops, Vec::new())?;
        Ok(aborted)
    }

    /// Returns false if no rollout is running.
    pub fn pause(&mut self, user: &str, repo: &RepoName) -> Result<bool> {
        let ops = pause(&self.state, &self.view(), repo, user);
        let is_running = !ops.is_empty();
        self.apply(ops, Vec::new())?;
        Ok(is_running)
    }

    pub fn resume(&mut self, repo: &RepoName) -> Result<()> {
        self.apply(resume(&self.state, &self.view(), repo), Vec::new())
    }

    pub fn promote(&mut self, repo: &RepoName) -> Result<()> {
        self.apply(promote(&self.state, &self.view(), repo), Vec::new())
    }

    pub fn retry(&mut self, repo: &RepoName) -> Result<()> {
        let (ops, _) = retry(&self.state, &self.view(), repo, &RetryRequest::default());
        self.apply(ops, Vec::new())
    }

    /// Replaces the stops of a subcluster.
    pub fn set_stops(&mut self, subcluster: &RepoName, stops: Vec<Stop>) -> Result<()> {
        self.apply(vec![set_stops(&self.view(), subcluster, &stops)], Vec::new())
    }

    /// Confirms all commits that nodes have.
    pub fn confirm_all(&mut self) -> Result<()> {
        for found in self.view().rollouts.values().flat_map(|record| record.waiting()) {
            if let Ok((ops, _)) = confirm(&self.state, &self.view(), found) {
                self.apply(ops, Vec::new())?;
            }
        }
        Ok(())
    }

    /// Returns the replicated state as a snapshot.
    pub fn back_up(&self) -> Result<Vec<u8>> {
        let mut snapshot = Vec::new();
        self.state.copy()?.write(&mut snapshot)?;
        Ok(snapshot)
    }

    /// Returns to a snapshot of [`back_up`](Self::back_up), and begins a new epoch. The objects of the lost commits stay in
    /// the stores, so that a simulation can still read what its nodes run.
    pub fn restore(&mut self, snapshot: &[u8]) -> Result<()> {
        let lost_epoch = self.view().epoch();
        let mut file = tempfile::tempfile().map_err(Error::internal)?;
        file.write_all(snapshot).map_err(Error::internal)?;
        self.state.install_snapshot(SnapshotFile { file })?;
        self.index = self.view().applied_index();
        self.apply(vec![Op::BeginEpoch { after: lost_epoch, renumbers: false }], Vec::new())
    }

    pub fn report(&mut self, node: &NodeName, report: &Report) -> Result<()> {
        let previous = self.state.report(node, AGENT)?.and_then(|stored| Report::from_stored(&stored.json));
        let mut report = report.clone();
        follow_uptime(&mut report, previous.as_ref(), self.clock_ms);
        let json = serde_json::to_vec(&report).map_err(Error::internal)?;
        let record = ReportRecord { node: node.clone(), program: report.progress.program.clone(), json };
        self.apply(vec![Op::PutReport(record)], Vec::new())
    }

    pub fn target(&self, node: &NodeName) -> Option<AgentTarget> {
        let view = self.view();
        assignment(&view, &view.nodes.get(node)?.subcluster, node, self.clock_ms)
    }

    pub fn reverts(&self, repo: &RepoName, range: (u64, u64)) -> Result<Vec<Revert>> {
        reverts(&self.state, &self.view(), repo, range)
    }

    pub fn changes(&self, node: &NodeName, request: &ChangesRequest) -> Result<NodeChanges> {
        let view = self.view();
        let record = &view.nodes[node];
        let compare = |before: &Heads, after: &Heads| changed_services(&self.state, &view, record, before, after);
        node_changes(&self.state, &view, record, request, compare)
    }

    pub fn revision(&self, repo: &RepoName, revision: u64) -> Result<Option<crate::entry::RevisionRecord>> {
        Ok(self.state.revision(repo, revision)?)
    }

    /// Takes all steps that are due.
    pub fn lead(&mut self) -> Result<()> {
        let mut baselines = BTreeMap::new();
        for _ in 0..MAX_STEPS {
            let view = self.view();
            let mut observed = observe(&self.state, &view, || self.contacts())?;
            observed.clock_ms = self.clock_ms;
            observed.baselines.clone_from(&baselines);
            match next(&self.state, &view, &observed, &|committer, _| !self.limited.contains(&committer.user))? {
                None => return Ok(()),
                Some(Work::Propose(ops)) => self.apply(ops, Vec::new())?,
                // Its nodes take no commands.
                Some(Work::Probe(subcluster, _)) => {
                    baselines.insert(subcluster, Baseline::Probed { failed: Outages::new() });
                }
            }
        }
        Err(Error::Internal("the leader's decisions do not converge".into()))
    }

    fn contacts(&self) -> Contacts {
        let ago = self.heard.iter().map(|node| (node.clone(), Duration::ZERO)).collect();
        Contacts { ago, ..Contacts::default() }
    }

    fn request(&mut self, request: &CommitRequest) -> Result<()> {
        let mut builder =
            BatchBuilder::new(self.state.clone(), GateLimits::default(), self.clock_ms, crate::actor::Actor::Server)?;
        if let Decision::Answered(answer) = builder.commit(request, None) {
            return answer.map(drop);
        }
        let mut batch = builder.finish()?;
        // There are no accounts, so the Committer has not named the user.
        let committer = ActorRecord { user: request.author.user.clone(), ..ActorRecord::default() };
        let change = batch.ops.iter().position(|op| matches!(op, Op::Change(_))).unwrap_or_default();
        batch.ops.insert(change, Op::By(committer));
        self.apply(batch.ops, batch.attachments)
    }

    pub(crate) fn apply(&mut self, ops: Vec<Op>, attachments: Vec<bytes::Bytes>) -> Result<()> {
        self.index += 1;
        let proposal = Proposal { clock_ms: self.clock_ms, time_ms: self.clock_ms, ops, attachments };
        let entry = Entry { log_id: log_id(1, 1, self.index), payload: EntryPayload::Normal(proposal.encode()) };
        let outcomes = self.state.apply(&[entry])?.into_iter().flat_map(|applied| applied.0);
        match outcomes.into_iter().find(|outcome| !matches!(outcome, Outcome::Done | Outcome::Changed(_))) {
            Some(refusal) => Err(Error::Internal(format!("{refusal:?}"))),
            None => Ok(()),
        }
    }
}

/// Returns the operation that gives a subcluster these stops.
pub(crate) fn set_stops(view: &View, subcluster: &RepoName, stops: &[Stop]) -> Op {
    let mut record = Box::new(view.rollouts[subcluster].as_ref().clone());
    record.stops = stops.to_vec();
    let stable = view.targets[subcluster].record.repos.clone();
    Op::SetRollouts { subcluster: subcluster.clone(), expected: record.version, record, stable }
}

/// Returns the operations with which the first entry of a simulated cluster begins: its name, and the raises to the newest
/// version. `members` are the ids of the Raft group.
pub(crate) fn founding_ops(members: &BTreeSet<u64>) -> Vec<Op> {
    let mut ops = vec![Op::InitCluster { cluster: "c".into() }];
    ops.extend(crate::lifecycle::upgrade::raises(version::FIRST, members, 0));
    ops
}
