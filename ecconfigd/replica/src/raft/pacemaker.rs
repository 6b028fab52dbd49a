//! The task that times heartbeats and elections, in place of openraft's fixed timers.
//!
//! A leader sends a [`Pulse`] to every member at each heartbeat. The other members send one to each voter every
//! second, so that they know disks and lines before they need them for an election. A leader that no quorum answers,
//! or whose disk hangs, says so in its pulses, and the others elect a successor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt as _;
use openraft::{Raft, RaftMetrics};

use super::election::{Election, Phase, Pulse, ballot};
use super::{RaftNode, RaftTypes, Vote};

/// Between the pulses of a member that does not lead, and between those to a member that does not answer.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The pacemaker's calls to other members. `None` stands for any failure.
pub(crate) trait Calls<C: RaftTypes>: Send + Sync + 'static {
    fn pulse(&self, to: u64, node: &RaftNode, pulse: Pulse) -> BoxFuture<'static, Option<Pulse>>;

    fn pre_vote(
        &self,
        to: u64,
        node: &RaftNode,
        request: VoteRequest<C>,
    ) -> BoxFuture<'static, Option<VoteResponse<C>>>;
}

/// Runs until Raft stops.
pub(crate) async fn run<C: RaftTypes, M: RaftStateMachine<C>>(
    raft: Raft<C, M>,
    election: Arc<Election>,
    calls: impl Calls<C>,
) {
    let mut pacemaker = Pacemaker {
        raft,
        election,
        calls: Box::new(calls),
        answers: FuturesUnordered::new(),
        pulsed: BTreeMap::new(),
        leadership: None,
        campaign: Campaign::default(),
    };
    while let Ok(pause) = pacemaker.step().await {
        let mut pause = std::pin::pin!(C::sleep(pause));
        loop {
            tokio::select! {
                biased;
                Some(answer) = pacemaker.answers.next() => if pacemaker.receive(answer) { break },
                () = &mut pause => break,
            }
        }
    }
}

struct Pacemaker<C: RaftTypes, M: RaftStateMachine<C>> {
    raft: Raft<C, M>,
    election: Arc<Election>,
    calls: Box<dyn Calls<C>>,
    /// Bounded by the timeouts of the calls.
    answers: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// When each member was last sent a pulse.
    pulsed: BTreeMap<u64, Duration>,
    leadership: Option<Leadership>,
    campaign: Campaign,
}

enum Answer {
    /// `sent` is `None` if the call may have had to wait for a connection.
    Pulse {
        from: u64,
        sent: Option<Duration>,
        pulse: Option<Pulse>,
    },
    PreVote {
        from: u64,
        campaign: Duration,
        agrees: bool,
    },
}

struct Leadership {
    vote: Vote,
    since: Duration,
    /// When each member last answered a pulse without knowing a later vote.
    followed: BTreeMap<u64, Duration>,
    last_heartbeat: Duration,
}

/// The search for a majority that agrees to an election. Answers count until the wait begins anew, however late.
#[derive(Default)]
struct Campaign {
    /// The beginning of the wait that it belongs to.
    since: Option<Duration>,
    /// Random, so that the members do not all begin at once.
    offset: Duration,
    next_round: Duration,
    asked: BTreeSet<u64>,
    agreed: BTreeSet<u64>,
}

fn is_quorum<C: RaftTypes>(metrics: &RaftMetrics<C>, counts: impl Fn(u64) -> bool) -> bool {
    let is_majority = |voters: &BTreeSet<u64>| 2 * voters.iter().filter(|id| counts(**id)).count() > voters.len();
    metrics.membership_config.membership().get_joint_config().iter().all(is_majority)
}

impl<C: RaftTypes, M: RaftStateMachine<C>> Pacemaker<C, M> {
    /// Does what is due, and returns the time until the next step.
    async fn step(&mut self) -> Result<Duration, Fatal<C>> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        metrics.running_state.clone()?;
        let others = metrics.membership_config.nodes().map(|(id, _)| *id).filter(|id| *id != metrics.id).collect();
        let voters = metrics.membership_config.voter_ids().collect();
        self.election.timing.set_members(&others, &voters);
        self.pulsed.retain(|id, _| others.contains(id));
        let mut pause = self.election.timing.settings().heartbeat_interval;
        if metrics.state.is_leader() {
            self.lead(&metrics).await?;
        } else {
            self.leadership = None;
            self.election.set_obstacle(None);
            pause = pause.min(self.seek_election(&metrics).await?);
        }
        self.send_pulses(&metrics, &voters);
        Ok(pause)
    }

    async fn lead(&mut self, metrics: &RaftMetrics<C>) -> Result<(), Fatal<C>> {
        let (now, vote) = (self.election.timing.now(), metrics.vote);
        let begin = || Leadership { vote, since: now, followed: BTreeMap::new(), last_heartbeat: now };
        let mut leadership = self.leadership.take().filter(|known| known.vote == vote).unwrap_or_else(begin);
        let obstacle = self.obstacle(metrics, &leadership);
        self.election.set_obstacle(obstacle);
        if obstacle.is_none() {
            self.election.hear(&vote);
        }
        // Rare heartbeats leave the followers time for an election, and find those again that know no pulses.
        let probes = now > leadership.last_heartbeat + 4 * self.election.timing.settings().election_timeout;
        if obstacle.is_none() || probes {
            leadership.last_heartbeat = now;
            self.raft.trigger().heartbeat().await?;
        }
        self.leadership = Some(leadership);
        // A removed leader hears nothing from its successor, and openraft would wait for long.
        let membership = &metrics.committed_membership_config;
        if self.election.has_resigned(&vote) && membership.membership().get_node(&metrics.id).is_none() {
            self.raft.trigger().refresh_server_state(Some(vote), *membership.log_id()).await?;
        }
        Ok(())
    }

    /// Why this leader cannot work, if so.
    fn obstacle(&self, metrics: &RaftMetrics<C>, leadership: &Leadership) -> Option<&'static str> {
        let timing = &self.election.timing;
        let follows = |id: u64| {
            let patience = timing.settings().election_timeout + 2 * timing.delay(id);
            let pulsed = leadership.followed.get(&id).copied().unwrap_or(leadership.since + 2 * timing.round());
            let acknowledged = metrics.heartbeat.as_ref().and_then(|all| Some(all.get(&id)?.as_ref()?.elapsed()));
            timing.now() < pulsed + patience || acknowledged.is_some_and(|ago| ago < patience + 4 * timing.round())
        };
        // The metrics stand still while openraft saves another vote.
        if self.election.has_resigned(&metrics.vote) || ballot(&self.election.position().0) > ballot(&metrics.vote) {
            Some("there is no leader at the moment")
        } else if !is_quorum(metrics, |id| id == metrics.id || follows(id)) {
            Some("there is no leader at the moment: no quorum of the servers answers")
        } else if timing.hung().is_some() && is_quorum(metrics, |id| timing.working_members().contains(&id)) {
            Some("there is no leader at the moment: the disk of the last one hangs")
        } else {
            None
        }
    }

    /// Asks the voters whether they agree to an election, and begins it when a quorum does and the wait is over.
    /// Returns the time until one of these is due.
    async fn seek_election(&mut self, metrics: &RaftMetrics<C>) -> Result<Duration, Fatal<C>> {
        let (wait, now) = (self.election.wait(), self.election.timing.now());
        // A voter whose removal is not committed may have the only log that can win.
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        let is_voter = memberships.iter().any(|membership| membership.voter_ids().any(|id| id == metrics.id));
        if !is_voter || !self.election.stands() {
            self.campaign = Campaign::default();
            return Ok(Duration::MAX);
        }
        let spread = self.election.timing.settings().election_timeout / 3;
        if self.campaign.since != Some(wait.since) {
            let offset = self.election.timing.random_part(spread);
            self.campaign = Campaign { since: Some(wait.since), offset, ..Campaign::default() };
        }
        let end = wait.since + wait.length + self.campaign.offset;
        // The question travels during the part of the wait that allows for the line, which saves a round trip.
        let head_start = match wait.phase {
            Phase::Following(leader) => self.election.timing.delay(leader).min(wait.length / 3),
            Phase::Started | Phase::Electing { .. } => Duration::ZERO,
        };
        let due = (end - head_start).max(self.campaign.next_round);
        if now >= due {
            self.campaign.next_round = now + spread;
            self.campaign.agreed.insert(metrics.id);
            self.ask_voters(metrics, wait.since);
        }
        if now >= end && is_quorum(metrics, |id| self.campaign.agreed.contains(&id)) {
            tracing::info!(waited = ?now.saturating_sub(wait.since), "no leader is reachable: beginning an election");
            self.campaign.agreed.clear();
            self.campaign.asked.clear();
            self.campaign.next_round = now + wait.length + self.election.timing.round();
            self.raft.trigger().elect(false).await?;
        }
        let until_round = due.max(self.campaign.next_round).saturating_sub(now);
        Ok(until_round.min(end.checked_sub(now).unwrap_or(Duration::MAX)) + Duration::from_millis(1))
    }

    fn ask_voters(&mut self, metrics: &RaftMetrics<C>, campaign: Duration) {
        let (vote, last) = self.election.position();
        let next = Vote::new(vote.leader_id.term + 1, metrics.id);
        let membership = metrics.membership_config.membership();
        for from in membership.voter_ids().filter(|id| *id != metrics.id && self.campaign.asked.insert(*id)) {
            let Some(node) = membership.get_node(&from) else { continue };
            // A member may also refuse because it knows a later term, which only an election teaches this member.
            let agrees = move |response: VoteResponse<C>| {
                response.vote_granted || (ballot(&response.vote) > ballot(&next) && response.last_log_id <= last)
            };
            let call = self.calls.pre_vote(from, node, VoteRequest::new(next, last));
            let answer =
                call.map(move |response| Answer::PreVote { from, campaign, agrees: response.is_some_and(agrees) });
            self.answers.push(answer.boxed());
        }
    }

    fn send_pulses(&mut self, metrics: &RaftMetrics<C>, voters: &BTreeSet<u64>) {
        let (timing, leads) = (&self.election.timing, self.leadership.is_some());
        let applied = metrics.last_applied.as_ref().map_or(0, |id| id.index);
        let leads_at = (leads && self.election.obstacle().is_none()).then_some(applied);
        for (&id, node) in metrics.membership_config.nodes() {
            let (now, is_heard) = (timing.now(), timing.is_heard(id));
            let is_due = (leads && is_heard) || self.pulsed.get(&id).is_none_or(|last| now >= *last + IDLE_INTERVAL);
            if id == metrics.id || !is_due || !(leads || voters.contains(&id)) {
                continue;
            }
            self.pulsed.insert(id, now);
            let pulse = Pulse { ballot: ballot(&metrics.vote), ..self.election.pulse_for(id, leads_at) };
            let answer = move |pulse| Answer::Pulse { from: id, sent: is_heard.then_some(now), pulse };
            self.answers.push(self.calls.pulse(id, node, pulse).map(answer).boxed());
        }
    }

    /// Returns whether a step is due at once.
    fn receive(&mut self, answer: Answer) -> bool {
        let timing = &self.election.timing;
        match answer {
            Answer::Pulse { from, sent, pulse: Some(pulse) } => {
                timing.record_pace(from, pulse.pace);
                if let Some(sent) = sent {
                    timing.record_round_trip(from, timing.now().saturating_sub(sent));
                }
                if let Some(leadership) = self.leadership.as_mut().filter(|own| pulse.ballot <= ballot(&own.vote)) {
                    leadership.followed.insert(from, timing.now());
                }
                false
            }
            Answer::PreVote { from, campaign, agrees } if self.campaign.since == Some(campaign) => {
                self.campaign.agreed.remove(&from);
                self.campaign.asked.remove(&from) && agrees && self.campaign.agreed.insert(from)
            }
            Answer::Pulse { .. } | Answer::PreVote { .. } => false,
        }
    }
}
