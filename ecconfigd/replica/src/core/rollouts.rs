//! The leader's task for rollouts: asks [`crate::rollout`] for the next step and takes it.
//!
//! Every step names the version of the records that it was decided on. So a leader that was deposed meanwhile, or an
//! operator's command at the same time, cannot cause a wrong one: the later of the two is refused and decided again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::api::{NodeHealth, NodeReport, ReportState, RolloutAction, SubclusterRollout};
use cluster::error::Chain;
use cluster::sync::blocking;
use cluster::text::printable;
use cluster::units::HumanDuration;
use cluster::version::Feature;
use time::OffsetDateTime;
use tokio::time::Instant;

use super::Core;
use crate::actor::Actor;
use crate::applied::{AGENT, Agent, Contacts};
use crate::commit::{BatchBuilder, CommitAnswer, CommitRequest, Propose as _};
use crate::entry::{AuditEvent, NodeName, Op, Outcome, RepoName, RevertRecord};
use crate::error::{Error, Result};
use crate::rollout::{self, Confirmed, Observation, Observed, Work};
use crate::state::View;

/// How often the leader looks for work without a running rollout.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between two steps: nodes that report at the same time are judged together.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// After a step that was taken: the next one may be due at once.
const NEXT_STEP: Duration = Duration::from_millis(1);
/// Silence and the time of a hold have no entry.
const SILENCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the servers are asked which nodes they hear.
const CONTACTS_INTERVAL: Duration = Duration::from_secs(3);
/// After a step that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A reason is one line of a commit's message.
const REASON_CHARS: usize = 300;
/// How often an operator's command is tried while something else changes the same records.
const ATTEMPTS: usize = 20;

/// The leader's memory between two steps.
#[derive(Default)]
struct Memory {
    contacts: Option<(Instant, Contacts)>,
    /// The repositories that were searched for policies, and the cluster version then.
    searched: Option<(u32, BTreeSet<RepoName>)>,
}

/// Runs until the core stops.
pub(super) async fn run(core: Core) {
    let mut batches = core.applied_batches();
    let mut memory = Memory::default();
    let mut pause = IDLE_INTERVAL;
    while core.inner.stopping.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        pause = IDLE_INTERVAL;
        if !core.inner.proposer.raft.is_leader() || !core.supports(Feature::Rollouts) {
            memory = Memory::default();
            continue;
        }
        batches.borrow_and_update();
        match core.inner.stopping.run_until_cancelled(core.rollouts().take_step(&mut memory)).await {
            Some(Ok(true)) => pause = NEXT_STEP,
            Some(Ok(false)) if rollout::is_due(&core.view()) => {
                drop(tokio::time::timeout(SILENCE_INTERVAL, batches.changed()).await);
                pause = STEP_INTERVAL;
            }
            Some(Ok(false)) | None => {}
            Some(Err(error)) => {
                tracing::warn!("a rollout waits: {}", Chain(&error));
                pause = RETRY_INTERVAL;
            }
        }
    }
}

/// The records of rollouts, reverts and confirmations.
#[derive(Clone, Copy)]
pub struct Rollouts<'a> {
    core: &'a Core,
}

impl Core {
    pub fn rollouts(&self) -> Rollouts<'_> {
        Rollouts { core: self }
    }
}

impl Rollouts<'_> {
    /// Takes the next step, and returns whether there was one.
    async fn take_step(self, memory: &mut Memory) -> Result<bool> {
        let view = self.core.view();
        let repos: BTreeSet<RepoName> = view.repos.keys().cloned().collect();
        if memory.searched.as_ref().is_none_or(|(version, known)| *version != view.version || *known != repos) {
            let searched = view.clone();
            let found = blocking(move || rollout::adopt(&searched)).await.map_err(Error::internal)??;
            if !found.is_empty() {
                self.core.inner.proposer.propose(found, Vec::new()).await?;
            }
            memory.searched = Some((view.version, repos));
        }
        if !rollout::is_due(&view) {
            return Ok(false);
        }
        let contacts = self.recent_contacts(memory, &view).await;
        let (core, state) = (self.core.clone(), self.core.inner.proposer.state.clone());
        let next = blocking(move || {
            let observed = core.rollouts().observe(&view, &contacts)?;
            rollout::next(&state, &view, &observed)
        });
        match next.await.map_err(Error::internal)?? {
            None => Ok(false),
            Some(Work::Propose(ops)) => {
                let outcomes = self.core.inner.proposer.propose(ops, Vec::new()).await?;
                // After a refusal something has changed meanwhile, and it is decided again.
                Ok(outcomes.iter().all(|outcome| *outcome == Outcome::Done))
            }
            Some(Work::Commit(request)) => self.commit_revert(request).await.map(|()| true),
        }
    }

    async fn commit_revert(self, request: CommitRequest) -> Result<()> {
        tracing::warn!("{}", request.message.lines().next().unwrap_or_default());
        match self.core.commit(&Actor::Server, request.clone()).await {
            Err(error @ (Error::Refused { .. } | Error::TooLarge { .. } | Error::Invalid(_))) => {
                let why = match &error {
                    Error::Refused { findings } if !findings.is_empty() => findings[0].to_string(),
                    error => error.to_string(),
                };
                tracing::error!("a revert is refused: {why}");
                match rollout::record_obstacle(&self.core.view(), &request, why) {
                    Some(op) => self.core.inner.proposer.propose_one(op).await.map(drop),
                    None => Ok(()),
                }
            }
            // Another commit was faster: the next step is based on it.
            Ok(_) | Err(Error::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn recent_contacts(self, memory: &mut Memory, view: &View) -> Contacts {
        if !rollout::needs_nodes(view) {
            return Contacts::default();
        }
        match &memory.contacts {
            Some((read, contacts)) if read.elapsed() < CONTACTS_INTERVAL => contacts.clone(),
            _ => {
                let contacts = self.core.agents().contacts().await;
                memory.contacts = Some((Instant::now(), contacts.clone()));
                contacts
            }
        }
    }

    /// What the nodes of subclusters with rollouts report. Blocks.
    fn observe(self, view: &View, contacts: &Contacts) -> Result<Observed> {
        let mut observed =
            Observed { clock_ms: view.clock_now_ms(), nodes: BTreeMap::new(), is_early: contacts.uncertain.is_some() };
        if !rollout::needs_nodes(view) {
            return Ok(observed);
        }
        let has_rollouts =
            |node: &NodeName| view.nodes.get(node).is_some_and(|record| view.rollouts.contains_key(&record.subcluster));
        let mut reports: BTreeMap<NodeName, Vec<NodeReport>> = BTreeMap::new();
        for record in self.core.reports().all()?.into_iter().filter(|record| has_rollouts(&record.node)) {
            if let Ok(report) = serde_json::from_slice::<NodeReport>(&record.json) {
                // Its time is that of a wall clock, by which nothing is decided.
                reports.entry(record.node).or_default().push(NodeReport { time: None, ..report });
            }
        }
        for node in view.nodes.values().filter(|node| view.rollouts.contains_key(&node.subcluster)) {
            let reports = reports.remove(&node.name).unwrap_or_default();
            let target = view.targets_of(&node.subcluster).map(|targets| targets.of(&node.name).api());
            let agent = Agent::new(&node.name, &reports, contacts, OffsetDateTime::UNIX_EPOCH);
            let refusal = reports.iter().find(|report| {
                let failed = matches!(report.state, ReportState::Refused | ReportState::Failed);
                failed
                    && report.program != AGENT
                    && target.as_ref().is_some_and(|target| target.serial == report.serial)
            });
            let (health, reason) = match refusal {
                Some(report) => (NodeHealth::Failed, Some(format!("{}: {}", report.program, report.detail))),
                None if agent.exists() => agent.health(target.as_ref()),
                None => continue,
            };
            let reason = reason.map(|reason| first_line(&reason));
            observed.nodes.insert(node.name.clone(), Observation { health, reason });
        }
        Ok(observed)
    }

    /// Proposes operations that are made from the newest state, again if that changes meanwhile. `None`: there was
    /// nothing to do. The record for the audit log is one of them: a caller may leave, and this server may end, right
    /// after the change.
    async fn change_records<T: Send + 'static>(
        self,
        actor: &Actor,
        make: impl Fn(&Core, &View) -> Result<Option<(Vec<Op>, T)>> + Clone + Send + 'static,
    ) -> Result<Option<T>> {
        self.core.replicated().require(Feature::Rollouts)?;
        self.core.catch_up().await?;
        for _ in 0..ATTEMPTS {
            let (core, make) = (self.core.clone(), make.clone());
            let made = blocking(move || make(&core, &core.view())).await.map_err(Error::internal)??;
            let Some((ops, result)) = made.filter(|(ops, _)| !ops.is_empty()) else { return Ok(None) };
            if self.core.writer(actor).propose(ops, Vec::new()).await?.iter().all(|outcome| *outcome == Outcome::Done) {
                return Ok(Some(result));
            }
        }
        Err(Error::NotDone("the rollouts change all the time".into()))
    }

    /// Executes an operator's command. False if there was no rollout that it could apply to.
    pub async fn command(self, actor: &Actor, repo: &RepoName, action: RolloutAction, by: &str) -> Result<bool> {
        let (repo, by) = (repo.clone(), by.to_owned());
        let recorded = match action {
            RolloutAction::Pause => "rollout.pause",
            RolloutAction::Resume => "rollout.resume",
            RolloutAction::Abort => "rollout.abort",
            RolloutAction::Promote => "rollout.promote",
        };
        let (recorded, client) = (Op::Audit(actor.event(recorded, repo.as_str())), actor.clone());
        let make = move |core: &Core, view: &View| -> Result<_> {
            let mut ops = match action {
                RolloutAction::Pause => rollout::pause(view, &repo, &by),
                RolloutAction::Resume => {
                    let kept = rollout::kept_by_resume(&core.inner.proposer.state, view, &repo)?;
                    core.rollouts().check_kept(&client, kept)?;
                    rollout::resume(view, &repo)
                }
                RolloutAction::Promote => rollout::promote(view, &repo, &by),
                RolloutAction::Abort => rollout::abort(&core.inner.proposer.state, view, &repo, &by)?,
            };
            if !ops.is_empty() {
                ops.push(recorded.clone());
            }
            Ok(Some((ops, ())))
        };
        Ok(self.change_records(actor, make).await?.is_some())
    }

    /// Confirms the commit of a revision, or the newest one that waits for it.
    ///
    /// Makes the change final, so the caller needs the rights that committing it needs.
    pub async fn confirm(self, actor: &Actor, repo: &RepoName, revision: Option<u64>) -> Result<Option<Confirmed>> {
        let (repo, client, event) = (repo.clone(), actor.clone(), actor.event("commit.confirm", ""));
        let make = move |core: &Core, view: &View| -> Result<_> {
            let Some((op, confirmed)) = rollout::confirm(view, &repo, revision) else { return Ok(None) };
            core.rollouts().check_kept(&client, confirmed.revisions.clone())?;
            let named = confirmed.revisions.iter().map(|(repo, revision)| format!("r{revision} of {repo}"));
            let event = AuditEvent { on: named.collect::<Vec<_>>().join(", "), ..event.clone() };
            Ok(Some((vec![op, Op::Audit(event)], confirmed)))
        };
        self.change_records(actor, make).await
    }

    /// Whether a client may confirm a revision that waits for it. Blocks.
    pub fn may_confirm(self, actor: &Actor, repo: &RepoName, revision: u64) -> bool {
        let found = rollout::confirm(&self.core.view(), repo, Some(revision));
        found.is_some_and(|(_, confirmed)| self.check_kept(actor, confirmed.revisions).is_ok())
    }

    /// Refuses to make revisions final that the client could not have committed. Blocks.
    fn check_kept(self, actor: &Actor, revisions: impl IntoIterator<Item = (RepoName, u64)>) -> Result<()> {
        let proposer = &self.core.inner.proposer;
        let mut builder =
            BatchBuilder::new(proposer.state.clone(), self.core.inner.options.limits.gate, proposer.wall_ms());
        builder.on_behalf_of(actor.clone())?;
        revisions.into_iter().try_for_each(|(repo, revision)| builder.check_kept(&repo, revision))
    }

    /// Commits. The cluster reverts the commit unless it is confirmed within this time.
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
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let (author, announced) = (request.author.clone(), key.clone());
        let announce = move |core: &Core, view: &View| -> Result<_> {
            // A repeated request that was committed before keeps its time.
            let is_done = core.inner.proposer.state.idempotent_answer(&author.user, &announced)?.is_some();
            Ok((!is_done).then(|| (vec![rollout::announce(view, &author, &announced, within_ms)], ())))
        };
        self.change_records(actor, announce).await?;
        let author = request.author.clone();
        let result = self.core.commit(actor, request).await;
        let is_committed = match &result {
            Ok(answer) => answer.repos.values().any(|committed| committed.changed),
            // It may still happen.
            Err(Error::Unavailable(_)) => true,
            Err(_) => false,
        };
        if !is_committed {
            let forget = move |_: &Core, view: &View| Ok(rollout::forget(view, &author, &key).map(|op| (vec![op], ())));
            // Otherwise it expires.
            drop(self.change_records(actor, forget).await);
        }
        result
    }

    /// How far a revision is, by subcluster. Blocks.
    pub fn stages(self, repo: &RepoName, revision: u64) -> Result<BTreeMap<RepoName, SubclusterRollout>> {
        rollout::stages(&self.core.inner.proposer.state, &self.core.view(), repo, revision)
    }

    /// What the cluster itself still has to revert.
    pub fn owed_reverts(self) -> Vec<RevertRecord> {
        self.core.view().reverts.reverts.clone()
    }

    /// How long a revision may still wait for its confirmation, if it does.
    pub fn confirm_within(self, repo: &RepoName, revision: u64) -> Option<HumanDuration> {
        rollout::confirm_within(&self.core.view(), repo, revision)
    }
}

/// The first line of a node's text, for a message.
fn first_line(text: &str) -> String {
    printable(text.lines().next().unwrap_or_default()).chars().take(REASON_CHARS).collect()
}
