//! Records about backups: those that the schedule makes, and the ones that the cluster was restored from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::names::{NodeName, RepoName};

/// A backup whose server has not ended it for so long was abandoned: another server may begin one.
const ABANDONED_MS: u64 = 12 * 3600 * 1000;
/// How soon a failed backup is tried again, possibly by another server.
const RETRY_MS: u64 = 10 * 60 * 1000;

/// How the scheduled backups are doing. Times are those of the cluster clock, except for the last.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The server that makes or made the newest one.
    pub node: Option<NodeName>,
    pub began_clock_ms: u64,
    pub ended: bool,
    /// Why it failed; empty otherwise.
    pub failure: String,
    /// The interval that the server is set to.
    pub every_ms: u64,
    /// When the newest complete one began; 0 before the first.
    pub complete_clock_ms: u64,
    /// When it ended, by the leader's wall clock.
    pub complete_time_ms: u64,
}

impl BackupRecord {
    /// Whether a server that is set to this interval may begin one. With `retry`, a failed one is due at once.
    pub fn is_due(&self, node: &NodeName, every_ms: u64, retry: bool, clock_ms: u64) -> bool {
        let since_ms = clock_ms.saturating_sub(self.began_clock_ms);
        match &self.node {
            None => true,
            // A server makes one at a time: if it asks again, it was restarted meanwhile.
            Some(busy) if !self.ended => busy == node || since_ms >= ABANDONED_MS,
            Some(_) if self.failure.is_empty() => since_ms >= every_ms,
            Some(_) => retry || since_ms >= RETRY_MS.min(every_ms),
        }
    }

    /// The record of a backup that begins now.
    pub fn begun(&self, node: &NodeName, every_ms: u64, clock_ms: u64) -> Self {
        let (complete_clock_ms, complete_time_ms) = (self.complete_clock_ms, self.complete_time_ms);
        Self {
            node: Some(node.clone()),
            began_clock_ms: clock_ms,
            ended: false,
            failure: String::new(),
            every_ms,
            complete_clock_ms,
            complete_time_ms,
        }
    }

    /// The same once it has ended.
    pub fn ended(&self, failure: &str, time_ms: u64) -> Self {
        let mut record = Self { ended: true, failure: failure.to_owned(), ..self.clone() };
        if failure.is_empty() {
            (record.complete_clock_ms, record.complete_time_ms) = (self.began_clock_ms, time_ms);
        }
        record
    }

    /// How long ago the newest complete backup began, or the first one, which may still be in progress. 0 without a
    /// schedule.
    pub fn age_ms(&self, clock_ms: u64) -> u64 {
        let newest = if self.complete_time_ms == 0 { self.began_clock_ms } else { self.complete_clock_ms };
        self.node.as_ref().map_or(0, |_| clock_ms.saturating_sub(newest))
    }

    /// Whether there is no complete backup from the last two intervals, although there should be.
    pub fn is_overdue(&self, clock_ms: u64) -> bool {
        self.age_ms(clock_ms) > self.every_ms.saturating_mul(2)
    }
}

/// One restore of the cluster: from a backup, or from snapshots of its machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// The epoch that began with it: see [`ec_wire::epoch`].
    pub epoch: u64,
    /// When the backup was made, by the clock of the server that made it.
    pub backup_time_ms: u64,
    /// When it was restored.
    pub restored_time_ms: u64,
    /// The revisions that this epoch has in common with the earlier ones.
    pub revisions: BTreeMap<RepoName, u64>,
}

impl RestoreRecord {
    /// The time of the backup if there was none. The age of a snapshot is unknown, so no certificate counts as newer.
    pub(crate) const NO_BACKUP: u64 = u64::MAX;
}

/// When the cluster version last rose. The leader of that term has a backup from just before, for as long as this record
/// exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WayBackRecord {
    pub term: u64,
    pub clock_ms: u64,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const HOUR: u64 = 3600 * 1000;

    #[test]
    fn servers_take_turns() {
        let (n1, n2): (NodeName, NodeName) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        let none = BackupRecord::default();
        assert!(none.is_due(&n1, HOUR, false, 5) && !none.is_overdue(9 * HOUR), "there is no schedule");
        let running = none.begun(&n1, HOUR, HOUR);
        assert!(!running.is_due(&n2, HOUR, true, 3 * HOUR) && running.is_due(&n2, HOUR, false, 14 * HOUR));
        assert!(running.is_due(&n1, HOUR, false, HOUR + 1), "it was restarted");
        assert_eq!(running.age_ms(HOUR + 5), 5, "the cluster's age is not that of its first backup");
        let done = running.ended("", 77);
        assert_eq!((done.complete_clock_ms, done.complete_time_ms), (HOUR, 77));
        assert!(!done.is_due(&n2, HOUR, true, 2 * HOUR - 1) && done.is_due(&n2, HOUR, false, 2 * HOUR));
        assert!(!done.is_overdue(3 * HOUR) && done.is_overdue(3 * HOUR + 1));
        let failed = done.begun(&n2, HOUR, 2 * HOUR).ended("the disk is full", 88);
        assert_eq!(failed.complete_time_ms, 77, "the earlier one is still there");
        assert!(failed.is_due(&n1, HOUR, true, 2 * HOUR + 1), "the settings have changed");
        assert!(!failed.is_due(&n1, HOUR, false, 2 * HOUR + 1) && failed.is_due(&n1, HOUR, false, 2 * HOUR + HOUR / 6));
    }
}
