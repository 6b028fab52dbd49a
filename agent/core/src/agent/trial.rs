//! Trial runs: what would become of an edit on this node if it were committed.
//!
//! A trial run makes the tries that the update to its commit would make, each up to its checks: first the whole, and after
//! each refusal the part that the [ties](crate::ties) leave. It refuses the edit as soon as a service that the edit changes
//! would be held. Each further try leaves out at least one more service, so the tries end.
//!
//! Invariant: a trial run records no failure, so it makes no difference to any update.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::FailureCause;
use ec_wire::changes::{CommitEffect, CommitPart};
use ec_wire::report::HeldService;

use super::Agenda;
use crate::machine::{Account, Context};
use crate::steps::{self, Plans, Tried};
use crate::ties::{Refusals, Survey, Ties};
use crate::transition::Course;
use crate::{Failure, Halt, Heads, NodeRevisions, Refusal, Setback, TrialResult};

/// An edit, and what its tries have found so far.
#[derive(Debug, Default)]
struct Trial {
    /// The newest revisions without the edit.
    committed: Heads,
    /// The revisions that its commit would make.
    edited: Heads,
    /// The services whose plans the edit changes. Known with the survey.
    changed: BTreeSet<String>,
    /// It has the edit as its last commit.
    survey: Option<Survey>,
    /// One for each try, oldest first.
    refusals: Vec<Refusal>,
    /// The other checks that have failed in the last try. An update would have ended before them.
    further_failures: Vec<Failure>,
    /// The services whose files the refused tries would have changed.
    affected: BTreeSet<String>,
}

/// What follows from a refused try.
enum Next {
    Try(NodeRevisions),
    Refuse(String),
}

/// Tries the edit between two sets of revisions.
pub(super) async fn run(
    cx: &mut Context<'_>,
    agenda: &Agenda,
    committed: Heads,
    edited: Heads,
) -> Result<TrialResult, Halt> {
    let mut to = NodeRevisions::whole(edited.clone());
    let mut trial = Trial { committed, edited, ..Trial::default() };
    let mut reports = Vec::new();
    loop {
        let transition = agenda.transition(cx.ledger, Course::Trial, cx.ledger.record.applied_serial, to);
        cx.account = Account { reports, ..Account::default() };
        let result = steps::try_out(cx, &mut Plans::unread(transition)).await;
        if let Err(setback) = &result {
            steps::abandon(cx, setback).await?;
        }
        let (refusal, further_failures) = match result {
            Ok(Tried { failed_checks, .. }) if !cx.account.problems.is_empty() => {
                (Refusal::new(cx.account.problems.join("; "), FailureCause::Other.into()), failed_checks)
            }
            Ok(Tried { failed_checks, actions }) if failed_checks.is_empty() => {
                return Ok(TrialResult::Accepted { actions, failed: trial.by_service().into_keys().collect() });
            }
            Ok(Tried { mut failed_checks, .. }) => (failed_checks.remove(0).into(), failed_checks),
            Err(Setback::Refused(refusal)) => (*refusal, Vec::new()),
            Err(Setback::Failed(failure)) => ((*failure).into(), Vec::new()),
            Err(Setback::Halt(halt)) => return Err(halt),
        };
        trial.refusals.push(refusal);
        trial.further_failures = further_failures;
        trial.affected.extend(cx.account.affected.drain(..));
        reports = std::mem::take(&mut cx.account.reports);
        match choose_next(cx, &mut trial).await? {
            Next::Try(rest) => to = rest,
            Next::Refuse(why) => return Ok(TrialResult::Refused(why)),
        }
    }
}

async fn choose_next(cx: &mut Context<'_>, trial: &mut Trial) -> Result<Next, Halt> {
    // A node that is updated by hand takes revisions only as a whole.
    if cx.memory.settings.is_manual || !trial.can_split() {
        return Ok(Next::Refuse(trial.all_failures()));
    }
    if trial.survey.is_none() {
        let committed = NodeRevisions::whole(trial.committed.clone());
        let edited = NodeRevisions::whole(trial.edited.clone());
        let survey = steps::survey(cx, &committed, &edited).await?;
        let changed = cx.changed_services(&trial.committed, &trial.edited).await?;
        if let Some(survey) = survey {
            trial.set_survey(survey, changed);
        }
    }
    Ok(trial.next(&cx.ledger.way_back.running(cx.ledger.accepted())))
}

impl Trial {
    /// Adds the edit to the commits that the servers know.
    fn set_survey(&mut self, mut survey: Survey, changed: BTreeSet<String>) {
        let mut parts = Vec::new();
        for (repo, head) in &self.edited {
            if self.committed.get(repo) != Some(head) {
                parts.push(CommitPart { repo: repo.clone(), revision: head.revision, undone: None });
            }
        }
        if let Some(commits) = &mut survey.changes.commits {
            commits.push(CommitEffect { parts, services: changed.clone() });
        }
        self.survey = Some(survey);
        self.changed = changed;
    }

    fn next(&self, running: &NodeRevisions) -> Next {
        let Some(survey) = &self.survey else { return Next::Refuse(self.all_failures()) };
        let ties = Ties { running, target: &NodeRevisions::whole(self.edited.clone()), survey, is_tree_ahead: false };
        let Some(split) = ties.split(&self.by_service(), &self.affected) else {
            return Next::Refuse(self.all_failures());
        };
        let mut blocked = split.revisions.held.clone();
        blocked.retain(|name, _| self.changed.contains(name));
        if blocked.is_empty() { Next::Try(split.revisions) } else { Next::Refuse(self.explain(&blocked)) }
    }

    /// Whether each refusal is that of another service.
    fn can_split(&self) -> bool {
        self.by_service().len() == self.refusals.len()
    }

    fn by_service(&self) -> Refusals<'_> {
        self.refusals.iter().filter_map(|refusal| Some((refusal.service()?, refusal))).collect()
    }

    fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.refusals.iter().map(|refusal| &refusal.failure).chain(&self.further_failures)
    }

    fn all_failures(&self) -> String {
        let messages: Vec<&str> = self.failures().map(|failure| failure.message.as_str()).collect();
        messages.join("; ")
    }

    /// Says why these services of the edit would be held: their own failures, and those that they wait for.
    fn explain(&self, blocked: &BTreeMap<String, HeldService>) -> String {
        let mut concerned = self.changed.clone();
        concerned.extend(blocked.values().filter_map(|held| held.behind.clone()));
        let mut parts = Vec::new();
        for failure in self.failures() {
            if failure.cause().service.is_some_and(|service| concerned.contains(&service)) {
                parts.push(failure.message.clone());
            }
        }
        for (name, held) in blocked {
            if let Some(cause) = &held.behind {
                parts.push(format!("{name} waits for {cause}"));
            }
        }
        parts.join("; ")
    }
}
