//! What a member has applied, in a form that another member can look up in its own history.
//!
//! A log id is not enough: a majority that went back uses its terms and indexes a second time. The running hash is
//! too much, because it also differs after damage, which `core/health/` repairs without a new Raft id.

use std::collections::BTreeMap;
use std::io;

use openraft::EntryPayload;
use openraft::storage::RaftLogReader;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Guard;
use crate::entry::{Head, RepoName};
use crate::raft::{LogId, TypeConfig};

/// A command begins with its leader's clocks, which tell it from those of any other history.
const FINGERPRINT_BYTES: usize = 1024;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub applied: Option<LogId>,
    /// Of that entry, unless the log was compacted.
    fingerprint: Option<String>,
    /// Each with the creation time of its repository, since a name can be used again.
    heads: BTreeMap<RepoName, (Head, u64)>,
}

impl Position {
    /// The heads that this member's repositories lack.
    pub(super) async fn lost_heads(&self, guard: &Guard) -> io::Result<BTreeMap<RepoName, Head>> {
        let heads: Vec<_> = self.heads.iter().map(|(repo, (head, _))| (repo.clone(), *head)).collect();
        guard.lacking(heads).await
    }
}

/// Whether no log can have both entries.
pub(super) fn contradict(one: LogId, other: LogId) -> bool {
    one.index.cmp(&other.index) != one.cmp(&other)
}

impl Guard {
    /// This member's position, with at most so many heads.
    pub(super) async fn position(&self, max_heads: usize) -> io::Result<Position> {
        let view = self.state.view();
        let Some(applied) = view.applied else { return Ok(Position::default()) };
        let entry = self.entry_at(applied.index).await?.filter(|(id, _)| *id == applied);
        let repos = view.repos.iter().take(max_heads);
        let heads = repos.map(|(name, repo)| (name.clone(), (repo.record.head, repo.record.created_time_ms))).collect();
        Ok(Position { applied: Some(applied), fingerprint: entry.map(|(_, fingerprint)| fingerprint), heads })
    }

    /// Whether another member has applied something that is not in this one's history. Of two members, the one that
    /// has applied more can tell.
    pub(super) async fn differs_from(&self, other: &Position) -> io::Result<bool> {
        let view = self.state.view();
        let (Some(own), Some(theirs)) = (view.applied, other.applied) else { return Ok(false) };
        if contradict(own, theirs) || own.index < theirs.index {
            return Ok(contradict(own, theirs));
        }
        // Below a snapshot that was just installed, the log may still have entries that were never committed.
        if self.entry_at(own.index).await?.is_some_and(|(id, _)| id == own)
            && let Some((id, fingerprint)) = self.entry_at(theirs.index).await?
            && (id != theirs || other.fingerprint.as_ref().is_some_and(|other| *other != fingerprint))
        {
            return Ok(true);
        }
        let mut heads = Vec::new();
        for (name, (head, created_ms)) in &other.heads {
            let record = view.repos.get(name).map(|repo| &repo.record);
            if record.is_some_and(|record| record.created_time_ms == *created_ms && record.head != *head) {
                heads.push((name.clone(), *head));
            }
        }
        let lacking = self.lacking(heads).await?;
        // A repository may have been deleted meanwhile.
        let now = self.state.view();
        let is_same = |name| now.repos.get(name).is_some_and(|repo| repo.record.created_time_ms == other.heads[name].1);
        Ok(lacking.keys().any(is_same))
    }

    async fn lacking(&self, heads: Vec<(RepoName, Head)>) -> io::Result<BTreeMap<RepoName, Head>> {
        if heads.is_empty() {
            return Ok(BTreeMap::new());
        }
        let state = self.state.clone();
        self.state.environment().blocking(move || state.lacking(heads)).await?.map_err(io::Error::other)
    }

    async fn entry_at(&self, index: u64) -> io::Result<Option<(LogId, String)>> {
        let mut entries =
            RaftLogReader::<TypeConfig>::try_get_log_entries(&mut self.log.clone(), index..=index).await?;
        let Some(entry) = entries.pop() else { return Ok(None) };
        let beginning = match &entry.payload {
            EntryPayload::Normal(command) => &command.0[..command.0.len().min(FINGERPRINT_BYTES)],
            EntryPayload::Blank | EntryPayload::Membership(_) => &[],
        };
        Ok(Some((entry.log_id, hex::encode(&Sha256::digest(beginning)[..8]))))
    }
}
