//! Makes the transition of each list, runs the list, and passes its result to its [ending](super::endings).

use ec_wire::StepReport;
use ec_wire::changes::CommitEffect;

use super::Agenda;
use super::attempt::Attempt;
use super::chores::Settled;
use crate::halt::unless_halted;
use crate::machine::Account;
use crate::returns::Return;
use crate::steps::{self, Plans, Repaired, Updated};
use crate::ties::Split;
use crate::transition::{Course, Transition};
use crate::{Halt, Ledger, NodeRevisions, PendingUpdate, Setback};

impl Attempt<'_> {
    /// `held_commits` are those that this try leaves out.
    pub(super) async fn update(
        &mut self,
        serial: u64,
        mut to: NodeRevisions,
        held_commits: &[CommitEffect],
    ) -> Result<(), Halt> {
        loop {
            let transition = self.way_to(serial, to, held_commits);
            let mut plans = self.begin(transition, Vec::new());
            match steps::update(&mut self.cx, &mut plans).await {
                Ok(Updated::NeedsInterim(interim)) => to = interim,
                Ok(Updated::Loaded(loaded)) => return self.end_update(plans.transition, loaded).await,
                Ok(Updated::Unchanged) => return self.end_unchanged(plans.transition).await,
                Err(setback) => return self.end_with_setback(&plans, setback).await,
            }
        }
    }

    fn way_to(&mut self, serial: u64, to: NodeRevisions, held_commits: &[CommitEffect]) -> Transition {
        let mut transition = self.agenda.transition(self.cx.ledger, Course::Update, serial, to);
        let pursuit = self.pursuit();
        transition.reverted = pursuit.reverted.clone().unwrap_or_default();
        transition.skips_debounce = pursuit.has_tried;
        let Some(mut newest) = self.followed().cloned() else { return transition };

        // The deadline of a commit that stays out must not take back others.
        for part in held_commits.iter().flat_map(|commit| &commit.parts) {
            newest.timers.unconfirmed.retain(|one| one.repo != part.repo || one.revision != part.revision);
        }
        let way_back = &self.cx.ledger.way_back;
        let running = way_back.running(self.cx.ledger.accepted());
        let from = if transition.to.is_whole() { &transition.from } else { &running };
        transition.entry = way_back.offer(from, &transition.to, &transition.reverted.forked, &newest, self.cx.seen.now);
        transition.way_back = transition.entry.as_ref().map(|entry| entry.number);
        transition.in_rings = newest.timers.in_rings;
        transition.follows_servers = true;
        transition
    }

    /// Goes on with an update that was interrupted, or rolls it back.
    pub(super) async fn finish_pending(&mut self, pending: PendingUpdate) -> Result<(), Halt> {
        if self.cx.seen.tree == *pending.revisions().tree() && pending.failure.is_none() {
            return self.resume(pending).await;
        }
        let rollback = match self.rest_of(&pending) {
            Some(rest) => self.partial_rollback(&pending, rest),
            None => self.whole_rollback(&pending),
        };
        let mut reports = Vec::new();
        if let Some(failure) = &pending.failure {
            tracing::warn!(serial = pending.serial, why = failure.message, "rolling back to the previous revisions");
            reports.clone_from(&failure.steps);
        }
        let mut plans = self.begin(rollback, reports);
        let restored = unless_halted(steps::roll_back(&mut self.cx, &mut plans).await)?;
        if plans.transition.is_partial {
            self.end_partial_rollback(&plans, &restored, pending);
            return Ok(());
        }
        self.end_rollback(&plans, &restored, pending).await
    }

    async fn resume(&mut self, pending: PendingUpdate) -> Result<(), Halt> {
        tracing::info!(serial = pending.serial, "finishing an update that has begun");
        let mut transition =
            self.agenda.transition(self.cx.ledger, Course::Resume, pending.serial, pending.revisions());
        let mut reports = Vec::new();
        transition.services = pending.services;
        if let Some(pursuit) = self.agenda.pursuit.as_ref().filter(|pursuit| pursuit.goal.is_that_of(&transition.to)) {
            transition.reverted = pursuit.reverted.clone().unwrap_or_default();
        }
        if let Some(progress) = &self.cx.ledger.progress {
            let is_moving = |name: &String| !transition.to.held.contains_key(name);
            transition.services = progress.affected.iter().filter(|name| is_moving(name)).cloned().collect();
            let passed = progress.passed.iter().filter(|(name, _)| is_moving(name));
            reports = passed.flat_map(|(_, reports)| reports.clone()).collect();
        }
        let mut plans = self.begin(transition, reports);
        let setback = match steps::resume(&mut self.cx, &mut plans).await {
            Ok(loaded) => return self.end_update(plans.transition, loaded).await,
            Err(Setback::Refused(refusal)) => steps::failed_after(&self.cx, *refusal).into(),
            Err(setback) => setback,
        };
        self.end_with_setback(&plans, setback).await
    }

    /// Returns what may stay of an update in which one service has failed.
    fn rest_of(&self, pending: &PendingUpdate) -> Option<Split> {
        let present = pending.revisions();
        let rest = self.cx.ledger.progress.as_ref()?.without(pending.failure.as_ref()?, &present)?;
        // Otherwise an operator has moved the working copy.
        [present.tree(), rest.revisions.tree()].contains(&&self.cx.seen.tree).then_some(rest)
    }

    fn partial_rollback(&mut self, pending: &PendingUpdate, rest: Split) -> Transition {
        self.cx.ledger.way_back.narrow(&rest);
        let to = rest.revisions;
        Transition {
            course: Course::Rollback,
            serial: self.cx.ledger.record.applied_serial,
            from: pending.revisions(),
            tree: Some(to.tree().clone()).filter(|tree| *tree != self.cx.seen.tree),
            services: pending.services.iter().filter(|name| to.held.contains_key(*name)).cloned().collect(),
            is_partial: true,
            to,
            ..Transition::default()
        }
    }

    fn whole_rollback(&self, pending: &PendingUpdate) -> Transition {
        let accepted = self.cx.ledger.accepted();
        let mut rollback = Transition {
            course: Course::Rollback,
            serial: self.cx.ledger.record.applied_serial,
            from: pending.revisions(),
            to: if accepted.is_empty() { NodeRevisions::whole(pending.from.clone()) } else { accepted },
            ..Transition::default()
        };
        if self.cx.seen.tree == *rollback.from.tree() && !pending.from.is_empty() && pending.from != self.cx.seen.tree {
            rollback.tree = Some(pending.from.clone());
        }
        // Without a failure, the services have loaded nothing, unless an operator has moved the working copy since.
        if pending.failure.is_some() || self.cx.seen.tree != pending.from {
            rollback.services.clone_from(&pending.services);
        }
        rollback
    }

    pub(super) async fn go_back(&mut self, returning: Return) -> Result<(), Halt> {
        self.agenda.planned_at = None;
        let former = returning.revisions();
        let is_first_installation = returning.is_unrecorded() && returning.entry.from.is_empty();
        let mut transition = Transition {
            course: Course::Return,
            serial: self.cx.ledger.record.applied_serial,
            from: self.cx.ledger.accepted(),
            tree: returning.moves_tree.then(|| former.tree().clone()),
            to: if is_first_installation { NodeRevisions::default() } else { former },
            follows_servers: returning.rejects.is_some(),
            services: returning.entry.services,
            spared: returning.spared.unwrap_or_default(),
            way_back: Some(returning.entry.number),
            ..Transition::default()
        };
        transition.reverted.after =
            returning.entry.from.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
        let mut plans = self.begin(transition, returning.failure.steps);
        let result = steps::go_back(&mut self.cx, &mut plans).await;
        if let Err(setback) = &result {
            steps::abandon(&mut self.cx, setback).await?;
        }
        unless_halted(result)?;
        self.end_return().await
    }

    pub(super) async fn repair(&mut self) -> Result<(), Halt> {
        self.update.is_repair = true;
        let ledger = &self.cx.ledger;
        let repair = self.agenda.transition(ledger, Course::Repair, ledger.record.applied_serial, ledger.accepted());
        let mut plans = self.begin(repair, Vec::new());
        match steps::repair(&mut self.cx, &mut plans).await {
            Ok(Repaired::Unchanged) => self.end_repair(Settled::Unchanged).await,
            Ok(Repaired::Loaded) => {
                self.note_activated();
                self.end_repair(Settled::Accepted).await
            }
            Err(setback) => self.end_with_setback(&plans, setback).await,
        }
    }

    /// Installs the files that a reboot has removed. The update or repair that follows reports a failure.
    pub(super) async fn restore(&mut self) -> Result<(), Halt> {
        let ledger = &self.cx.ledger;
        let running = ledger.way_back.running(ledger.accepted());
        let restore = self.agenda.transition(ledger, Course::Restore, ledger.record.applied_serial, running.clone());
        let mut plans = self.begin(Transition { from: running, ..restore }, Vec::new());
        let result = steps::restore(&mut self.cx, &mut plans).await;
        if let Err(setback) = &result {
            steps::abandon(&mut self.cx, setback).await?;
        }
        let why = match result {
            Ok(()) => self.cx.account.problems.join("; "),
            Err(Setback::Refused(refusal)) => refusal.failure.message,
            Err(Setback::Failed(failure)) => failure.message,
            Err(Setback::Halt(halt)) => return Err(halt),
        };
        if !why.is_empty() {
            tracing::warn!(why, "a problem with the files that the reboot has removed");
        }
        self.tidy().await
    }

    /// Begins a list, whose account starts with these reports of earlier ones.
    fn begin(&mut self, transition: Transition, reports: Vec<StepReport>) -> Plans {
        if self.cx.ledger.record.pending.is_none() {
            self.update.healthy = None;
        }
        let healthy = self.update.healthy.get_or_insert_with(|| self.cx.seen.healthy.clone()).clone();
        self.cx.account = Account { reports, ..Account::default() };
        Plans::unread(Transition { healthy, ..transition })
    }
}

impl Agenda {
    /// Returns a transition from the accepted revisions.
    pub(super) fn transition(&self, ledger: &Ledger, course: Course, serial: u64, to: NodeRevisions) -> Transition {
        let from = ledger.accepted();
        Transition {
            course,
            serial,
            is_install_due: self.is_install_due,
            is_limited: from.is_uniform() && to.is_uniform() && self.planned_at.as_ref() == Some(&from.revisions),
            guards_all: !ledger.way_back.went_back().is_empty(),
            from,
            to,
            ..Transition::default()
        }
    }
}
