//! What operators do with rollouts and confirmations, and what they read about them.
//!
//! Every change names the version of the records that it was decided on. So the later of two at the same time is refused
//! and decided again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ec_wire::sync::blocking;
use ec_wire::units::HumanDuration;
use ec_wire::{RetryRequest, Revert, RolloutAction, Stop, SubclusterRollout};

use crate::actor::Actor;
use crate::commit::{BatchBuilder, CommitAnswer, CommitRequest, Propose as _, PushOutcome, PushRequest};
use crate::core::Core;
use crate::entry::{
    AuditEvent, Author, Confirmation, Deadline, Op, Outcome, RepoName, RevisionRecord, Revisions, Rollout, names_of,
};
use crate::error::{Error, Result};
use crate::revisions;
use crate::rollout::{self, Aborted, Confirmed};
use crate::state::{State, View};

/// How long an operator's command waits for the rollout of a commit that was just made.
const BEGIN_TIMEOUT: Duration = super::baselines::ANSWER_TIMEOUT.saturating_add(Duration::from_secs(3));
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the operations of an operator's command for a repository. Its last argument names the operator.
type Command = fn(&State, &View, &RepoName, &str) -> Vec<Op>;
/// How often an operator's command is tried while something else changes the same records.
const ATTEMPTS: usize = 20;

/// The records of rollouts, stops and confirmations.
#[derive(Clone, Copy)]
pub struct Rollouts<'a> {
    pub(crate) core: &'a Core,
}

impl Core {
    pub fn rollouts(&self) -> Rollouts<'_> {
        Rollouts { core: self }
    }
}

impl Rollouts<'_> {
    /// Proposes operations that are made from the newest state, again if that changes meanwhile. `None`: there was
    /// nothing to do. The record for the audit log is one of them: a caller may leave, and this server may end, right
    /// after the change.
    async fn change_records<T: Send + 'static>(
        self,
        actor: &Actor,
        make: impl Fn(&Core, &View) -> Result<Option<(Vec<Op>, T)>> + Clone + Send + 'static,
    ) -> Result<Option<T>> {
        self.core.catch_up().await?;
        for _ in 0..ATTEMPTS {
            let (core, make) = (self.core.clone(), make.clone());
            let made = blocking(move || make(&core, &core.view())).await.map_err(Error::internal)??;
            let Some((ops, result)) = made.filter(|(ops, _)| !ops.is_empty()) else { return Ok(None) };
            if self.core.writer(actor).propose(ops, Vec::new()).await?.iter().all(|outcome| *outcome == Outcome::Done) {
                return Ok(Some(result));
            }
        }
        Err(Error::NotDone("the rollouts have changed during every attempt; try again".into()))
    }

    /// Executes an operator's command. False if there was no rollout that it could apply to.
    pub async fn command(self, actor: &Actor, repo: &RepoName, action: RolloutAction, by: &str) -> Result<bool> {
        let (recorded, change): (_, Command) = match action {
            RolloutAction::Pause => ("rollout.pause", rollout::pause),
            RolloutAction::Resume => ("rollout.resume", |state, view, repo, _| rollout::resume(state, view, repo)),
            RolloutAction::Promote => ("rollout.promote", |state, view, repo, _| rollout::promote(state, view, repo)),
            RolloutAction::Abort => return Ok(self.abort(actor, repo, None, by).await?.is_some()),
        };
        self.await_beginning(repo).await?;
        let (repo, by) = (repo.clone(), by.to_owned());
        let recorded = Op::Audit(actor.event(recorded, repo.as_str()));
        let make = move |core: &Core, view: &View| -> Result<_> {
            let mut ops = change(&core.inner.proposer.state, view, &repo, &by);
            if !ops.is_empty() {
                ops.push(recorded.clone());
            }
            Ok(Some((ops, ())))
        };
        Ok(self.change_records(actor, make).await?.is_some())
    }

    /// Waits briefly until the leader has begun the rollouts of a repository that are due, so that a command finds them.
    async fn await_beginning(self, repo: &RepoName) -> Result<()> {
        self.core.catch_up().await?;
        self.await_leader(repo, rollout::is_about_to_begin, BEGIN_TIMEOUT).await;
        Ok(())
    }

    /// Waits briefly until it is known whether the newest commits of a repository are queued.
    pub async fn await_queue(self, repo: &RepoName) {
        self.await_leader(repo, rollout::is_about_to_compare, QUEUE_TIMEOUT).await;
    }

    async fn await_leader(self, repo: &RepoName, has_work: fn(&View, &RepoName) -> bool, timeout: Duration) {
        let mut batches = self.core.applied_batches();
        let done = batches.wait_for(|_| {
            let view = self.core.view();
            let mut own = view.rollouts.keys().filter(|name| repo.is_global() || *name == repo);
            !own.any(|name| has_work(&view, name))
        });
        drop(self.core.timing().within(timeout, done).await);
    }

    /// Pins a revision, or what the user `by` means without one. `None` if there is nothing to abort.
    pub async fn abort(
        self,
        actor: &Actor,
        repo: &RepoName,
        revision: Option<u64>,
        by: &str,
    ) -> Result<Option<Aborted>> {
        if revision.is_none() {
            self.await_beginning(repo).await?;
        }
        let (name, by, event) = (repo.clone(), by.to_owned(), actor.event("rollout.abort", repo.as_str()));
        let make = move |core: &Core, view: &View| -> Result<_> {
            let (mut ops, aborted) = rollout::abort(&core.inner.proposer.state, view, &name, revision, &by)?;
            if !ops.is_empty() {
                let named = aborted.iter().flat_map(|(repo, revisions)| revisions.iter().map(move |one| (repo, one)));
                ops.push(Op::Audit(AuditEvent { detail: names_of(named), ..event.clone() }));
            }
            Ok(Some((ops, aborted)))
        };
        self.change_records(actor, make).await
    }

    /// Has the next rollout take the stops of a repository along that a request selects. Returns their revisions, which the
    /// caller must have been able to commit. `None` without such a stop.
    pub async fn retry(self, actor: &Actor, repo: &RepoName, request: RetryRequest) -> Result<Option<Revisions>> {
        let event = actor.event("rollout.retry", repo.as_str());
        let client = actor.clone();
        let repo = repo.clone();
        let make = move |core: &Core, view: &View| -> Result<_> {
            let (mut ops, revisions) = rollout::retry(&core.inner.proposer.state, view, &repo, &request);
            if ops.is_empty() {
                return Ok(None);
            }
            core.rollouts().check_kept(&client, &revisions)?;
            let detail = names_of(revisions.iter().map(|(repo, revision)| (repo, revision)));
            ops.push(Op::Audit(AuditEvent { detail, ..event.clone() }));
            Ok(Some((ops, revisions)))
        };
        self.change_records(actor, make).await
    }

    /// Ends the holds of the rollouts that bring a revision. False if none does.
    pub async fn skip_holds(self, actor: &Actor, repo: &RepoName, revision: u64) -> Result<bool> {
        self.await_beginning(repo).await?;
        let (event, repo) = (actor.event("rollout.skip-holds", format!("r{revision} of {repo}")), repo.clone());
        let make = move |core: &Core, view: &View| -> Result<_> {
            let mut ops = rollout::skip_holds(&core.inner.proposer.state, view, &repo, revision);
            ops.extend((!ops.is_empty()).then(|| Op::Audit(event.clone())));
            Ok(Some((ops, ())))
        };
        Ok(self.change_records(actor, make).await?.is_some())
    }

    /// Confirms the commit of a revision. Without one, that is the client's own commit in this repository.
    ///
    /// Makes the change final, so the caller needs the permissions that committing it needs.
    pub async fn confirm(self, actor: &Actor, repo: &RepoName, revision: Option<u64>) -> Result<Option<Confirmed>> {
        let Some(revision) = revision else { return self.confirm_among(actor, BTreeSet::from([repo.clone()])).await };
        self.await_beginning(repo).await?;
        let repo = repo.clone();
        self.confirm_found(actor, move |view| Ok(rollout::waiting_in(view, &repo, revision).cloned())).await
    }

    /// Confirms the client's own commit in these repositories.
    pub async fn confirm_among(self, actor: &Actor, repos: BTreeSet<RepoName>) -> Result<Option<Confirmed>> {
        let user = actor.record().user;
        for repo in &repos {
            self.await_beginning(repo).await?;
        }
        self.confirm_found(actor, move |view| Ok(rollout::meant(view, &user, |repo| repos.contains(repo))?.cloned()))
            .await
    }

    async fn confirm_found(
        self,
        actor: &Actor,
        find: impl Fn(&View) -> Result<Option<Confirmation>> + Clone + Send + 'static,
    ) -> Result<Option<Confirmed>> {
        let (client, event) = (actor.clone(), actor.event("commit.confirm", ""));
        let contacts = self.core.agents().contacts().await;
        let make = move |core: &Core, view: &View| -> Result<_> {
            let Some(found) = find(view)? else { return Ok(None) };
            let (mut ops, confirmed) = rollout::confirm(&core.inner.proposer.state, view, &found)?;
            core.rollouts().check_kept(&client, &confirmed.kept)?;
            let stages_of = |repo: &RepoName, revision| core.rollouts().stages(repo, revision);
            core.effects().check_confirmable(&confirmed.revisions, &contacts, stages_of)?;
            let event = AuditEvent { on: names_of(&confirmed.revisions), ..event.clone() };
            ops.push(Op::Audit(event));
            Ok(Some((ops, confirmed)))
        };
        self.change_records(actor, make).await
    }

    /// Whether a client may confirm a revision that waits for it. Blocks.
    pub fn may_confirm(self, actor: &Actor, repo: &RepoName, revision: u64) -> bool {
        let view = self.core.view();
        rollout::waiting_in(&view, repo, revision).is_some_and(|found| self.check_kept(actor, &found.revisions).is_ok())
    }

    /// Whether it may also abort it, which pins the later commits to its services too. Blocks.
    pub fn may_abort(self, actor: &Actor, repo: &RepoName, revision: u64) -> bool {
        let view = self.core.view();
        let all = view.rollouts.values().flat_map(|record| record.waiting());
        let mut pinned = all.filter(|found| found.is_of(repo, revision)).map(|found| &found.fallback.revisions);
        self.may_confirm(actor, repo, revision) && pinned.all(|revisions| self.check_kept(actor, revisions).is_ok())
    }

    /// Refuses to make revisions final that the client could not have committed. Blocks.
    pub(super) fn check_kept(self, actor: &Actor, revisions: &Revisions) -> Result<()> {
        let proposer = &self.core.inner.proposer;
        let builder = BatchBuilder::new(
            proposer.state.clone(),
            self.core.inner.options.limits.gate,
            proposer.wall_ms(),
            actor.clone(),
        )?;
        revisions.iter().try_for_each(|(repo, revision)| builder.check_kept(repo, *revision))
    }

    /// Commits. The cluster pins the commit unless it is confirmed within this time.
    pub async fn commit_until_confirmed(
        self,
        actor: &Actor,
        mut request: CommitRequest,
        within: Duration,
    ) -> Result<CommitAnswer> {
        let key = match request.idempotency_key.take() {
            Some(key) => key,
            None => {
                let random: [u8; 16] =
                    self.core.inner.proposer.state.environment().random().map_err(Error::internal)?;
                hex::encode(random)
            }
        };
        request.idempotency_key = Some(key.clone());
        let author = request.author.clone();
        self.announce(actor, &author, &key, within).await?;
        let result = self.core.commit(actor, request).await;
        if !may_have_moved(&result, |answer| answer.repos.values().any(|committed| committed.changed)) {
            self.withdraw(actor, author, key).await;
        }
        result
    }

    /// Pushes. The cluster pins the revision unless it is confirmed within this time.
    pub async fn push_until_confirmed(
        self,
        actor: &Actor,
        request: PushRequest,
        within: Duration,
    ) -> Result<PushOutcome> {
        let main = self.core.repos().get(&request.repo)?.head_ref.clone();
        let Some(command) = request.commands.iter().find(|command| command.name == main) else {
            return Err(Error::Invalid(format!("only a push of {} can wait for a confirmation", main.short())));
        };
        let (author, key) = (request.author.clone(), rollout::key_of_push(&request.repo, command.new));
        self.announce(actor, &author, &key, within).await?;
        let result = self.core.push(actor, request).await;
        if !may_have_moved(&result, |outcome| outcome.head.is_some()) {
            self.withdraw(actor, author, key).await;
        }
        result
    }

    async fn announce(self, actor: &Actor, author: &Author, key: &str, within: Duration) -> Result<()> {
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let (author, key) = (author.clone(), key.to_owned());
        let announce = move |core: &Core, view: &View| -> Result<_> {
            // A repeated request that was committed before keeps its time.
            let is_done = core.inner.proposer.state.idempotent_answer(&author.user, &key)?.is_some();
            let announcement = rollout::announcement(view, &author, &key, within_ms);
            Ok((!is_done).then(|| (vec![Op::Announce { announcement, is_withdrawn: false }], ())))
        };
        self.change_records(actor, announce).await.map(drop)
    }

    async fn withdraw(self, actor: &Actor, author: Author, key: String) {
        let forget = move |_: &Core, view: &View| {
            let announced = view.announcement(&author.user, &key).cloned();
            Ok(announced.map(|announcement| (vec![Op::Announce { announcement, is_withdrawn: true }], ())))
        };
        // Otherwise it expires.
        drop(self.change_records(actor, forget).await);
    }

    /// The reverts among the revisions after the first number up to the second. Blocks.
    pub fn reverts(self, repo: &RepoName, range: (u64, u64)) -> Result<Vec<Revert>> {
        revisions::reverts(&self.core.inner.proposer.state, &self.core.view(), repo, range)
    }

    /// The stops of all subclusters. Their reasons have the output of nodes only if `may_quote`. Blocks.
    pub fn stops(self, may_quote: impl Fn(&RepoName) -> bool) -> Result<Vec<Stop>> {
        rollout::stops(&self.core.inner.proposer.state, &self.core.view(), may_quote)
    }

    /// Blocks.
    pub fn revision(self, repo: &RepoName, revision: u64) -> Result<Option<RevisionRecord>> {
        Ok(self.core.inner.proposer.state.revision(repo, revision)?)
    }

    /// How far a revision is, by subcluster. Blocks.
    pub fn stages(self, repo: &RepoName, revision: u64) -> Result<BTreeMap<RepoName, SubclusterRollout>> {
        rollout::stages(&self.core.inner.proposer.state, &self.core.view(), repo, revision)
    }

    /// The commits that wait for their confirmation, each once.
    pub fn confirmations(self) -> Vec<Confirmation> {
        let view = self.core.view();
        let all = view.rollouts.values().flat_map(|record| record.waiting());
        let first: BTreeSet<_> = all.map(Confirmation::first_revision).collect();
        first.into_iter().filter_map(|(repo, revision)| rollout::waiting_in(&view, repo, *revision)).cloned().collect()
    }

    pub fn is_paused(self, subcluster: &RepoName) -> bool {
        self.core.view().rollout(subcluster).is_some_and(|rollout| rollout.paused_by.is_some())
    }

    /// The running rollouts, by subcluster.
    pub fn running(self) -> BTreeMap<RepoName, Rollout> {
        let view = self.core.view();
        view.rollouts.iter().filter_map(|(name, record)| Some((name.clone(), record.running.clone()?))).collect()
    }

    /// How long a revision may still wait for its confirmation, if it does.
    pub fn confirm_within(self, repo: &RepoName, revision: u64) -> Option<HumanDuration> {
        rollout::confirm_within(&self.core.view(), repo, revision)
    }

    /// Whether a restore or an upgrade has stopped that time.
    pub fn is_confirmation_paused(self, repo: &RepoName, revision: u64) -> bool {
        rollout::waiting_in(&self.core.view(), repo, revision)
            .is_some_and(|waiting| waiting.deadline == Deadline::Paused)
    }
}

/// False if a write has certainly made no revision.
fn may_have_moved<T>(result: &Result<T>, has_moved: impl Fn(&T) -> bool) -> bool {
    result.as_ref().map_or_else(|error| matches!(error, Error::Unavailable(_)), has_moved)
}
