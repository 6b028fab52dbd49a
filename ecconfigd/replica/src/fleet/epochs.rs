//! Compares what clients have followed with this cluster's history, and begins a new epoch.
//!
//! Invariant: nothing is called lost before this server has caught up with the leader.

use std::collections::BTreeMap;

use ec_wire::continuity::{FollowedTarget, NewEpoch, RevisionContinuity, TargetContinuity};
use ec_wire::epoch;
use ec_wire::sync::blocking;
use repos::Oid;

use crate::actor::Actor;
use crate::core::Core;
use crate::entry::{Head, NodeName, Op, RepoName};
use crate::error::{Error, Result};
use crate::rollout::waiting_in;

/// Epochs count minutes, and run ahead of the clock when several begin in one. A history that a restore has replaced
/// counts as its neighbour within so many minutes. That bounds what a node with a wrong clock can cause.
const NEIGHBOUR_MINUTES: u64 = 10;

#[derive(Clone, Copy)]
pub struct Epochs<'a> {
    core: &'a Core,
}

impl Core {
    pub fn epochs(&self) -> Epochs<'_> {
        Epochs { core: self }
    }
}

impl Epochs<'_> {
    /// Begins an epoch that is also later than `after`, which nodes may have seen.
    pub async fn begin(self, actor: &Actor, after: u64) -> Result<NewEpoch> {
        let replicated = self.core.replicated();
        replicated.propose_simple(actor, Op::BeginEpoch { after, renumbers: false }, "epoch", "").await?;
        let view = replicated.view();
        let revisions = view.repos.iter().map(|(name, repo)| (name.to_string(), repo.record.head.revision)).collect();
        let paused = view.rollouts.iter().flat_map(|(name, record)| record.pending(name)).collect();
        Ok(NewEpoch { epoch: view.epoch(), revisions, paused })
    }

    /// Whether the cluster remembers a target that it has given to a node.
    pub async fn compare_target(
        self,
        node: &NodeName,
        followed: &FollowedTarget,
        heads: &BTreeMap<RepoName, Head>,
    ) -> Result<TargetContinuity> {
        let found = self.compare_target_here(node, followed, heads).await?;
        if found == TargetContinuity::default() {
            return Ok(found);
        }
        self.core.catch_up().await?;
        let found = self.compare_target_here(node, followed, heads).await?;
        if !found.went_back || !self.was_replaced(followed) {
            return Ok(found);
        }
        let renumber = Op::BeginEpoch { after: epoch::of_serial(followed.serial), renumbers: true };
        self.core.replicated().propose_simple(&Actor::Server, renumber, "epoch", "").await?;
        self.compare_target_here(node, followed, heads).await
    }

    /// Whether a target is from just before the last restore, which could not know its epoch and took no higher one.
    /// The operator has decided against that history already.
    fn was_replaced(self, followed: &FollowedTarget) -> bool {
        let view = self.core.view();
        let Some(restore) = view.restores.last() else { return false };
        let time_ms = restore.restored_time_ms;
        let epochs = restore.epoch..epoch::next(time_ms, 0) + NEIGHBOUR_MINUTES;
        let times = time_ms.saturating_sub(NEIGHBOUR_MINUTES * 60_000)..time_ms;
        epochs.contains(&epoch::of_serial(followed.serial)) && times.contains(&followed.received_ms)
    }

    async fn compare_target_here(
        self,
        node: &NodeName,
        followed: &FollowedTarget,
        heads: &BTreeMap<RepoName, Head>,
    ) -> Result<TargetContinuity> {
        let present = self.core.watches().target(node)?.record.serial;
        let lost = self.lacking(heads.clone()).await?;
        let view = self.core.view();
        let waits_again = |repo: &RepoName| {
            let mut confirmed = followed.confirmed.get(repo.as_str()).into_iter().flatten();
            confirmed.any(|revision| waiting_in(&view, repo, *revision).is_some_and(|waiting| !waiting.was_withheld))
        };
        let has_forgotten = !lost.is_empty() || heads.keys().any(waits_again);
        let is_same_epoch = epoch::of_serial(followed.serial) == epoch::of_serial(present);
        let went_back = followed.serial > present || (has_forgotten && is_same_epoch);
        let lost = lost.into_iter().map(|(repo, head)| (repo.to_string(), head.into())).collect();
        Ok(TargetContinuity { went_back, lost })
    }

    /// Whether a repository has a revision that a client has seen in this epoch. `time_ms` is a time at which that
    /// revision was the newest.
    pub async fn compare_revision(
        self,
        repo: &RepoName,
        revision: u64,
        epoch: u64,
        commit: Option<Oid>,
        time_ms: Option<u64>,
    ) -> Result<RevisionContinuity> {
        let repos = self.core.repos();
        if repos.get_or_catch_up(repo).await?.head.revision < revision {
            self.core.catch_up().await?;
        }
        let mut common = repos.common_revision(repo, revision, epoch).min(repos.head(repo)?.revision);
        if let Some(commit) = commit.filter(|_| common == revision && revision > 0)
            && repos.revision(repo, revision).await?.commit != commit
        {
            common -= 1;
        }
        let lost = common < revision;
        // Servers that went back do not know where. But all that they have committed since is newer than what is lost.
        let until_ms = time_ms.filter(|_| lost).unwrap_or(u64::MAX);
        let (core, name) = (self.core.clone(), repo.clone());
        let resume = blocking(move || core.epochs().newest_until(&name, common, until_ms));
        let resume = resume.await.map_err(Error::internal)??;
        let view = self.core.view();
        let is_replaced =
            view.restores.last().is_some_and(|last| last.epoch > epoch || last.restored_time_ms > until_ms);
        Ok(RevisionContinuity {
            epoch: view.epoch(),
            lost,
            taken_back: lost && is_replaced,
            resume: resume.map(Into::into),
        })
    }

    /// The newest revision up to this number and this time. Blocks.
    fn newest_until(self, repo: &RepoName, highest: u64, time_ms: u64) -> Result<Option<Head>> {
        for revision in (1..=highest).rev() {
            let record = self.core.repos().revision_record(repo, revision)?;
            if record.time_ms <= time_ms {
                return Ok(Some(Head { revision, commit: record.commit }));
            }
        }
        Ok(None)
    }

    /// Whether a repository has a commit, on any branch. Blocks.
    pub fn has_commit(self, repo: &RepoName, commit: Oid) -> bool {
        let store = self.core.repos().store(repo).ok();
        store.is_some_and(|store| store.reader().is_ok_and(|reader| reader.contains(commit)))
    }

    async fn lacking(self, heads: BTreeMap<RepoName, Head>) -> Result<BTreeMap<RepoName, Head>> {
        let state = self.core.inner.proposer.state.clone();
        Ok(blocking(move || state.lacking(heads)).await.map_err(Error::internal)??)
    }
}
