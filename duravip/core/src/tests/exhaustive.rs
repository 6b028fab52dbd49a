//! Exhaustive search of a small state space: three members, one address, and every combination of a few lost
//! or delayed packets with one member that crashes or is suspended at any moment. The members are the real
//! state machines.
//!
//! The search is bounded by a budget of faults per history and by a horizon; histories with more faults are
//! covered by the random seeds. Time advances from one timer to the next, and packets that are neither lost
//! nor delayed arrive in between.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::world::{FENCE_DELAY, address, config, timing};
use crate::rules::{Rule, broken};
use crate::*;

#[derive(Clone, Hash)]
struct State {
    now: Time,
    hosts: Vec<Host>,
    // In sending order; bounded, since members send nothing while time stands still.
    flying: VecDeque<(usize, usize, Message)>,
    late: Vec<(usize, usize, Message)>,
    losses: u8,
    delays: u8,
    stops: u8,
    /// No further faults are injected; the history runs to its end.
    frozen: bool,
}

#[derive(Clone, Hash)]
struct Host {
    core: Option<Member>,
    paused: bool,
    backlog: Vec<Event>,
    on: bool,
    fence: Time,
}

impl State {
    fn start(owner: u64) -> Self {
        let mut config = config(1, 3, 0, 1, timing(80, 13));
        config.spec.vips.get_mut(&address(1)).unwrap().placement = Placement::Preferred(MemberId(owner));
        let config = Arc::new(config);
        let mut state = Self {
            now: Time::from_millis(1000),
            hosts: Vec::new(),
            flying: VecDeque::new(),
            late: Vec::new(),
            losses: 0,
            delays: 0,
            stops: 0,
            frozen: true,
        };
        for number in 1..=3 {
            let start = Startup {
                me: MemberId(number),
                stored: None,
                incarnation: Incarnation(1),
                config: config.clone(),
                seed: number,
            };
            let (core, _) = Member::new(state.now, start);
            state.hosts.push(Host {
                core: Some(core),
                paused: false,
                backlog: Vec::new(),
                on: false,
                fence: Time::ZERO,
            });
        }
        state
    }

    fn event(&mut self, node: usize, event: Event) {
        let host = &mut self.hosts[node];
        if host.paused {
            host.backlog.push(event);
            return;
        }
        let Some(core) = host.core.as_mut() else { return };
        let actions = core.handle(self.now, event);
        for action in actions {
            match action {
                Action::Send(to, message) => self.flying.push_back((node, to.0 as usize - 1, message)),
                Action::Persist(state) => self.event(node, Event::Persisted(state)),
                Action::Lease(until) => self.hosts[node].fence = until,
                Action::Install(addresses) => {
                    self.hosts[node].on = true;
                    self.event(node, Event::Installed(addresses));
                }
                Action::Remove(addresses) => {
                    self.hosts[node].on = false;
                    self.event(node, Event::Removed(addresses));
                }
                Action::Probe(addresses) => {
                    for address in addresses {
                        self.event(node, Event::Probed(vec![(address, false)]));
                    }
                }
                _ => {}
            }
        }
    }

    fn deliver(&mut self, (from, to, message): (usize, usize, Message)) {
        if self.hosts[from].core.is_some() || !matches!(message, Message::Departed(_)) {
            self.event(to, Event::Message(MemberId(from as u64 + 1), Incarnation(1), message));
        }
    }

    /// Advances to the next timer.
    fn pass_time(&mut self) {
        let alarms =
            self.hosts.iter().filter(|host| !host.paused).filter_map(|host| Some(host.core.as_ref()?.wake_at()));
        let at = alarms.min().unwrap_or(Time::NEVER);
        self.now = at.max(self.now + Duration::from_millis(1));
        self.flying.extend(std::mem::take(&mut self.late));
        for node in 0..self.hosts.len() {
            let due = self.hosts[node].core.as_ref().is_some_and(|core| core.wake_at() <= self.now);
            if due && !self.hosts[node].paused {
                self.event(node, Event::Tick);
            }
        }
    }

    fn resume(&mut self, node: usize) {
        self.hosts[node].paused = false;
        let backlog = std::mem::take(&mut self.hosts[node].backlog);
        self.event(node, Event::Tick);
        for event in backlog {
            self.event(node, event);
        }
    }

    fn owners(&self) -> usize {
        self.hosts.iter().filter(|host| host.on && self.now < host.fence + FENCE_DELAY).count()
    }

    /// All successor states.
    fn successors(&self) -> Vec<Self> {
        let mut successors = Vec::new();
        let mut next = self.clone();
        if let Some(message) = next.flying.pop_front() {
            if !self.frozen && self.losses > 0 {
                let mut lost = next.clone();
                lost.losses -= 1;
                successors.push(lost);
            }
            if !self.frozen && self.delays > 0 {
                let mut late = next.clone();
                late.delays -= 1;
                late.late.push(message.clone());
                successors.push(late);
            }
            next.deliver(message);
            successors.push(next);
            return successors;
        }
        if !self.frozen && self.stops > 0 {
            for node in 0..3 {
                let mut crashed = self.clone();
                crashed.stops -= 1;
                // Its kernel keeps answering until the fence closes.
                crashed.hosts[node].core = None;
                successors.push(crashed);
                let mut paused = self.clone();
                paused.stops -= 1;
                paused.hosts[node].paused = true;
                successors.push(paused);
            }
        }
        for node in (0..3).filter(|node| self.hosts[*node].paused) {
            let mut resumed = self.clone();
            resumed.resume(node);
            successors.push(resumed);
        }
        next.pass_time();
        successors.push(next);
        successors
    }
}

/// Searches all histories within the budgets, starting from a settled cluster. Returns the number of states,
/// or the violation.
fn explore(owner: u64, losses: u8, delays: u8, stops: u8, horizon_ms: u64) -> Result<usize, String> {
    let max_states = 3_000_000;
    let mut settled = State::start(owner);
    while settled.now < Time::from_millis(2500) || settled.owners() != 1 {
        match settled.flying.pop_front() {
            Some(message) => settled.deliver(message),
            None => settled.pass_time(),
        }
        if settled.now > Time::from_millis(9000) {
            return Err("the cluster never settles".to_owned());
        }
    }
    (settled.losses, settled.delays, settled.stops, settled.frozen) = (losses, delays, stops, false);
    let end = settled.now + Duration::from_millis(horizon_ms);
    let mut seen = HashSet::new();
    let mut open = vec![settled];
    while let Some(state) = open.pop() {
        if state.owners() > 1 {
            return Err(format!("two owners at {}", state.now));
        }
        if state.now >= end {
            if state.owners() != 1
                && state.hosts.iter().all(|host| !host.paused)
                && state.now < end + Duration::from_millis(400)
            {
                // Without further faults the address must get an owner again.
                let mut quiet = state;
                quiet.frozen = true;
                for _ in 0..100_000 {
                    match quiet.flying.pop_front() {
                        Some(message) => quiet.deliver(message),
                        None => quiet.pass_time(),
                    }
                    if quiet.owners() == 1 || quiet.now > end + Duration::from_millis(600) {
                        break;
                    }
                }
                if quiet.owners() != 1 {
                    return Err(format!("{} owners long after the last fault, at {}", quiet.owners(), quiet.now));
                }
            }
            continue;
        }
        for successor in state.successors() {
            let mut hasher = DefaultHasher::new();
            successor.hash(&mut hasher);
            if seen.insert(hasher.finish()) {
                open.push(successor);
            }
        }
        if seen.len() > max_states {
            return Err(format!("more than {max_states} states"));
        }
    }
    Ok(seen.len())
}

/// Runs the search with a follower and with the leader as the owner.
fn explore_both_owners(losses: u8, delays: u8, stops: u8, horizon_ms: u64) {
    for owner in [2, 1] {
        let states = explore(owner, losses, delays, stops, horizon_ms).unwrap();
        println!("{states} states");
        assert!(states > 2_000, "the search is too small to be meaningful: {states}");
    }
}

#[test]
#[ignore = "release tier"]
fn one_stop_and_one_lost_packet_keep_one_owner() {
    explore_both_owners(1, 0, 1, 110);
}

#[test]
#[ignore = "release tier"]
fn one_stop_and_one_late_packet_keep_one_owner() {
    explore_both_owners(0, 1, 1, 110);
}

#[test]
fn two_lost_packets_keep_one_owner() {
    explore_both_owners(2, 0, 0, 110);
}

#[test]
fn the_search_detects_broken_rules() {
    for (rule, owner) in [(Rule::WaitForExpiry, 2), (Rule::WaitForInheritedLeases, 1)] {
        let found = broken::with(Some(rule), || explore(owner, 0, 0, 1, 150));
        println!("{rule:?}: {found:?}");
        assert!(found.is_err(), "{rule:?} is broken, and no history shows it");
    }
}
