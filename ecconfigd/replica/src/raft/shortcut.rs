//! How a new leader finds the end of a follower's log in one round trip.
//!
//! openraft first asks for the entry before the leader's term. If the follower lacks it, openraft bisects the whole log,
//! because our responses carry no hint, and sends old entries with every step: up to eight round trips and megabytes
//! before the first commit. Nearly always the follower has the leader's last entry, or at least the committed one. So the
//! first steps ask for these two. Each answer is the follower's own, and openraft continues from it.

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::election::Election;
use super::{LogId, RaftTypes};

/// What to ask one follower next. The log id is the leader's last one when replication began.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Shortcut {
    Last(LogId),
    Committed(LogId),
    #[default]
    Done,
}

impl Shortcut {
    pub(crate) fn new(election: &Election) -> Self {
        election.position().1.map_or(Self::Done, Self::Last)
    }

    /// The request to send in place of openraft's, if any.
    pub(crate) fn replace<C: RaftTypes>(self, request: &AppendEntriesRequest<C>) -> Option<AppendEntriesRequest<C>> {
        let AppendEntriesRequest { vote, leader_commit, .. } = *request;
        let guess = match self {
            Self::Last(last) => Some(last),
            Self::Committed(last) => leader_commit.filter(|committed| *committed < last),
            Self::Done => None,
        };
        let saves_entries = !request.entries.is_empty() && guess > request.prev_log_id;
        saves_entries.then(|| AppendEntriesRequest { vote, prev_log_id: guess, entries: Vec::new(), leader_commit })
    }

    pub(crate) fn record<C: RaftTypes>(&mut self, result: &AppendResult<C>) {
        *self = match (*self, result) {
            (Self::Last(last), Err(AppendError::Conflict { .. })) => Self::Committed(last),
            _ => Self::Done,
        };
    }
}
