//! The work on one target: first the whole of it, and after each refusal the part that is left.
//!
//! Each further try leaves out at least one more service, so the tries end. An update that has begun needs no further
//! try: it rolls back only the failed service and its ties, and goes on.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ec_wire::backoff::Backoff;
use ec_wire::changes::{CommitEffect, WORKING_COPY};
use ec_wire::{ReportState, StepReport, Timers};

use crate::ties::{Refusals, Split, Survey, Ties};
use crate::{Entry, Failure, Followed, Goal, Heads, Ledger, NodeRevisions, Observed, Refusal, Reverted, is_owed};

/// The pause before the servers are asked again what ties the services. It doubles with each question without an answer.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

#[derive(Debug)]
pub(crate) struct Pursuit {
    pub(crate) goal: Goal,
    /// `None` until the target is fetched.
    pub(crate) reverted: Option<Reverted>,
    /// Oldest first.
    refusals: Vec<Refusal>,
    /// The services whose files the refused tries would have changed.
    affected: BTreeSet<String>,
    survey: Option<Survey>,
    /// Before this time the servers are not asked.
    paused_until: Option<Instant>,
    pause: Duration,
    /// The services whose edits were dropped for their own reverts.
    without_edits: BTreeSet<String>,
    /// The report says that the whole target has failed.
    is_rejected: bool,
    /// A try has been made, so further ones follow at once.
    pub(crate) has_tried: bool,
    /// Where the last refused try has left the working copy. If an operator moves it to the target afterwards, the
    /// target gets another try, which rolls the working copy back.
    pub(crate) left_at: Heads,
}

/// What a pursuit needs next.
pub(crate) enum Next {
    Fetch,
    DropEdits(String),
    Survey,
    /// With the commits that stay out.
    Try(NodeRevisions, Vec<CommitEffect>),
    /// The machine has this part already.
    Accept(NodeRevisions),
    /// The revert of this update cannot arrive, so the node takes it back by itself.
    GoBack(Box<Entry>, Failure),
    Reject(Refusal),
    /// It goes on when the pause is over.
    Wait,
    End,
}

impl Pursuit {
    pub(crate) fn new(goal: Goal) -> Self {
        Self {
            goal,
            reverted: None,
            refusals: Vec::new(),
            affected: BTreeSet::new(),
            survey: None,
            paused_until: None,
            pause: BACKOFF.step_after(None),
            without_edits: BTreeSet::new(),
            is_rejected: false,
            has_tried: false,
            left_at: Heads::new(),
        }
    }

    /// Returns the pursuit of a target whose failure has been reported already.
    pub(crate) fn after_rejection(goal: Goal, refusal: Refusal, seen: &Observed) -> Self {
        let mut pursuit = Self::new(goal);
        pursuit.add_refusal(refusal, [], seen.tree.clone());
        pursuit.note_rejection();
        pursuit.set_survey(None, seen.now.instant);
        pursuit
    }

    /// `newest` is absent on a node that follows no server now.
    pub(crate) fn next(&self, ledger: &Ledger, newest: Option<&Followed>, seen: &Observed) -> Next {
        let is_paused = self.paused_until.is_some_and(|until| seen.now.instant < until);
        let Some(reverted) = &self.reverted else { return if is_paused { Next::Wait } else { Next::Fetch } };
        let desired = self.goal.revisions();
        let Some(first) = self.refusals.first() else { return Next::Try(desired, Vec::new()) };
        if let Some(service) = self.needs_edits_dropped() {
            return Next::DropEdits(service);
        }

        let running = ledger.way_back.running(ledger.accepted());
        let is_tree_ahead = seen.tree == *self.goal.tree() && !running.is_empty() && seen.tree != *running.tree();
        let can_split = newest.is_some() && self.can_split(is_tree_ahead);
        if can_split && self.survey.is_none() && !is_paused {
            return Next::Survey;
        }
        let split = if can_split { self.split(&running, is_tree_ahead) } else { None };
        let mut overtaken = newest.map(|newest| self.overtaken(ledger, reverted, &newest.timers)).unwrap_or_default();
        if let Some(Split { revisions, held_commits, has_gain }) = split {
            overtaken.retain(|entry| keeps_revert_out(&revisions, entry, reverted));
            return match overtaken.pop() {
                Some(entry) => go_back(entry, first),
                // After a lost record, the other services have to load their files even if none changes.
                None if has_gain || ledger.has_guess() => Next::Try(revisions, held_commits),
                None => Next::Accept(revisions),
            };
        }

        if !self.is_rejected {
            return Next::Reject(Refusal { is_transient: self.is_transient(), ..first.clone() });
        }
        match overtaken.pop() {
            Some(entry) => go_back(entry, first),
            None if can_split && self.survey.is_none() => Next::Wait,
            None => Next::End,
        }
    }

    /// Whether a revert may still get through to a service that these accepted revisions hold.
    pub(crate) fn has_revert_for(&self, accepted: &NodeRevisions, ledger: &Ledger, newest: Option<&Followed>) -> bool {
        let Some((reverted, newest)) = self.reverted.as_ref().zip(newest) else { return false };
        let overtaken = self.overtaken(ledger, reverted, &newest.timers);
        self.needs_edits_dropped().is_some()
            || overtaken.iter().any(|entry| keeps_revert_out(accepted, entry, reverted))
    }

    /// An edit may be what the commands of a service refuse, and no edit may keep out its own revert.
    fn needs_edits_dropped(&self) -> Option<String> {
        let reverted = self.reverted.as_ref()?;
        let mut failed = self.refusals.iter().filter_map(Refusal::service);
        failed.find(|service| reverted.services.contains_key(service) && !self.without_edits.contains(service))
    }

    pub(crate) fn has_survey(&self) -> bool {
        self.survey.is_some()
    }

    pub(crate) fn has_refusal(&self) -> bool {
        !self.refusals.is_empty()
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.refusals.iter().any(|refusal| refusal.is_transient)
    }

    pub(crate) fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    pub(crate) fn add_refusal(&mut self, refusal: Refusal, affected: impl IntoIterator<Item = String>, left_at: Heads) {
        self.left_at = left_at;
        self.refusals.push(refusal);
        self.affected.extend(affected);
        self.has_tried = true;
        self.is_rejected = false;
    }

    /// With `has_dropped`, the refusal of this service no longer holds.
    pub(crate) fn note_dropped_edits(&mut self, service: String, has_dropped: bool) {
        if has_dropped {
            let concerns =
                |refusal: &Refusal| [refusal.service(), refusal.behind.clone()].contains(&Some(service.clone()));
            self.refusals.retain(|refusal| !concerns(refusal));
            self.is_rejected = false;
        }
        self.without_edits.insert(service);
    }

    /// Takes the servers' answer. Without one, it pauses.
    pub(crate) fn set_survey(&mut self, survey: Option<Survey>, now: Instant) {
        self.paused_until = survey.is_none().then(|| now + self.pause);
        self.pause = BACKOFF.step_after(Some(self.pause));
        self.survey = survey;
    }

    pub(crate) fn note_rejection(&mut self) {
        self.is_rejected = true;
    }

    /// After an interim, services run later revisions than those that the servers were asked about. The rest follows at once.
    pub(crate) fn after_interim(self) -> Self {
        Self { survey: None, has_tried: true, ..self }
    }

    /// After a return, services run earlier revisions than those that the servers were asked about.
    pub(crate) fn note_return(&mut self) {
        self.is_rejected = true;
        self.survey = None;
    }

    /// Returns what the report about a part says, whose own transition has had these steps.
    pub(crate) fn account(&self, revisions: &NodeRevisions, own: Vec<StepReport>) -> (ReportState, Failure) {
        let mut steps = Vec::new();
        for refusal in &self.refusals {
            let held = refusal.failure.steps.iter().filter(|step| revisions.held.contains_key(&step.service));
            steps.extend(held.cloned());
        }
        steps.extend(own);
        let stated = self.refusals.first().map(|first| first.failure.cause());
        let has_loaded = self.refusals.iter().any(|refusal| refusal.state == ReportState::Failed);
        let state = if has_loaded { ReportState::Failed } else { ReportState::Refused };
        (state, Failure { message: describe(revisions), steps, stated })
    }

    /// Whether the refusals are those of single services.
    fn can_split(&self, is_tree_ahead: bool) -> bool {
        // Local edits have kept a rollback from moving the working copy. A transient refusal has had no rollback.
        let is_tree_stuck = is_tree_ahead && !self.refusals.iter().all(|refusal| refusal.is_transient);
        self.by_service().len() == self.refusals.len() && !is_tree_stuck
    }

    fn by_service(&self) -> Refusals<'_> {
        self.refusals.iter().filter_map(|refusal| Some((refusal.service()?, refusal))).collect()
    }

    fn split(&self, running: &NodeRevisions, is_tree_ahead: bool) -> Option<Split> {
        let ties = Ties { running, target: &self.goal.revisions(), survey: self.survey.as_ref()?, is_tree_ahead };
        let split = ties.split(&self.by_service(), &self.affected)?;
        let undoes_pull = is_tree_ahead && split.revisions.held.contains_key(WORKING_COPY);
        (!undoes_pull).then_some(split)
    }

    /// Returns the accepted updates that the target reverts, oldest first.
    fn overtaken<'l>(&self, ledger: &'l Ledger, reverted: &Reverted, timers: &Timers) -> Vec<&'l Entry> {
        // A revert may arrive while the cluster still lists the revision whose time is over.
        let mut timers = timers.clone();
        timers.unconfirmed.retain(|one| !is_owed(one));
        let mut entries: Vec<&Entry> = ledger.way_back.entries().iter().collect();
        let is_over =
            |entry: &Entry| !entry.is_provisional(&self.goal, &timers) || !entry.pinned_back(&self.goal).is_empty();
        entries.retain(|entry| reverted.entries.contains(&entry.number) && is_over(entry));
        if !self.goal.pins.is_empty() {
            // A pin leaves most changes of the commits that it passes to their services.
            entries.retain(|entry| reverts_any_of(entry, reverted));
        }
        entries
    }
}

fn reverts_any_of(entry: &Entry, reverted: &Reverted) -> bool {
    reverts_tree_of(entry, reverted) || entry.services.iter().any(|service| reverted.services.contains_key(service))
}

/// An update that has held the working copy has brought nothing there that a revert could undo.
fn reverts_tree_of(entry: &Entry, reverted: &Reverted) -> bool {
    entry.needs_tree && entry.before().tree() != entry.after().tree() && !reverted.paths.is_empty()
}

/// Whether a plan holds something back that an update has changed, and that a revert changes again.
fn keeps_revert_out(revisions: &NodeRevisions, entry: &Entry, reverted: &Reverted) -> bool {
    if revisions.held.contains_key(WORKING_COPY) && reverts_tree_of(entry, reverted) {
        return true;
    }
    entry.services.iter().any(|service| revisions.held.contains_key(service) && reverted.services.contains_key(service))
}

fn go_back(entry: &Entry, cause: &Refusal) -> Next {
    Next::GoBack(Box::new(entry.clone()), cause.failure.clone())
}

/// Says which services of a partial plan have failed, and what waits behind them.
pub(crate) fn describe(revisions: &NodeRevisions) -> String {
    let mut parts = Vec::new();
    let mut waiting = Vec::new();
    for (name, held) in &revisions.held {
        match &held.behind {
            None => parts.push(held.reason.clone()),
            Some(_) if name == WORKING_COPY => {}
            Some(cause) => waiting.push(format!("{name} waits for {cause}")),
        }
    }
    parts.extend(waiting);
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::SystemTime;

    use ec_wire::report::HeldService;

    use super::*;
    use crate::revisions::{heads, target_at};
    use crate::{Now, TreePath, WayBack};

    fn with_tree_at(tree: u64, revision: u64) -> NodeRevisions {
        let held = HeldService { runs: heads(tree), behind: Some("web".into()), ..HeldService::default() };
        NodeRevisions { held: [(WORKING_COPY.to_owned(), held)].into(), ..NodeRevisions::whole(heads(revision)) }
    }

    #[test]
    fn update_that_held_the_tree_is_not_taken_back() {
        let now = Now { instant: Instant::now(), wall: SystemTime::UNIX_EPOCH };
        let timers = Timers { in_rings: true, ..Timers::default() };
        let target = target_at(1, &heads(5));
        let newest = Followed { target, timers, received: now.instant };
        let reverted = Reverted { paths: [TreePath::new("default/web")].into(), ..Reverted::default() };
        for (tree, is_taken_back) in [(2, false), (3, true)] {
            let offered =
                WayBack::default().offer(&with_tree_at(2, 4), &with_tree_at(tree, 5), &BTreeSet::new(), &newest, now);
            let entry = Entry { needs_tree: true, ..offered.unwrap() };
            assert_eq!(keeps_revert_out(&with_tree_at(tree, 6), &entry, &reverted), is_taken_back, "{tree}");
        }
    }
}
