//! Takes a cluster of a lower [cluster version](ec_wire::version) to this release's.
//!
//! Until then this server only replicates and applies. It serves no request and proposes no change, so everything that it
//! writes has the old formats, and the old release can still open its data.
//!
//! Invariants: the version rises only if a majority of the voters has this release, and no server that answers has an
//! older one. All numbers up to this release's are raised in one entry, so a cluster never rests between two releases.
//!
//! Non-goal: the backup before the raise. The server program writes it, between [`Upgrade::check`] and [`Upgrade::raise`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use ec_wire::sync::locked;
use ec_wire::version::{FIRST, NEWEST};
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::commit::Propose as _;
use crate::core::health::HashesRequest;
use crate::core::{Core, Readiness, leadership};
use crate::entry::{Op, Outcome, RepoName, WayBackRecord};
use crate::error::{Error, Result};
use crate::state::View;

const CONVERTING: &str = "the leader saves a backup, and then converts the data; its log says how far it is";

/// The upgrade of the cluster, as this server takes part in it.
#[derive(Clone, Copy)]
pub struct Upgrade<'a> {
    core: &'a Core,
}

/// This server leads in a term, and may raise the version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    pub term: u64,
}

/// What the upgrade waits for, beside the leader.
#[derive(Default)]
pub(crate) struct Obstacles {
    /// The servers that were awaited at the last check.
    servers: Mutex<Option<String>>,
    /// Why this server could not save the way back when it last led.
    backup: Mutex<Option<String>>,
}

/// A member of the Raft group, or one that is joining.
struct Server {
    raft_id: u64,
    name: String,
    is_voter: bool,
    release: Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    Current,
    Older,
    /// The server does not answer.
    Unknown,
}

impl Core {
    pub fn upgrade(&self) -> Upgrade<'_> {
        Upgrade { core: self }
    }
}

impl Upgrade<'_> {
    /// Whether the replicated state has this release's version. A server that has just joined has no state yet.
    pub fn is_done(self) -> bool {
        self.core.view().version == NEWEST
    }

    /// Why this server serves no request and proposes no change. `None` unless the cluster has a lower version.
    pub fn refusal(self) -> Option<String> {
        self.core.view().needs_upgrade().then(|| self.obstacle().unwrap_or_else(|| CONVERTING.into()))
    }

    /// The readiness of a server in a cluster of a lower version.
    pub(crate) fn readiness(self) -> Option<Readiness> {
        if !self.core.view().needs_upgrade() {
            return None;
        }
        Some(self.obstacle().map_or_else(|| Readiness::Starting(CONVERTING.into()), Readiness::Upgrading))
    }

    fn obstacle(self) -> Option<String> {
        let obstacles = self.core.memory::<Obstacles>();
        let servers = locked(&obstacles.servers).clone();
        servers.or_else(|| locked(&obstacles.backup).clone())
    }

    /// Records why this server cannot save the way back, and lets another voter try it.
    pub async fn give_up(self, why: &str) {
        let why = format!("the upgrade waits, because the backup before it has failed: {why}");
        set_obstacle(&self.core.memory::<Obstacles>().backup, Some(why));
        // In turn, so that two voters which both fail do not keep the lead from a third.
        let mut voters = self.servers().await;
        voters.retain(|server| server.is_voter && server.release == Release::Current);
        let next = voters.iter().find(|voter| voter.raft_id > self.core.inner.raft_id).or(voters.first());
        let is_next = |id| next.is_some_and(|next| next.raft_id == id);
        leadership::transfer_away(&self.core.inner.proposer, "the backup before the upgrade has failed", is_next).await;
    }

    /// Asks the other servers for their releases, and hands the lead to an older one. Returns `Some` if this server is
    /// to raise the version.
    pub async fn check(self) -> Option<Due> {
        if !self.core.view().needs_upgrade() {
            return None;
        }
        let servers = self.servers().await;
        let awaited = awaited(&servers);
        let obstacle = &self.core.memory::<Obstacles>().servers;
        if !awaited.is_empty() {
            let why = format!("this server has a newer release, and waits for the upgrade of {}", awaited.join(", "));
            set_obstacle(obstacle, Some(why));
            let is_older = |id| servers.iter().any(|server| server.raft_id == id && server.release == Release::Older);
            leadership::transfer_away(&self.core.inner.proposer, "an older server can serve requests", is_older).await;
            return None;
        }
        set_obstacle(obstacle, None);
        let term = self.leading_term()?;
        // What earlier leaders have committed belongs into the backup, and may even be the raise.
        self.core.catch_up().await.ok()?;
        let is_due = self.leading_term() == Some(term) && self.core.view().needs_upgrade();
        is_due.then_some(Due { term })
    }

    /// Raises the cluster to this release's version. From then on, older servers refuse its log and its snapshots.
    pub async fn raise(self, due: Due) -> Result<()> {
        // Another leader may have accepted commits that the backup lacks.
        if self.leading_term() != Some(due.term) {
            return Err(Error::NotDone("the leader has changed meanwhile".into()));
        }
        let view = self.core.view();
        let members = view.member_ids().into_keys().collect();
        let global = view.head(&RepoName::global()).map_or(0, |head| head.revision);
        let outcomes = self.core.inner.proposer.propose(raises(view.version, &members, global), Vec::new()).await?;
        if let Some(Outcome::Refused(why)) = outcomes.into_iter().find(|outcome| *outcome != Outcome::Done) {
            return Err(Error::NotDone(why));
        }
        tracing::info!(from = view.version, to = NEWEST, "raised the cluster version");
        Ok(())
    }

    /// The record of the last raise, unless something has happened since that a backup from before must not undo.
    pub fn way_back(self) -> Result<Option<WayBackRecord>> {
        Ok(self.core.replicated().state().way_back()?)
    }

    /// Whether a raise that the leader of this term has proposed may still be applied here.
    pub fn may_follow_from(self, term: u64) -> bool {
        let view = self.core.view();
        view.version < NEWEST && view.applied.is_none_or(|applied| applied.leader_id.term <= term)
    }

    fn leading_term(self) -> Option<u64> {
        let metrics = self.core.inner.proposer.raft.metrics().borrow_watched().clone();
        metrics.state.is_leader().then_some(metrics.current_term)
    }

    async fn servers(self) -> Vec<Server> {
        let mut releases = BTreeMap::from([(self.core.inner.raft_id, Release::Current)]);
        let others = self.core.other_members();
        for (raft_id, answer) in self.core.self_check().fetch_hashes(&HashesRequest::default(), &others).await {
            let is_older = answer.known_version.unwrap_or(FIRST) < NEWEST;
            releases.insert(raft_id, if is_older { Release::Older } else { Release::Current });
        }
        let voters: BTreeSet<u64> = self.core.inner.proposer.raft.voter_ids().collect();
        let server = |(raft_id, name)| Server {
            raft_id,
            name,
            is_voter: voters.contains(&raft_id),
            release: releases.get(&raft_id).copied().unwrap_or(Release::Unknown),
        };
        self.core.view().member_ids().into_iter().map(server).collect()
    }
}

/// Logs a reason unless it was the last one, too.
fn set_obstacle(obstacle: &Mutex<Option<String>>, why: Option<String>) {
    let mut obstacle = locked(obstacle);
    if let Some(why) = &why
        && obstacle.as_ref() != Some(why)
    {
        tracing::warn!("{why}");
    }
    *obstacle = why;
}

/// The operations that raise a cluster from a version to this release's.
pub(crate) fn raises(from: u32, members: &BTreeSet<u64>, global: u64) -> Vec<Op> {
    (from + 1..=NEWEST).map(|version| Op::RaiseVersion { version, members: members.clone(), global }).collect()
}

/// Names the servers that have to be upgraded before the version may rise.
fn awaited(servers: &[Server]) -> Vec<String> {
    let voters = servers.iter().filter(|server| server.is_voter);
    let upgraded = voters.clone().filter(|voter| voter.release == Release::Current);
    let has_majority = upgraded.count() > voters.count() / 2;
    let mut names = Vec::new();
    for server in servers {
        match server.release {
            Release::Older => names.push(server.name.clone()),
            Release::Unknown if server.is_voter && !has_majority => {
                names.push(format!("{} (does not answer)", server.name));
            }
            Release::Unknown | Release::Current => {}
        }
    }
    names
}

impl View {
    /// Whether this is the state of a cluster, and has a lower version than this release.
    pub(crate) fn needs_upgrade(&self) -> bool {
        self.version < NEWEST && !self.cluster.is_empty()
    }

    /// The names of all servers by Raft id: those of the group, and those that are joining.
    pub(crate) fn member_ids(&self) -> BTreeMap<u64, String> {
        let group = self.membership.membership().nodes().map(|(id, node)| (*id, node.name.clone()));
        let recorded = self.members.values().map(|member| (member.raft_id, member.node.to_string()));
        group.chain(recorded).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Release::{Current, Older, Unknown};
    use super::*;

    fn awaited_of(voters: &[Release], learners: &[Release]) -> Vec<String> {
        let all = voters.iter().map(|release| (true, *release)).chain(learners.iter().map(|release| (false, *release)));
        let server =
            |(raft_id, (is_voter, release))| Server { raft_id, name: format!("n{raft_id}"), is_voter, release };
        awaited(&(1..).zip(all).map(server).collect::<Vec<_>>())
    }

    #[test]
    fn older_server_that_answers_is_awaited() {
        assert_eq!(awaited_of(&[Current, Older, Older], &[]), ["n2", "n3"]);
        assert_eq!(awaited_of(&[Current, Current, Older], &[]), ["n3"]);
        assert_eq!(awaited_of(&[Current], &[Older]), ["n2"]);
    }

    #[test]
    fn silent_servers_matter_only_without_a_majority() {
        assert!(awaited_of(&[Current], &[]).is_empty());
        assert!(awaited_of(&[Current, Current, Unknown], &[Unknown]).is_empty());
        assert_eq!(awaited_of(&[Current, Unknown], &[Current, Unknown]), ["n2 (does not answer)"]);
        assert_eq!(awaited_of(&[Current, Older, Unknown], &[]), ["n2", "n3 (does not answer)"]);
    }
}
