//! The requests of all clients, with their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lab::linear;
use repos::RefName;

use crate::commit::PushCommand;
use crate::entry::{Head, RepoName};

/// An acknowledged commit.
#[derive(Debug, Clone)]
pub(super) struct Ack {
    pub(super) repo: RepoName,
    pub(super) head: Head,
    /// Unique among all commits.
    pub(super) message: String,
}

/// An answered push.
#[derive(Debug, Clone)]
pub(super) struct Push {
    pub(super) repo: RepoName,
    pub(super) commands: Vec<PushCommand>,
    /// The result of each command, as the client got it.
    pub(super) results: Vec<(RefName, Result<(), String>)>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) acks: Vec<Ack>,
    pub(super) pushes: Vec<Push>,
    /// Messages of the commits that were rejected for good.
    pub(super) rejected: BTreeSet<String>,
    /// Messages of the commits without an answer, with the times of their requests.
    pub(super) unknown: BTreeMap<String, Duration>,
    /// Reads and writes of heads, with their intervals.
    pub(super) heads: Vec<(RepoName, linear::Op<repos::Oid>)>,
    /// Counts, for statistics.
    pub(super) requests: u64,
    pub(super) reads: u64,
    pub(super) events: u64,
}

/// An interval of virtual time.
pub(super) fn interval(invoked: Duration, answered: Duration) -> linear::Interval {
    linear::Interval { invoked_ns: invoked.as_nanos() as u64, answered_ns: answered.as_nanos() as u64 }
}
