//! The accepted updates that may still be taken back. The driver keeps them in `way-back.json`.
//!
//! An update has an entry while one of its revisions waits for a confirmation, while its rollout runs, or until its
//! services have passed their `health`. The entry is durable before the update changes anything, so it survives the reboot that
//! an operator may try on a machine which the update has cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ec_wire::{StepReport, Timers, Unconfirmed};
use serde::{Deserialize, Serialize};

use crate::entry::{Deadline, Entry, Sides, timer, verified_by};
use crate::returns::Return;
use crate::revisions::revision_in;
use crate::ties::Split;
use crate::{Followed, Goal, Heads, NodeRevisions, Now, Probations};

/// How long after the cluster's deadline a node goes back that hears no leader. A cluster that works has sent its pins
/// by then.
pub const GRACE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WayBack {
    /// Oldest first.
    entries: Vec<Entry>,
    returning: Option<Return>,
    /// The unconfirmed revisions that the node has taken back, until it accepts another update.
    went_back: Vec<(String, u64)>,
    /// The services that have gone back meanwhile, although the record does not say so, with the revisions of their files.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    returned: BTreeMap<String, Heads>,
}

impl WayBack {
    /// Lets the stored deadlines run on after a start of the agent.
    pub fn resume_timers(&mut self, now: Now) {
        for deadline in self.entries.iter_mut().flat_map(|entry| &mut entry.unconfirmed) {
            let Some((left, then)) = deadline.left else { continue };
            // A wall clock that was set back delays the deadline by no more than what was left of it.
            let passed = now.wall.duration_since(then).unwrap_or_default();
            deadline.at = now.instant.checked_add(left.saturating_sub(passed));
        }
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entries that the cluster may take back, or has taken back. The others only wait for a probe, and a revert that
    /// cannot arrive leaves their updates in place.
    pub(crate) fn revocable(&self) -> Vec<Entry> {
        self.entries.iter().filter(|entry| entry.in_rings || !entry.unconfirmed.is_empty()).cloned().collect()
    }

    pub fn numbers(&self) -> BTreeSet<u64> {
        self.entries.iter().map(|entry| entry.number).collect()
    }

    /// The services whose probes count during a hold.
    pub fn watched(&self) -> impl Iterator<Item = &String> {
        let in_rings = self.entries.iter().filter(|entry| entry.in_rings);
        in_rings.flat_map(|entry| entry.worked.iter().chain(entry.dependants.keys()))
    }

    /// The earliest time at which the cluster pins something.
    pub fn deadline(&self) -> Option<Instant> {
        self.entries.iter().filter_map(Entry::deadline).min()
    }

    /// Whether the node may have to start this service again while it is cut off.
    pub(crate) fn may_restart(&self, service: &str) -> bool {
        let names_it = |entry: &Entry| entry.stopped.iter().any(|name| name == service);
        self.entries.iter().any(|entry| !entry.unconfirmed.is_empty() && names_it(entry))
    }

    pub fn went_back(&self) -> &[(String, u64)] {
        &self.went_back
    }

    pub fn is_returning(&self) -> bool {
        self.returning.is_some()
    }

    /// Returns the entry of an update, if its revisions may be taken back. Its services are not known yet. `forked`
    /// is [`Reverted::forked`](crate::Reverted::forked).
    pub(crate) fn offer(
        &self,
        from: &NodeRevisions,
        to: &NodeRevisions,
        forked: &BTreeSet<String>,
        newest: &Followed,
        now: Now,
    ) -> Option<Entry> {
        let moves = from.moves_to(to);
        let mut unconfirmed = Vec::new();
        for one in &newest.timers.unconfirmed {
            if moves.iter().any(|(before, after)| brings(one, before, after, forked.contains(&one.repo))) {
                let mut deadline = Deadline { repo: one.repo.clone(), revision: one.revision, at: None, left: None };
                deadline.set(one.remaining_ms, newest.received, now);
                unconfirmed.push(deadline);
            }
        }
        let in_rings = newest.timers.in_rings && !from.runs_like(to);
        let may_break = !from.is_empty() && !from.runs_like(to);
        if !in_rings && !may_break && unconfirmed.is_empty() {
            return None;
        }
        let is_uniform = from.is_uniform() && to.is_uniform();
        Some(Entry {
            number: self.entries.iter().map(|entry| entry.number + 1).max().unwrap_or(1),
            from: from.revisions.clone(),
            to: to.revisions.clone(),
            partial: (!is_uniform).then(|| Sides { before: from.clone(), after: to.clone() }),
            services: Vec::new(),
            stopped: Vec::new(),
            reverted: Vec::new(),
            worked: if in_rings { self.judged_already(newest) } else { Vec::new() },
            dependants: BTreeMap::new(),
            verified: None,
            has_journal: false,
            needs_tree: false,
            unconfirmed,
            in_rings,
            is_accepted: false,
            ties: None,
        })
    }

    /// Returns the services that the ring of this target judges for a change which they have already. The rollout has begun
    /// again, or the entries of a pool have moved its target.
    fn judged_already(&self, newest: &Followed) -> Vec<String> {
        let earlier = self.entries.iter().filter(|entry| entry.in_rings && entry.to != *newest.target.unpinned());
        let worked: BTreeSet<&String> = earlier.flat_map(|entry| &entry.worked).collect();
        newest.timers.judged.iter().filter(|name| worked.contains(name)).cloned().collect()
    }

    pub(crate) fn add(&mut self, entry: Entry) {
        self.entries.push(entry);
    }

    /// Takes the services and commits out of the pending update's entry that a rollback has held back. Idempotent.
    pub(crate) fn narrow(&mut self, rest: &Split) {
        for entry in self.entries.iter_mut().filter(|entry| !entry.is_accepted) {
            entry.narrow(rest);
        }
    }

    /// Takes the steps of the update that is about to be accepted.
    pub(crate) fn note_verified(&mut self, steps: &[StepReport]) {
        for entry in self.entries.iter_mut().filter(|entry| !entry.is_accepted) {
            entry.verified = Some(verified_by(steps).into_iter().chain(entry.inherited().cloned()).collect());
        }
    }

    /// Keeps the entry of an update that has ended at this plan, and drops that of any other.
    pub(crate) fn settle(&mut self, accepted: &NodeRevisions) {
        self.entries.retain(|entry| entry.is_accepted || entry.after().runs_like(accepted));
        for entry in &mut self.entries {
            entry.is_accepted = true;
        }
    }

    /// Takes over restarts and pauses of the timers. One that is no longer listed runs on: its revision may have been
    /// reverted by a commit that this node cannot fetch.
    pub(crate) fn follow(&mut self, newest: &Followed, now: Now) {
        for deadline in self.entries.iter_mut().flat_map(|entry| &mut entry.unconfirmed) {
            if let Some(timer) = timer(&newest.timers, &deadline.repo, deadline.revision) {
                deadline.set(timer.remaining_ms, newest.received, now);
            }
        }
    }

    /// Drops what has become final, or was reverted, now that the node has tried this target.
    pub(crate) fn release(&mut self, goal: &Goal, timers: &Timers, probations: &Probations) {
        // A later change of a service has a probation of its own.
        let mut changed_later = Vec::new();
        for entry in self.entries.iter_mut().rev() {
            if !entry.is_provisional(goal, timers) {
                entry.worked.retain(|name| !changed_later.contains(name));
            }
            changed_later.extend(entry.services.iter().cloned());
        }
        self.entries.retain(|entry| entry.is_provisional(goal, timers) || entry.is_on_probation(probations));
        for entry in &mut self.entries {
            entry.in_rings &= entry.is_provisional(goal, timers);
            entry.unconfirmed.retain(|deadline| timer(timers, &deadline.repo, deadline.revision).is_some());
        }
    }

    /// The next entry to take back on a node that hears no leader: the newest that is overdue, or that has changed a
    /// service of an older one which is. Its journal has the older one's files.
    pub(crate) fn overdue(&self, now: Instant) -> Option<&Entry> {
        let mut chosen: Vec<&Entry> = Vec::new();
        for entry in &self.entries {
            let is_overdue = entry.deadline().is_some_and(|at| now.saturating_duration_since(at) >= GRACE);
            let covers_one = !entry.unconfirmed.is_empty() && chosen.iter().any(|older| older.shares_service(entry));
            if is_overdue || covers_one {
                chosen.push(entry);
            }
        }
        chosen.pop()
    }

    /// From here on the return is brought to an end, also after a crash.
    pub(crate) fn begin_return(&mut self, returning: Return) {
        let entry = &returning.entry;
        if returning.is_unrecorded() {
            self.returned.extend(entry.services.iter().map(|name| (name.clone(), entry.from.clone())));
        }
        // What the record still has must not be installed from there.
        if returning.rejects.is_none() || returning.is_unrecorded() {
            self.went_back.extend(entry.unconfirmed.iter().map(|deadline| (deadline.repo.clone(), deadline.revision)));
        }
        self.returning = Some(returning);
    }

    /// The same for a part of an update. Its entry stays for the rest.
    pub(crate) fn begin_partial_return(&mut self, returning: Return, rest: &Split) {
        for entry in self.entries.iter_mut().filter(|entry| entry.number == returning.entry.number) {
            entry.narrow(rest);
        }
        self.begin_return(returning);
    }

    pub(crate) fn returning(&self) -> Option<&Return> {
        self.returning.as_ref()
    }

    pub(crate) fn returning_mut(&mut self) -> Option<&mut Return> {
        self.returning.as_mut()
    }

    pub(crate) fn end_return(&mut self) {
        let whole = self.returning.take().filter(|returning| returning.spared.is_none());
        let number = whole.map(|returning| returning.entry.number);
        self.entries.retain(|entry| Some(entry.number) != number);
    }

    /// Corrects the accepted plan by the services that have gone back.
    pub(crate) fn running(&self, mut accepted: NodeRevisions) -> NodeRevisions {
        for (name, runs) in &self.returned {
            accepted.held.entry(name.clone()).or_default().runs = runs.clone();
        }
        accepted
    }

    /// Whether the node stays where it went back to: until it is known that the cluster has decided.
    pub(crate) fn stays_back(&self, timers: Option<&Timers>) -> bool {
        let Some(timers) = timers else { return !self.went_back.is_empty() };
        self.went_back.iter().any(|(repo, revision)| timer(timers, repo, *revision).is_some())
    }

    /// The node has accepted a target again, or a part of one.
    pub(crate) fn end_going_back(&mut self) {
        self.went_back.clear();
        self.returned.clear();
    }
}

/// Whether a move between two sets of revisions may bring an unconfirmed one.
fn brings(unconfirmed: &Unconfirmed, before: &Heads, after: &Heads, is_forked: bool) -> bool {
    let repo = &unconfirmed.repo;
    let had_it =
        if is_forked { before.get(repo) == after.get(repo) } else { revision_in(before, repo) >= unconfirmed.revision };
    !had_it && revision_in(after, repo) >= unconfirmed.revision
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::SystemTime;

    use ec_wire::Target;
    use ec_wire::report::HeldService;

    use super::*;
    use crate::Services;
    use crate::revisions::heads;
    use crate::work::files::Compared;

    fn whole(revision: u64) -> NodeRevisions {
        NodeRevisions::whole(heads(revision))
    }

    /// The target r5, which waits for a confirmation.
    fn unconfirmed(remaining_ms: Option<u64>, received: Instant) -> Followed {
        let unconfirmed = vec![Unconfirmed { repo: "default".into(), revision: 5, remaining_ms }];
        let target = Target { serial: 1, repos: heads(5), ..Target::default() };
        Followed { target, timers: Timers { unconfirmed, ..Timers::default() }, received }
    }

    fn forked() -> BTreeSet<String> {
        BTreeSet::from(["default".to_owned()])
    }

    fn now() -> Now {
        Now { instant: Instant::now(), wall: SystemTime::UNIX_EPOCH }
    }

    #[test]
    fn deadline_follows_the_cluster_and_survives_restarts() {
        let now = now();
        let at = |seconds| now.instant + Duration::from_secs(seconds);
        let mut way_back = WayBack::default();
        let first = unconfirmed(Some(600_000), at(0));
        let later = way_back.offer(&whole(5), &whole(6), &BTreeSet::new(), &first, now).unwrap();
        assert_eq!(later.deadline(), None, "an earlier update brought it");
        way_back.add(way_back.offer(&whole(4), &whole(5), &BTreeSet::new(), &first, now).unwrap());
        way_back.settle(&whole(5));
        assert!(way_back.overdue(at(629)).is_none() && way_back.overdue(at(630)).is_some());
        way_back.follow(&unconfirmed(None, at(10)), now);
        assert!(way_back.overdue(at(9999)).is_none(), "the timer is paused");
        way_back.follow(&unconfirmed(Some(900_000), at(0)), now);
        way_back.follow(&Followed { timers: Timers::default(), ..first.clone() }, now);

        let mut restarted: WayBack = serde_json::from_value(serde_json::to_value(&way_back).unwrap()).unwrap();
        restarted.resume_timers(Now { wall: now.wall + Duration::from_secs(100), ..now });
        assert!(restarted.overdue(at(829)).is_none() && restarted.overdue(at(830)).is_some());
        restarted.release(&first.goal(), &Timers::default(), &Probations::new());
        assert_eq!(restarted.deadline(), None);
    }

    #[test]
    fn reused_revision_number_gets_a_deadline() {
        let now = now();
        let newest = unconfirmed(Some(1), now.instant);
        let offer = |from: u64| WayBack::default().offer(&whole(from), &whole(5), &forked(), &newest, now);
        assert_eq!(offer(7).unwrap().deadline(), Some(now.instant + Duration::from_millis(1)));
        assert_eq!(offer(5), None, "the node has had that very commit");
    }

    #[test]
    fn update_to_a_lower_revision_is_taken_back_whole() {
        let now = now();
        let newest = unconfirmed(Some(1), now.instant);
        let entry = WayBack::default().offer(&whole(7), &whole(5), &forked(), &newest, now).unwrap();
        let failure = crate::Failure::default();
        assert_eq!(Return::new(entry, &whole(5), &Services::default(), failure, None, false).revisions(), whole(7));
    }

    #[test]
    fn entry_outlasts_its_ring_only_for_a_probe() {
        let now = now();
        let in_ring =
            Followed { timers: Timers { in_rings: true, ..Timers::default() }, ..unconfirmed(None, now.instant) };
        let mut way_back = WayBack::default();
        let offered = way_back.offer(&whole(4), &whole(5), &BTreeSet::new(), &in_ring, now).unwrap();
        way_back.add(Entry { services: vec!["web".into()], worked: vec!["web".into()], ..offered });
        assert_eq!(way_back.revocable().len(), 1);
        way_back.release(&in_ring.goal(), &Timers::default(), &[("web".to_owned(), None)].into());
        assert_eq!((way_back.entries().len(), way_back.revocable().len()), (1, 0));
        way_back.release(&in_ring.goal(), &Timers::default(), &Probations::new());
        assert_eq!(way_back.entries(), []);
    }

    #[test]
    fn held_service_reports_a_failed_return() {
        let now = now();
        let newest = unconfirmed(Some(1), now.instant);
        let mut entry = WayBack::default().offer(&whole(4), &whole(5), &BTreeSet::new(), &newest, now).unwrap();
        entry.services.push("web".into());
        // After a later update, only the services go back.
        let mut returning = Return::new(entry, &whole(6), &Services::default(), crate::Failure::default(), None, true);
        returning.note_compared(&Compared { problem: Some("no journal".into()), ..Compared::default() });
        returning.note_compared(&Compared::default());
        assert_eq!(returning.revisions().held["web"].reason, "this node could not restore its installed files");
    }

    #[test]
    fn held_service_gets_its_deadline_when_it_follows() {
        let now = now();
        let mut partial = whole(5);
        partial.held.insert("firewall".into(), HeldService { runs: heads(4), ..HeldService::default() });
        let entry = WayBack::default()
            .offer(&partial, &whole(5), &BTreeSet::new(), &unconfirmed(Some(1), now.instant), now)
            .unwrap();
        assert_eq!((entry.unconfirmed.len(), entry.before()), (1, partial));
    }
}
