//! How fast this server's disk, the other members' disks and the lines to them are, and the timeouts that follow.
//!
//! Invariants: a timeout in the code is the one for good hardware, and [`Timing::stretch`] adds what is measured.
//! A wait does not time out while a transfer between voters moves ([`Timing::within`]). Safety depends on none of
//! this: a wrong measurement costs time, never a commit.

mod disk;
mod line;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use config_documents::schema::ecconfigd::Limits;
use ec_wire::sync::locked;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub(crate) use self::disk::SyncTimes;
use self::line::Line;
use crate::environment::Environment;

/// An election and a commit, or a checkpoint that a commit waits for, take fewer rounds than this.
const ROUNDS: u32 = 10;
/// A transfer counts as under way for so long after it has moved. It fills the line's queue, so that packets are
/// lost, and TCP may need this time to repeat one.
const TRANSFER_PAUSE: Duration = Duration::from_secs(3);
/// Members that are up exchange pulses more often than this.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

/// The operator's part of the timing: see the keys of the same names in `ecconfigd.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimingSettings {
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub disk_timeout: Duration,
    pub lag_timeout: Duration,
}

impl From<&Limits> for TimingSettings {
    fn from(limits: &Limits) -> Self {
        Self {
            heartbeat_interval: limits.heartbeat_interval.get(),
            election_timeout: limits.election_timeout.get(),
            disk_timeout: limits.disk_timeout.get(),
            lag_timeout: limits.lag_timeout.get(),
        }
    }
}

impl Default for TimingSettings {
    fn default() -> Self {
        Self::from(&Limits::default())
    }
}

/// What a member reports to another one in every pulse and answer. postcard.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Pace {
    /// How long its next sync may take.
    sync: Duration,
    disk_hangs: bool,
    /// How late its next pulse may arrive at the recipient.
    delay: Duration,
}

/// What a server has measured, for the diagnosis. JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurements {
    /// The median of its newest syncs.
    pub sync: Option<Duration>,
    /// For how long its disk has not answered, if that counts as a hang.
    pub hung: Option<Duration>,
    /// To the members that answer, by Raft id.
    pub round_trips: BTreeMap<u64, Duration>,
}

/// A wait has timed out.
#[derive(Debug)]
pub struct TimedOut;

/// The measurements of one server.
pub struct Timing {
    environment: Arc<dyn Environment>,
    settings: Mutex<TimingSettings>,
    syncs: Mutex<SyncTimes>,
    members: Mutex<BTreeMap<u64, Member>>,
}

/// Another member. Times are of the environment's monotonic clock.
#[derive(Clone, Copy, Default)]
struct Member {
    is_voter: bool,
    line: Line,
    pace: Pace,
    heard: Option<Duration>,
    /// When a long transfer from or to it last moved.
    moved: Option<Duration>,
}

impl Member {
    fn is_heard(&self, now: Duration) -> bool {
        self.heard.is_some_and(|heard| now < heard + HEARD_WITHIN + self.line.allowance())
    }

    fn delay(&self, now: Duration) -> Duration {
        let is_transferring = self.moved.is_some_and(|moved| now < moved + TRANSFER_PAUSE);
        self.line.allowance() + if is_transferring { TRANSFER_PAUSE } else { Duration::ZERO }
    }
}

impl Timing {
    pub(crate) fn new(environment: Arc<dyn Environment>) -> Arc<Self> {
        Arc::new(Self { environment, settings: Mutex::default(), syncs: Mutex::default(), members: Mutex::default() })
    }

    /// The timeout for something that involves other servers, and has the timeout `base` on good hardware.
    pub fn stretch(&self, base: Duration) -> Duration {
        let configured = self.settings().election_timeout.saturating_sub(TimingSettings::default().election_timeout);
        base + 2 * configured + ROUNDS * self.round()
    }

    /// Waits for work that involves other servers. The stretched timeout begins again whenever a long transfer from
    /// or to a voter moves: the log is ordered, so everything waits behind a large entry.
    pub fn within<'a, T: 'a>(
        &'a self,
        base: Duration,
        work: impl Future<Output = T> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, TimedOut>> {
        // Boxed, because these waits nest, and each would double the size of the future.
        let mut work: BoxFuture<'a, T> = Box::pin(work);
        Box::pin(async move {
            let (begun, mut left) = (self.now(), base);
            loop {
                if let Ok(done) = tokio::time::timeout(left, &mut work).await {
                    return Ok(done);
                }
                left = self.deadline(begun, base).checked_sub(self.now()).ok_or(TimedOut)?;
            }
        })
    }

    fn deadline(&self, begun: Duration, base: Duration) -> Duration {
        let moved = locked(&self.members).values().filter(|one| one.is_voter).filter_map(|one| one.moved).max();
        begun.max(moved.unwrap_or_default()) + self.stretch(base)
    }

    /// One sync and one round trip, of the slowest voter that works.
    pub(crate) fn round(&self) -> Duration {
        let (now, own) = (self.now(), locked(&self.syncs).expected());
        let members = locked(&self.members);
        let working = members.values().filter(|one| one.is_voter && one.is_heard(now) && !one.pace.disk_hangs);
        working.map(|one| one.line.allowance() + one.pace.sync.max(own)).fold(own, Duration::max)
    }

    /// How much later than on good hardware a message from or to this member may arrive.
    pub(crate) fn delay(&self, id: u64) -> Duration {
        let member = self.member(id);
        member.delay(self.now()).max(member.pace.delay)
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.monotonic()
    }

    pub(crate) fn random_part(&self, of: Duration) -> Duration {
        let [random, ..] = self.environment.random().unwrap_or_default();
        of * u32::from(random) / 256
    }

    pub(crate) fn settings(&self) -> TimingSettings {
        *locked(&self.settings)
    }

    pub(crate) fn configure(&self, settings: TimingSettings) {
        *locked(&self.settings) = settings;
    }

    /// Sets the other members, and forgets former ones.
    pub(crate) fn set_members(&self, others: &BTreeSet<u64>, voters: &BTreeSet<u64>) {
        let mut members = locked(&self.members);
        // A server that has just joined knows no members until it has caught up.
        members.retain(|id, _| others.contains(id) || voters.is_empty());
        others.iter().for_each(|id| members.entry(*id).or_default().is_voter = voters.contains(id));
    }

    /// Records that a durable write begins. Returns the time for [`Timing::end_sync`].
    pub(crate) fn begin_sync(&self) -> Duration {
        let now = self.now();
        locked(&self.syncs).begin(now);
        now
    }

    pub(crate) fn end_sync(&self, begun: Duration) {
        locked(&self.syncs).end(begun, self.now());
    }

    /// Ends a sync that had nothing to write, and whose duration therefore says nothing about the next one.
    pub(crate) fn end_unmeasured(&self, begun: Duration) {
        locked(&self.syncs).end_unmeasured(begun, self.now());
    }

    pub(crate) fn syncs(&self) -> SyncTimes {
        locked(&self.syncs).clone()
    }

    /// For how long this server's disk has not answered, if that counts as a hang.
    pub(crate) fn hung(&self) -> Option<Duration> {
        let timeout = self.settings().disk_timeout;
        locked(&self.syncs).hung(self.now(), timeout)
    }

    pub(crate) fn record_round_trip(&self, id: u64, took: Duration) {
        self.change(id, |member, now| member.line.record(took, now));
    }

    /// Records that a long transfer from or to this member has moved.
    pub(crate) fn record_progress(&self, id: u64) {
        self.change(id, |member, now| member.moved = Some(now));
    }

    pub(crate) fn record_pace(&self, id: u64, pace: Pace) {
        // No report of another member may overflow a timeout.
        let most = Duration::from_secs(10);
        let pace = Pace { sync: pace.sync.min(most), delay: pace.delay.min(most), ..pace };
        self.change(id, |member, now| (member.pace, member.heard) = (pace, Some(now)));
    }

    /// This server's report to a member, whose settings may expect more heartbeats than this server sends.
    pub(crate) fn pace_for(&self, id: u64) -> Pace {
        let rarer = self.settings().heartbeat_interval.saturating_sub(TimingSettings::default().heartbeat_interval);
        let sync = locked(&self.syncs).expected();
        Pace { sync, disk_hangs: self.hung().is_some(), delay: self.member(id).delay(self.now()) + 2 * rarer }
    }

    /// Whether a pulse has arrived. That shows the cluster's version also to a server that has no state yet.
    pub(crate) fn has_had_pulses(&self) -> bool {
        locked(&self.members).values().any(|one| one.heard.is_some())
    }

    pub(crate) fn is_heard(&self, id: u64) -> bool {
        self.member(id).is_heard(self.now())
    }

    /// The other members that answer, and whose disks do.
    pub(crate) fn working_members(&self) -> BTreeSet<u64> {
        let (now, members) = (self.now(), locked(&self.members));
        members.iter().filter(|(_, one)| one.is_heard(now) && !one.pace.disk_hangs).map(|(id, _)| *id).collect()
    }

    pub(crate) fn measurements(&self) -> Measurements {
        let (now, sync, hung) = (self.now(), self.syncs().typical(), self.hung());
        let members = locked(&self.members);
        let heard = members.iter().filter(|(_, one)| one.is_heard(now));
        let round_trips = heard.filter_map(|(id, one)| Some((*id, one.line.round_trip()?))).collect();
        Measurements { sync, hung, round_trips }
    }

    fn member(&self, id: u64) -> Member {
        locked(&self.members).get(&id).copied().unwrap_or_default()
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut Member, Duration)) {
        change(locked(&self.members).entry(id).or_default(), self.now());
    }
}
