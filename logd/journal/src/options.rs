//! Options of a journal, and the events that it reports.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::retention::{Dropped, Retention};

/// When an append returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// After the records and the names of their files are synced.
    #[default]
    Safe,
    /// After the records are written. A power loss may lose those that are not synced yet; readers see only
    /// synced ones.
    Fast,
}

/// What happens to appends when the records that subscribers have not read reach `max_backlog_bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AtLimit {
    /// The oldest segment is removed; its unread records are counted per subscriber and reported.
    #[default]
    DropOldest,
    /// Appends wait for a checkpoint and fail after this timeout.
    Block(Duration),
}

pub type Listener = Arc<dyn Fn(&Event) + Send + Sync>;

#[derive(Clone, derive_more::Debug)]
pub struct Options {
    /// The program and node that a lock error of another process names.
    #[debug(skip)]
    pub program: String,
    #[debug(skip)]
    pub node: String,
    /// The default for appends.
    pub durability: Durability,
    /// The size at which a new segment begins. With a small `max_backlog_bytes` segments are smaller: at most
    /// an eighth of it.
    pub segment_bytes: u64,
    /// Limit of the journal's size on disk while subscribers have unread records.
    pub max_backlog_bytes: Option<u64>,
    pub at_limit: AtLimit,
    /// Applies while the journal has no subscribers.
    pub retention: Retention,
    /// With `Fast`: how long written records wait for the sync by the journal's background thread. Without
    /// it, only [`Journal::sync`](crate::Journal::sync), safe appends and new segments sync.
    #[debug(skip)]
    pub sync_delay: Option<Duration>,
    /// Called for events that deserve a log line or a metric. It runs on a writer's thread with locks held,
    /// so it must be fast and must not call the journal.
    #[debug(skip)]
    pub on_event: Option<Listener>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            program: "logd".into(),
            node: String::new(),
            durability: Durability::Safe,
            segment_bytes: 16 << 20,
            max_backlog_bytes: None,
            at_limit: AtLimit::default(),
            retention: Retention::default(),
            sync_delay: Some(Duration::from_millis(5)),
            on_event: None,
        }
    }
}

impl Options {
    /// The size at which a segment is rolled: several fit into the backlog, so that dropping one drops
    /// little.
    pub(crate) fn roll_bytes(&self) -> u64 {
        let share = self.max_backlog_bytes.map_or(u64::MAX, |max| (max / 8).max(4096));
        self.segment_bytes.min(share)
    }
}

/// An event that the operator of a journal should know of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// At open: an unclean shutdown left `bytes` behind the last valid record. They were cut, and the segment
    /// ends at `offset` now. Nothing acknowledged as safe was among them. `records` of them were complete,
    /// but none is known to have been synced.
    TornTail { path: PathBuf, offset: u64, bytes: u64, records: u64 },
    /// At open: the newest segment had not been created completely. It was empty and was removed.
    UnfinishedSegment { path: PathBuf },
    /// At open: the newest segment has damaged bytes, or lacks synced ones. Readers get a gap in their place.
    Corrupted { path: PathBuf, bytes: u64 },
    /// At open: the segments of the journal are gone. It continues as a new journal with another UUID.
    SegmentsMissing { path: PathBuf },
    /// At open: a subscriber's file is damaged; it restarts at the oldest record.
    DamagedSubscriber { name: String },
    /// `max_backlog_bytes` was reached and unread records were dropped.
    Dropped(Dropped),
    /// `max_backlog_bytes` was reached and appends wait. `subscriber` has the largest lag.
    Blocked { subscriber: String },
    /// Records could not be synced and were rolled back. None was acknowledged as safe.
    SyncFailed { path: PathBuf, records: u64, reason: String },
    /// Segments that all subscribers have consumed could not be removed. This is retried later.
    RemovalFailed { reason: String },
}
