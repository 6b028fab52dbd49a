//! What the leader knows of a member: when it was heard, until when its lease can run, and how far it has
//! followed the table.

use std::sync::Arc;
use std::time::Duration;

use crate::config::Timing;
use crate::ids::{Incarnation, Version};
use crate::message::{Progress, Report};
use crate::time::Time;

/// After this many leases without a newer table, a member that acknowledges heartbeats counts as deaf: long
/// messages do not reach it. Until then the others may have to wait for it, since it may hold addresses that
/// the leader does not know of. A busy machine needs a fraction of this for a table of thousands of
/// addresses.
pub(super) const DEAF_LEASES: u32 = 4;

/// What the leader knows of a member.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Peer {
    pub(super) incarnation: Incarnation,
    pub(super) last_heard: Option<Time>,
    /// By this time its lease has expired, unless it acknowledges again. Its addresses are reassigned then.
    pub(super) expires_at: Time,
    /// By this time they are removed from its interfaces, and their next owners may acquire them.
    pub(super) released_by: Time,
    /// Upper bound of a lease based on its last acknowledgement, since `released_by` was computed with it.
    /// Otherwise a configuration with longer leases would extend a lease that is already counted as expired.
    pub(super) max_lease: Duration,
    /// Its lease has expired, and nothing has been received from it since.
    pub(super) expired: bool,
    /// Until it has applied this version, it may hold addresses that the leader does not know of.
    pub(super) accounted_at: Version,
    /// Since when it has been alive without interruption.
    pub(super) alive_since: Option<Time>,
    /// Until when the leader waits for its report; set by its first acknowledgement.
    pub(super) report_deadline: Option<Time>,
    pub(super) last_ack: Option<u64>,
    pub(super) heartbeat: u64,
    /// With the newest table that it has received, saved or not.
    pub(super) progress: Progress,
    /// The newest version for whose commit it counts.
    pub(super) saved: Version,
    pub(super) report: Option<Arc<Report>>,
    pub(super) sent_table: Option<(Version, Time)>,
    /// Since when it has acknowledged heartbeats without getting a newer table.
    behind_since: Option<Time>,
    /// It gets no tables.
    pub(super) deaf: bool,
    /// Since when it has a report that does not arrive here.
    pub(super) mute_since: Option<Time>,
}

impl Peer {
    pub(super) fn unknown(released_by: Time, removal: Duration, accounted_at: Version) -> Self {
        Self {
            incarnation: Incarnation(0),
            last_heard: None,
            expires_at: released_by - removal,
            released_by,
            max_lease: Duration::ZERO,
            expired: false,
            accounted_at,
            alive_since: None,
            report_deadline: None,
            last_ack: None,
            heartbeat: 0,
            progress: Progress::NONE,
            saved: Version::ZERO,
            report: None,
            sent_table: None,
            behind_since: None,
            deaf: false,
            mute_since: None,
        }
    }

    /// Sets when its addresses are removed at the latest, and how long the removal may take.
    pub(super) fn set_released_by(&mut self, released_by: Time, removal: Duration) {
        self.released_by = released_by;
        self.expires_at = released_by - removal;
    }

    /// Whether the table, or `releasing`, lists every address that it may hold.
    pub(super) fn is_accounted_for(&self) -> bool {
        self.expired || self.progress.applied >= self.accounted_at
    }

    /// Whether its lease has expired, and its addresses may still be on its interfaces.
    pub(super) fn is_removing(&self, now: Time) -> bool {
        self.expired && now < self.released_by
    }

    pub(super) fn is_alive(&self, now: Time, timing: Timing) -> bool {
        !self.expired && self.last_heard.is_some_and(|at| now.since(at) < timing.lease())
    }

    /// Its incarnation has ended: it holds no addresses, and what it reported is void.
    pub(super) fn end_incarnation(&mut self) {
        self.last_ack = None;
        self.progress = Progress::NONE;
        self.saved = Version::ZERO;
        self.report = None;
        self.accounted_at = Version::ZERO;
        self.alive_since = None;
        self.report_deadline = None;
        self.sent_table = None;
        self.behind_since = None;
        self.deaf = false;
        self.mute_since = None;
    }

    /// Records how far the member has the table `newest`.
    pub(super) fn follow_progress(&mut self, now: Time, progress: Progress, newest: Version, tolerance: Duration) {
        let advances = progress.table_version == newest || progress.table_version > self.progress.table_version;
        self.behind_since = if advances { None } else { self.behind_since.or(Some(now)) };
        let reported = self.report.as_ref().map_or(0, |report| report.number);
        self.mute_since = if progress.report > reported { self.mute_since.or(Some(now)) } else { None };
        self.deaf = !advances && (self.deaf || self.behind_since.is_some_and(|since| now.since(since) >= tolerance));
    }

    /// Whether a quorum gets tables and this member does not. It is then granted no lease, so that the others
    /// need not wait for it. While no quorum gets them, no other member could take over its addresses.
    pub(super) fn is_left_behind(&self, commit: Version) -> bool {
        self.deaf && self.progress.table_version < commit
    }
}
