//! Compares what clients have followed with this cluster's history, and begins a new epoch.
//!
//! Invariant: nothing is called lost before this server has caught up with the leader.

use std::collections::BTreeMap;

use cluster::api::continuity::{NewEpoch, RevisionContinuity, TargetContinuity};
use cluster::api::epoch;
use cluster::sync::blocking;
use cluster::version::Feature;
use repos::Oid;

use super::Core;
use crate::actor::Actor;
use crate::entry::{Head, NodeName, Op, RepoName};
use crate::error::{Error, Result};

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
        replicated.require(Feature::Continuity)?;
        replicated.propose_simple(actor, Op::BeginEpoch { after }, "epoch", "").await?;
        let view = replicated.view();
        let revisions = view.repos.iter().map(|(name, repo)| (name.to_string(), repo.record.head.revision)).collect();
        let rollouts = view.rollouts.iter().filter_map(|(name, record)| record.pending(name));
        Ok(NewEpoch { epoch: view.epoch(), revisions, paused: rollouts.chain(view.reverts.pending()).collect() })
    }

    /// Whether the cluster remembers a target that it has given to a node.
    pub async fn compare_target(
        self,
        node: &NodeName,
        serial: u64,
        heads: &BTreeMap<RepoName, Head>,
    ) -> Result<TargetContinuity> {
        self.core.replicated().require(Feature::Continuity)?;
        let found = self.compare_target_here(node, serial, heads).await?;
        if found == TargetContinuity::default() {
            return Ok(found);
        }
        self.core.catch_up().await?;
        self.compare_target_here(node, serial, heads).await
    }

    async fn compare_target_here(
        self,
        node: &NodeName,
        serial: u64,
        heads: &BTreeMap<RepoName, Head>,
    ) -> Result<TargetContinuity> {
        let present = self.core.watches().target(node)?.record.serial;
        let lost = self.lacking(heads.clone()).await?;
        let went_back = serial > present || (!lost.is_empty() && epoch::of_serial(serial) == epoch::of_serial(present));
        let lost = lost.into_iter().map(|(repo, head)| (repo.to_string(), head.into())).collect();
        Ok(TargetContinuity { went_back, lost })
    }

    /// Whether a repository has a revision that a client has seen in this epoch.
    pub async fn compare_revision(
        self,
        repo: &RepoName,
        revision: u64,
        epoch: u64,
        commit: Option<Oid>,
    ) -> Result<RevisionContinuity> {
        let repos = self.core.repos();
        if repos.get_or_catch_up(repo).await?.head.revision < revision {
            self.core.catch_up().await?;
        }
        let common = repos.common_revision(repo, revision, epoch).min(repos.head(repo)?.revision);
        let resume = match common {
            0 => None,
            revision => Some(Head { revision, commit: repos.revision(repo, revision).await?.commit }),
        };
        let lost = common < revision || commit.zip(resume).is_some_and(|(commit, head)| commit != head.commit);
        Ok(RevisionContinuity { epoch: self.core.epoch(), lost, resume: resume.map(Into::into) })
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
