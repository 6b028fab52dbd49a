//! Events for the audit log that change nothing else: logins and denials.
//!
//! What changes the state is recorded with the change itself (`state/apply/audit.rs`). These events are collected for a
//! moment and written as one log entry. A program that logs in for every request is one event an hour. Denials have a
//! budget, because every client can cause them: above it they are only counted.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::locked;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{ActorRecord, AuditEvent, AuditOutcome};
use http::Extensions;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long events are collected before they are written.
const COLLECT: Duration = Duration::from_secs(1);
/// The same after denials were over their budget.
const COLLECT_FLOOD: Duration = Duration::from_secs(60);
/// Distinct denials that are written at once …
const DENIALS: u32 = 100;
/// … and how long it takes until there is one more: at most some 9,000 a day.
const DENIAL_INTERVAL: Duration = Duration::from_secs(10);
/// A login that was used within this time is not recorded again.
const LOGIN_INTERVAL: Duration = Duration::from_secs(3600);
/// Bound of the known logins, at some 200 bytes each. At this number they are forgotten, and recorded again.
const MAX_LOGINS: usize = 10_000;
/// Bound of the events that wait, as during an election. Further ones are only counted.
const MAX_EVENTS: usize = 2_000;
/// How long one attempt to write them may take.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// The text of the event that counts the others.
const FURTHER: &str = "further denials, which are not listed";

/// Events that are not written yet.
pub struct Events {
    pending: Mutex<Pending>,
    added: Notify,
}

struct Pending {
    events: Vec<AuditEvent>,
    /// Counts the events that are over a bound.
    unlisted: Option<AuditEvent>,
    /// When each login was last used.
    logins: HashMap<ActorRecord, Instant>,
    /// The budget of denials, as the time at which it is full again.
    denials_full_at: Instant,
}

impl Default for Events {
    fn default() -> Self {
        let pending =
            Pending { events: Vec::new(), unlisted: None, logins: HashMap::new(), denials_full_at: Instant::now() };
        Self { pending: Mutex::new(pending), added: Notify::new() }
    }
}

impl Events {
    /// Records that a caller has logged in, unless it did so recently.
    pub fn login(&self, client: &ActorRecord) {
        let now = Instant::now();
        let mut pending = locked(&self.pending);
        if let Some(last) = pending.logins.get_mut(client) {
            if now.duration_since(std::mem::replace(last, now)) < LOGIN_INTERVAL {
                return;
            }
        } else {
            if pending.logins.len() >= MAX_LOGINS {
                pending.logins.clear();
            }
            pending.logins.insert(client.clone(), now);
        }
        let detail = if client.token.is_some() { "with a token" } else { "with a password" };
        self.add(&mut pending, event(client, "login", client.user.clone(), AuditOutcome::Done, detail.into()));
    }

    /// Records a request that was refused. `action` is `login`, `request` or `deploy`.
    pub fn denied(&self, client: &ActorRecord, action: &str, on: String, why: String) {
        self.add(&mut locked(&self.pending), event(client, action, on, AuditOutcome::Denied, why));
    }

    /// Records a request that has changed something.
    pub fn done(&self, event: AuditEvent) {
        self.add(&mut locked(&self.pending), event);
    }

    fn add(&self, pending: &mut Pending, event: AuditEvent) {
        if let Some(same) = pending.events.iter_mut().find(|other| is_same(other, &event)) {
            same.count = same.count.saturating_add(1);
            return;
        }
        let is_denial = event.result != AuditOutcome::Done;
        if (is_denial && !pending.take_denial(Instant::now())) || pending.events.len() >= MAX_EVENTS {
            pending.count_unlisted(event);
        } else {
            pending.events.push(event);
        }
        self.added.notify_one();
    }

    /// Writes the events until the server stops.
    pub async fn run(&self, core: Core, stopping: CancellationToken) {
        let mut wait = COLLECT;
        let (mut stops, mut is_failing) = (false, false);
        while !stops {
            let collected = async {
                self.added.notified().await;
                tokio::time::sleep(wait).await;
            };
            stops = stopping.run_until_cancelled(collected).await.is_none();
            let (events, unlisted) = locked(&self.pending).take();
            wait = if unlisted.is_some() { COLLECT_FLOOD } else { COLLECT };
            let all: Vec<AuditEvent> = events.iter().chain(&unlisted).cloned().collect();
            // A server that stops without a leader does not wait for one.
            let recorded = core.timing().within(RECORD_TIMEOUT, core.audit().record(all.clone())).await;
            let failure = match recorded {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(Chain(&error).to_string()),
                Err(_) => Some("there is no leader at the moment".to_owned()),
            };
            let has_failed = std::mem::replace(&mut is_failing, failure.is_some());
            if let Some(why) = failure {
                // Once: an outage may last for hours.
                if !has_failed {
                    tracing::warn!("{} events are not in the audit log yet: {why}", all.len());
                }
                self.restore(events, unlisted);
            }
        }
    }

    /// Keeps events that could not be written, without a leader for example.
    fn restore(&self, events: Vec<AuditEvent>, unlisted: Option<AuditEvent>) {
        let mut pending = locked(&self.pending);
        let newer = std::mem::replace(&mut pending.events, events);
        let room = MAX_EVENTS.saturating_sub(pending.events.len());
        pending.events.extend(newer.into_iter().take(room));
        if let Some(unlisted) = unlisted {
            pending.count_unlisted(unlisted);
        }
        self.added.notify_one();
    }
}

impl Pending {
    /// Removes the listed events, and the one that counts the others.
    fn take(&mut self) -> (Vec<AuditEvent>, Option<AuditEvent>) {
        (std::mem::take(&mut self.events), self.unlisted.take())
    }

    fn count_unlisted(&mut self, event: AuditEvent) {
        if let Some(sum) = &mut self.unlisted {
            sum.count = sum.count.saturating_add(event.count);
        } else {
            let origin = ActorRecord::default();
            self.unlisted = Some(AuditEvent { origin, on: String::new(), detail: FURTHER.into(), ..event });
        }
    }

    /// Whether a further denial is listed.
    fn take_denial(&mut self, now: Instant) -> bool {
        let full_at = self.denials_full_at.max(now);
        if full_at.duration_since(now) >= DENIAL_INTERVAL * DENIALS {
            return false;
        }
        self.denials_full_at = full_at + DENIAL_INTERVAL;
        true
    }
}

fn event(client: &ActorRecord, action: &str, on: String, result: AuditOutcome, detail: String) -> AuditEvent {
    AuditEvent { origin: client.clone(), action: action.to_owned(), on, result, detail, count: 1 }
}

fn is_same(one: &AuditEvent, other: &AuditEvent) -> bool {
    one.on == other.on
        && one.origin == other.origin
        && (one.result, &one.action, &one.detail) == (other.result, &other.action, &other.detail)
}

/// Request extension: who has sent the request, as far as its authentication has got. It serves only to record a
/// denial, which is noticed outside of the handler.
#[derive(Clone)]
pub(crate) struct Sender(Arc<Mutex<Actor>>);

impl Sender {
    pub(crate) fn new(address: IpAddr) -> Self {
        Self(Arc::new(Mutex::new(Actor::anonymous(address))))
    }

    /// Names the sender of a request that has been authenticated.
    pub(crate) fn identify(extensions: &Extensions, actor: Actor) {
        if let Some(Self(known)) = extensions.get() {
            *locked(known) = actor;
        }
    }

    pub(crate) fn record(&self) -> ActorRecord {
        locked(&self.0).record()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(user: &str, address: &str) -> ActorRecord {
        ActorRecord { user: user.into(), token: None, address: address.into() }
    }

    fn taken(events: &Events) -> Vec<AuditEvent> {
        let (listed, unlisted) = locked(&events.pending).take();
        listed.into_iter().chain(unlisted).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_is_recorded_once_an_hour() {
        let events = Events::default();
        for _ in 0..1000 {
            events.login(&of("alice", "10.0.0.1"));
        }
        events.login(&of("alice", "10.0.0.2"));
        assert_eq!(taken(&events).len(), 2);
        for minutes in [50, 50, 61] {
            tokio::time::advance(Duration::from_secs(minutes * 60)).await;
            events.login(&of("alice", "10.0.0.1"));
        }
        assert_eq!(taken(&events).len(), 1, "only after an hour without use");
    }

    #[tokio::test(start_paused = true)]
    async fn denials_are_summed_up_within_a_budget() {
        let events = Events::default();
        let deny = |number: u32| events.denied(&of("", "10.0.0.1"), "login", number.to_string(), "wrong".into());
        (0..500).for_each(|_| deny(7));
        let summed = taken(&events);
        assert_eq!((summed.len(), summed[0].count), (1, 500));
        (0..100_000).for_each(deny);
        let found = taken(&events);
        assert_eq!(found.len(), DENIALS as usize);
        assert_eq!(found.iter().map(|event| event.count).sum::<u32>(), 100_000);
        tokio::time::advance(DENIAL_INTERVAL * 3).await;
        (0..100).for_each(deny);
        assert_eq!(taken(&events).len(), 4, "three more, and the sum of the others");
    }
}
