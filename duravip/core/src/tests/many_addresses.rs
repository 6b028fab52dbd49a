//! A leader owns thousands of addresses, so that each plan takes long. `--no-capture` prints what the longer steps of
//! the members take.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::world::{config, timing};
use crate::*;

const ADDRESSES: usize = 10_240;

/// Members whose messages arrive at once, and whose kernels are as quick.
struct Cluster {
    now: Time,
    members: Vec<Option<Member>>,
    // Bounded, since members send nothing while time stands still.
    flying: VecDeque<(usize, usize, Message)>,
    /// When which member installed how many addresses.
    installed: Vec<(Time, usize, usize)>,
}

impl Cluster {
    fn start(config: &Arc<Config>) -> Self {
        let now = Time::from_millis(1000);
        let start = |number| Startup {
            me: MemberId(number),
            stored: None,
            incarnation: Incarnation(1),
            config: config.clone(),
            seed: number,
        };
        let members =
            (1..=config.spec.members.len() as u64).map(|number| Some(Member::new(now, start(number)).0)).collect();
        Self { now, members, flying: VecDeque::new(), installed: Vec::new() }
    }

    fn handle(&mut self, node: usize, event: Event) {
        let Some(member) = self.members[node].as_mut() else { return };
        let what = if let Event::Message(..) = event { "a message" } else { "another event" };
        let started = Instant::now();
        let actions = member.handle(self.now, event);
        let took = started.elapsed();
        if took > Duration::from_micros(200) {
            println!("{} n{} handles {what} in {took:?}", self.now, node + 1);
        }
        for action in actions {
            match action {
                Action::Send(to, message) => self.flying.push_back((node, to.0 as usize - 1, message)),
                Action::Install(addresses) => {
                    self.installed.push((self.now, node, addresses.len()));
                    self.handle(node, Event::Installed(addresses));
                }
                Action::Remove(addresses) => self.handle(node, Event::Removed(addresses)),
                Action::Persist(state) => self.handle(node, Event::Persisted(state)),
                Action::Probe(addresses) => {
                    let free = addresses.into_iter().map(|address| (address, false)).collect();
                    self.handle(node, Event::Probed(free));
                }
                _ => {}
            }
        }
    }

    /// Delivers all messages, and advances to the next timer.
    fn step(&mut self) {
        while let Some((from, to, message)) = self.flying.pop_front() {
            self.handle(to, Event::Message(MemberId(from as u64 + 1), Incarnation(1), message));
        }
        let alarms = self.members.iter().flatten().map(Member::wake_at);
        self.now = alarms.min().unwrap().max(self.now + Duration::from_micros(10));
        for node in 0..self.members.len() {
            if self.members[node].as_ref().is_some_and(|member| member.wake_at() <= self.now) {
                self.handle(node, Event::Tick);
            }
        }
    }
}

fn address(number: usize) -> IpAddr {
    IpAddr::from([10, 77, (number >> 8) as u8, number as u8])
}

/// The first member leads, and owns all addresses.
fn settled(members: usize, no_quorum: NoQuorum) -> Cluster {
    let mut config = config(1, members, 1, 0, timing(300, 40));
    config.spec.no_quorum = no_quorum;
    let vip = VipSpec { placement: Placement::Preferred(MemberId(1)), ..VipSpec::default() };
    config.spec.vips = (0..ADDRESSES).map(|number| (address(number), vip.clone())).collect();
    let mut cluster = Cluster::start(&Arc::new(config));
    while cluster.now < Time::from_millis(4000) {
        cluster.step();
    }
    let leader = cluster.members[1].as_ref().unwrap().leadership().map(|term| term.leader);
    assert_eq!((leader, cluster.members[0].as_ref().unwrap().held().count()), (Some(MemberId(1)), ADDRESSES));
    cluster
}

#[test]
fn waiting_events_share_one_plan() {
    let mut cluster = settled(3, NoQuorum::Stop);
    let version = |cluster: &Cluster| cluster.members[0].as_ref().unwrap().table().version;
    let before = version(&cluster);
    for count in 1..=5 {
        cluster.now = cluster.now + Duration::from_millis(1);
        let unservable = (0..count).map(|number| (address(number), Unservable::Unknown));
        cluster.handle(0, Event::Unservable(unservable.collect()));
    }
    assert_eq!(version(&cluster), before);
    assert_eq!(cluster.members[0].as_ref().unwrap().wake_at(), cluster.now, "the plan waits for no timer");
    cluster.handle(0, Event::Tick);
    assert_eq!(version(&cluster), Version { step: before.step + 1, ..before });
    assert_eq!(cluster.members[0].as_ref().unwrap().table().owned_by(MemberId(1)).count(), ADDRESSES - 5);
}

#[test]
fn due_heartbeat_waits_for_no_plan() {
    let mut cluster = settled(3, NoQuorum::Stop);
    let leader = cluster.members[0].as_mut().unwrap();
    let before = leader.table().version;
    leader.handle(cluster.now, Event::Unservable([(address(0), Unservable::Unknown)].into()));
    let actions = leader.handle(cluster.now + Duration::from_millis(40), Event::Tick);
    assert!(matches!(actions[0], Action::Send(_, Message::Group(_, GroupMessage::Heartbeat(_)))), "{actions:?}");
    assert_eq!(leader.table().version, before);
    leader.handle(leader.wake_at(), Event::Tick);
    assert_eq!(leader.table().version.step, before.step + 1);
}

#[test]
#[ignore = "system tier"]
fn leader_of_a_partition_hands_thousands_over() {
    let mut cluster = settled(4, NoQuorum::Serve);
    cluster.members[2] = None;
    cluster.members[3] = None;
    while cluster.now < Time::from_millis(8000) {
        cluster.step();
    }
    assert_eq!(cluster.members[0].as_ref().unwrap().cluster.leadership(), None);
    assert!(cluster.members[0].as_ref().unwrap().active().leader().is_some());
    cluster.handle(0, Event::Leave);
    while cluster.members[0].as_ref().unwrap().wake_at() != Time::NEVER {
        cluster.step();
        assert!(cluster.now < Time::from_millis(8300), "n1 does not leave");
    }
    assert_eq!(cluster.members[1].as_ref().unwrap().held().count(), ADDRESSES);
}

#[test]
fn new_owners_of_thousands_wait_for_no_plan() {
    let mut cluster = settled(3, NoQuorum::Stop);
    println!("n1 dies");
    cluster.members[0] = None;
    let died = cluster.now;
    cluster.installed.clear();
    while cluster.installed.is_empty() {
        cluster.step();
        assert!(cluster.now < died + Duration::from_secs(2), "no member takes over");
    }
    let (at, ..) = cluster.installed[0];
    assert_eq!(cluster.installed, [(at, 1, ADDRESSES)], "all in one request");
    assert!(at.since(died) <= Duration::from_millis(323), "after {:?}", at.since(died));
    let next = cluster.members[1].as_ref().unwrap().wake_at();
    assert!(next >= at + Duration::from_millis(5), "n2 plans while it installs them, at {next} instead of after {at}");
}
