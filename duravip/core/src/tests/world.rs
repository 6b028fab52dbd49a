//! A deterministic simulation of a cluster: hosts with kernels, disks and drifting clocks, and a network that
//! loses, duplicates, delays and partitions. The members are the real state machines; everything around them
//! is derived from one seed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::invariants::Checker;
use crate::action::Notice;
use crate::config::{MemberSpec, Spec, VipSpec};
use crate::*;

/// How late a kernel's fence closes: the resolution of its timers.
pub(crate) const FENCE_DELAY: Duration = Duration::from_millis(5);

/// An event of the simulation, scheduled by its global time.
#[derive(Clone, Debug)]
pub(super) enum WorldEvent {
    Deliver {
        to: usize,
        run: Incarnation,
        from: usize,
        from_run: Incarnation,
        message: Message,
    },
    Tick {
        node: usize,
        generation: u64,
    },
    Kernel {
        node: usize,
        boot: u64,
        done: Event,
    },
    Guard {
        node: usize,
        boot: u64,
        run: Incarnation,
    },
    Written {
        node: usize,
        boot: u64,
    },
    /// A new check has its first result.
    Checked {
        node: usize,
        check: String,
    },
    Fault(super::chaos::Fault),
    Call(super::provider::CallEvent),
}

/// A host. Its kernel answers for addresses whether its daemon runs or not.
pub(crate) struct Host {
    pub(crate) id: MemberId,
    pub(crate) powered: bool,
    pub(crate) paused: bool,
    pub(crate) core: Option<Member>,
    pub(crate) disk: Option<HardState>,
    pub(super) drive: super::hardware::Disk,
    pub(crate) config: Arc<Config>,
    /// Counts restarts of the host and its daemon. Events scheduled before the last restart are void.
    pub(crate) boot: u64,
    pub(crate) on: BTreeSet<IpAddr>,
    /// When the kernel's fence closes, on the local clock.
    pub(crate) fence: Time,
    kernel_free_at: u64,
    generation: u64,
    rate_ppm: i64,
    offset_us: u64,
    backlog: VecDeque<Event>,
    pub(crate) seen: Version,
    pub(crate) disk_full: bool,
    /// The state that the full disk did not take. Until it does, the daemon sends nothing.
    unsaved: Option<HardState>,
    /// How far its wall clock is ahead.
    pub(crate) ahead_ms: u64,
    /// The checks that fail here, whether its configuration has them or not.
    pub(crate) failing: BTreeSet<String>,
}

impl Host {
    fn local(&self, now_us: u64) -> Time {
        let drift = (now_us as i128 * i128::from(self.rate_ppm) / 1_000_000) as i64;
        Time::from_start(Duration::from_micros((now_us as i64 + drift) as u64 + self.offset_us))
    }

    fn true_us(&self, local: Time) -> u64 {
        // Rounds up: a timer that fires early by less than this clock's resolution would be set again
        // forever.
        let local = local.since_start().as_nanos().div_ceil(1000).min(u128::from(u64::MAX / 4)) as u64;
        let since = local.saturating_sub(self.offset_us);
        (u128::from(since) * 1_000_000 / (1_000_000 + i128::from(self.rate_ppm)) as u128) as u64
    }
}

/// The state of the network.
#[derive(Clone, Debug)]
pub(crate) struct Net {
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// Links that carry only short messages: no tables and no reports.
    pub(crate) narrow: BTreeSet<(usize, usize)>,
    /// Senders that have not resolved the receiver's name yet.
    pub(crate) unresolved: BTreeSet<(usize, usize)>,
    pub(crate) loss_percent: u64,
    pub(crate) duplicate_percent: u64,
    pub(crate) delay_us: (u64, u64),
}

impl Net {
    pub(crate) fn good() -> Self {
        Self {
            cut: BTreeSet::new(),
            narrow: BTreeSet::new(),
            unresolved: BTreeSet::new(),
            loss_percent: 0,
            duplicate_percent: 1,
            delay_us: (50, 400),
        }
    }
}

pub(crate) struct World {
    pub(crate) now_us: u64,
    pub(crate) hosts: Vec<Host>,
    pub(crate) net: Net,
    pub(super) lines: super::hardware::Lines,
    pub(crate) checker: Checker,
    pub(crate) log: Option<Vec<String>>,
    pub(crate) answers: Vec<(u64, AdminReply)>,
    pub(crate) recoveries: Vec<Result<(), RecoveryRefusal>>,
    /// Probability that the daemon crashes between writing its state and sending.
    pub(crate) crash_on_persist_percent: u64,
    pub(crate) kernel_delay_us: (u64, u64),
    /// How long a new check may take until its first result.
    pub(crate) slowest_check_us: u64,
    /// All delays are constant and no clock drifts: for the golden scripts.
    pub(crate) steady: bool,
    /// A host outside the cluster answers for this address.
    pub(crate) external_host: Option<IpAddr>,
    /// Cut links affect only the members' protocol; ARP and ND still reach every host.
    pub(crate) probes_cross_cuts: bool,
    /// Witnesses belong to another subcluster.
    pub(crate) external_witnesses: bool,
    pub(crate) notices: Vec<(u64, MemberId, Notice)>,
    pub(super) provider: super::provider::Provider,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, WorldEvent>,
    count: u64,
    seed: u64,
}

pub(crate) fn address(last: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, last])
}

/// A configuration with members 1 to n, the last `witnesses` of which are witnesses, and some addresses.
pub(crate) fn config(revision: u64, members: usize, witnesses: usize, addresses: usize, timing: Timing) -> Config {
    let member = |number: usize| MemberSpec {
        name: format!("n{number}"),
        weight: 1,
        labels: BTreeSet::new(),
        witness: number > members - witnesses,
    };
    let spec = Spec {
        members: (1..=members).map(|number| (MemberId(number as u64), member(number))).collect(),
        vips: (1..=addresses).map(|last| (address(last as u8), VipSpec::default())).collect(),
        no_quorum: NoQuorum::Stop,
        mature: Duration::from_secs(1),
        rebalance: Rebalance::Auto,
    };
    Config::new(ConfigId { revision, commit: [revision as u8; 32] }, timing, spec).unwrap()
}

pub(crate) fn timing(lease_ms: u64, heartbeat_ms: u64) -> Timing {
    let unplumb = Duration::from_millis((lease_ms / 10).min(20));
    Timing::new(Duration::from_millis(lease_ms), Duration::from_millis(heartbeat_ms), unplumb).unwrap()
}

impl World {
    /// Hosts whose daemons are not started yet.
    pub(crate) fn new(seed: u64, members: usize, config: Arc<Config>) -> Self {
        let mut world = Self {
            now_us: 1_000_000,
            hosts: Vec::new(),
            net: Net::good(),
            lines: Default::default(),
            checker: Checker::default(),
            log: None,
            answers: Vec::new(),
            recoveries: Vec::new(),
            slowest_check_us: 0,
            crash_on_persist_percent: 0,
            kernel_delay_us: (50, 3000),
            steady: false,
            external_host: None,
            probes_cross_cuts: false,
            external_witnesses: false,
            notices: Vec::new(),
            provider: Default::default(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            count: 0,
            seed,
        };
        for number in 1..=members {
            let rate_ppm = world.range(0, 800) as i64 - 400;
            let offset_us = world.range(0, 10_000_000);
            world.hosts.push(Host {
                id: MemberId(number as u64),
                powered: false,
                paused: false,
                core: None,
                disk: None,
                drive: Default::default(),
                config: config.clone(),
                boot: 0,
                on: BTreeSet::new(),
                fence: Time::ZERO,
                kernel_free_at: 0,
                generation: 0,
                rate_ppm,
                offset_us,
                backlog: VecDeque::new(),
                seen: Version::ZERO,
                disk_full: false,
                unsaved: None,
                ahead_ms: 0,
                failing: BTreeSet::new(),
            });
        }
        world
    }

    pub(crate) fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.seed;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ mixed >> 31
    }

    /// Hosts with identical clocks on a network with constant delay.
    pub(crate) fn steady(members: usize, config: Arc<Config>) -> Self {
        let mut world = Self::new(1, members, config);
        world.steady = true;
        world.net.duplicate_percent = 0;
        for host in &mut world.hosts {
            host.rate_ppm = 0;
            host.offset_us = 0;
        }
        world
    }

    pub(crate) fn range(&mut self, from: u64, to: u64) -> u64 {
        from + self.random() % (to - from).max(1)
    }

    pub(crate) fn percent(&mut self, percent: u64) -> bool {
        percent > 0 && self.range(0, 100) < percent
    }

    pub(super) fn at(&mut self, us: u64, event: WorldEvent) {
        self.count += 1;
        self.queue.push(Reverse((us.max(self.now_us), self.count)));
        self.events.insert(self.count, event);
    }

    pub(crate) fn schedule(&mut self, in_us: u64, fault: super::chaos::Fault) {
        self.at(self.now_us + in_us, WorldEvent::Fault(fault));
    }

    /// Cancels all scheduled faults and repairs.
    pub(crate) fn forget_faults(&mut self) {
        self.cancel_faults(|_| true);
    }

    pub(super) fn cancel_faults(&mut self, which: impl Fn(&super::chaos::Fault) -> bool) {
        self.events.retain(|_, event| !matches!(event, WorldEvent::Fault(fault) if which(fault)));
    }

    pub(crate) fn local(&self, node: usize) -> Time {
        self.hosts[node].local(self.now_us)
    }

    pub(crate) fn trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(log) = &mut self.log {
            let line = format!("{:>9}.{:03} {}", self.now_us / 1000, self.now_us % 1000, line());
            log.push(line);
        }
    }

    pub(crate) fn run_ms(&mut self, ms: u64) {
        self.run_us(ms * 1000);
    }

    pub(crate) fn run_us(&mut self, us: u64) {
        let end = self.now_us + us;
        let mut steps = 0_u64;
        while let Some(Reverse((us, number))) = self.queue.peek().copied() {
            if us > end {
                break;
            }
            self.queue.pop();
            self.now_us = us;
            let Some(event) = self.events.remove(&number) else { continue };
            self.dispatch(event);
            steps += 1;
            assert!(steps < 3_000 * (us / 1000 + 100), "the members exchange messages without end");
        }
        self.now_us = end;
    }

    fn dispatch(&mut self, event: WorldEvent) {
        match event {
            WorldEvent::Deliver { to, run, from, from_run, message } => {
                let host = &self.hosts[to];
                let sender = self.hosts[from].id;
                // The envelope rejects messages to an earlier incarnation.
                let Some(core) = host.core.as_ref().filter(|core| core.incarnation() == run) else { return };
                // What the receiver sends is addressed to the incarnation that it knows.
                let known = core.incarnations.get(&sender).max(core.departed.get(&sender));
                let known = known.copied().filter(|known| *known > from_run);
                let is_current = |core: &Member| core.incarnation() == from_run;
                if let Some(known) = known
                    && !self.net.cut.contains(&(to, from))
                    && self.hosts[from].core.as_ref().is_some_and(is_current)
                {
                    self.event(from, Event::KnownAs(known));
                }
                self.event(to, Event::Message(sender, from_run, message));
            }
            WorldEvent::Tick { node, generation } => {
                if self.hosts[node].generation == generation {
                    self.event(node, Event::Tick);
                }
            }
            WorldEvent::Kernel { node, boot, done } => self.kernel_finished(node, boot, done),
            WorldEvent::Guard { node, boot, run } => self.guard(node, boot, run),
            WorldEvent::Written { node, boot } => self.finish_write(node, boot),
            WorldEvent::Checked { node, check } => self.report_check(node, check),
            WorldEvent::Call(event) => self.on_call(event),
            WorldEvent::Fault(fault) => self.inject(fault),
        }
    }

    /// Starts the daemon, which removes leftover addresses before it sends anything.
    pub(crate) fn start(&mut self, node: usize) {
        self.hosts[node].config = self.config_for(node, self.hosts[node].config.clone());
        let seed = self.random();
        let incarnation = Incarnation(self.now_us / 1000 + self.hosts[node].ahead_ms);
        let now_us = self.now_us;
        let host = &mut self.hosts[node];
        if host.core.is_some() {
            return;
        }
        host.powered = true;
        host.paused = false;
        host.backlog.clear();
        host.boot += 1;
        host.on.clear();
        host.fence = Time::ZERO;
        host.kernel_free_at = 0;
        host.seen = Version::ZERO;
        host.unsaved = None;
        (host.drive.writing, host.drive.waiting) = (None, None);
        let now = host.local(now_us);
        let start = Startup { me: host.id, stored: host.disk.clone(), incarnation, config: host.config.clone(), seed };
        let tenures = self.provider.restart(node);
        let (core, actions) =
            Member::with_tenures(now, start, tenures, self.provider.outcomes.entry(node).or_default());
        host.core = Some(core);
        self.trace(|| format!("n{} starts", node + 1));
        self.execute(node, actions);
        self.set_alarm(node);
    }

    /// Kills the daemon. Its addresses stay until the guard removes them or the fence closes.
    pub(crate) fn kill(&mut self, node: usize, with_guard: bool) {
        let delay = self.range(100, 8000);
        let host = &mut self.hosts[node];
        let Some(core) = host.core.take() else { return };
        host.paused = false;
        host.backlog.clear();
        host.generation += 1;
        let (boot, run) = (host.boot, core.incarnation());
        self.trace(|| format!("n{} is killed", node + 1));
        if with_guard {
            self.at(self.now_us + delay, WorldEvent::Guard { node, boot, run });
        }
    }

    /// Power failure of the host.
    pub(crate) fn crash(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.powered = false;
        host.core = None;
        host.paused = false;
        host.backlog.clear();
        host.on.clear();
        host.fence = Time::ZERO;
        host.boot += 1;
        host.generation += 1;
        self.trace(|| format!("n{} crashes", node + 1));
    }

    pub(crate) fn pause(&mut self, node: usize) {
        self.hosts[node].paused = true;
        self.trace(|| format!("n{} stands still", node + 1));
    }

    pub(crate) fn resume(&mut self, node: usize) {
        if !std::mem::take(&mut self.hosts[node].paused) {
            return;
        }
        self.trace(|| format!("n{} goes on", node + 1));
        let backlog = std::mem::take(&mut self.hosts[node].backlog);
        self.event(node, Event::Tick);
        for event in backlog {
            self.event(node, event);
        }
    }

    /// The configuration as this host reads it: a witness from another subcluster only learns who the members
    /// are.
    fn config_for(&self, node: usize, config: Arc<Config>) -> Arc<Config> {
        let witness = config.spec.members.get(&self.hosts[node].id).is_some_and(|spec| spec.witness);
        if !witness || !self.external_witnesses || config.external_witness {
            return config;
        }
        Arc::new(Config::for_external_witness(ConfigId::NONE, timing(600, 60), config.spec.members.clone()).unwrap())
    }

    pub(crate) fn configure(&mut self, node: usize, config: Arc<Config>) {
        let config = self.config_for(node, config);
        let before = std::mem::replace(&mut self.hosts[node].config, config.clone());
        for check in &config.used_checks() - &before.used_checks() {
            let takes_us = self.range(0, self.slowest_check_us);
            // The daemon starts a check before the core gets the configuration.
            if takes_us < self.slowest_check_us / 4 {
                self.report_check(node, check.clone());
                self.run_ms(5);
            }
            self.at(self.now_us + takes_us, WorldEvent::Checked { node, check });
        }
        self.event(node, Event::Config(config));
    }

    /// From now on these checks fail on a host, and all others pass. Blanks separate the names.
    pub(crate) fn fail_checks(&mut self, node: usize, names: &str) {
        self.hosts[node].failing = names.split_whitespace().map(str::to_owned).collect();
        // Failures come first, so that the host never seems better than before and after.
        let mut checks = Vec::from_iter(self.hosts[node].config.used_checks());
        checks.sort_by_key(|check| !self.hosts[node].failing.contains(check));
        checks.into_iter().for_each(|check| self.report_check(node, check));
    }

    fn report_check(&mut self, node: usize, check: String) {
        let passes = !self.hosts[node].failing.contains(&check);
        let rank = self.hosts[node].config.ranking_checks.get(&check).copied();
        self.event(node, Event::Checked(check, CheckResult { passes: Some(passes), rank, scope: None }));
    }

    /// Fills the disk with the daemon's state, or frees space there.
    pub(crate) fn fill_disk(&mut self, node: usize, full: bool) {
        let host = &mut self.hosts[node];
        host.disk_full = full;
        if !full && let Some(state) = host.unsaved.take() {
            host.disk = Some(state.clone());
            self.event(node, Event::Persisted(Arc::new(state)));
        }
    }

    /// Passes an event to a daemon and executes the resulting actions.
    pub(crate) fn event(&mut self, node: usize, event: Event) {
        let now_us = self.now_us;
        let host = &mut self.hosts[node];
        if host.core.is_none() {
            return;
        }
        if host.paused {
            // Socket buffers are finite; notifications of the kernel are not lost.
            if host.backlog.len() < 60 || !matches!(event, Event::Message(..)) {
                host.backlog.push_back(event);
            }
            return;
        }
        let now = host.local(now_us);
        if let Some(log) = &mut self.log
            && !matches!(event, Event::Tick | Event::Persisted(_))
        {
            let text = match &event {
                Event::Message(from, _, message) => format!("<- {from} {}", short(message)),
                other => format!("{other:?}"),
            };
            log.push(format!("{:>9}.{:03} {} {text}", now_us / 1000, now_us % 1000, host.id));
        }
        let Some(core) = host.core.as_mut() else { return };
        let actions = core.handle(now, event);
        let table = &core.cluster.table;
        let new = table.version != host.seen;
        if new {
            host.seen = table.version;
            self.checker.table_received(node, table);
        }
        self.execute(node, actions);
        if new && let Some(core) = &self.hosts[node].core {
            self.checker.table_kept(node, &core.cluster.table);
        }
        self.set_alarm(node);
    }

    fn set_alarm(&mut self, node: usize) {
        let jitter = if self.steady { 0 } else { self.range(20, 200) };
        let host = &mut self.hosts[node];
        let Some(core) = &host.core else { return };
        let wake = core.wake_at();
        host.generation += 1;
        let generation = host.generation;
        if wake != Time::NEVER {
            let at = host.true_us(wake).max(self.now_us) + jitter;
            self.at(at, WorldEvent::Tick { node, generation });
        }
    }

    fn execute(&mut self, node: usize, actions: Vec<Action>) {
        for action in actions {
            if let Some(log) = &mut self.log {
                let text = match &action {
                    Action::Send(to, message) => format!("-> {to} {}", short(message)),
                    other => format!("{other:?}"),
                };
                log.push(format!(
                    "{:>9}.{:03} {}     {text}",
                    self.now_us / 1000,
                    self.now_us % 1000,
                    self.hosts[node].id
                ));
            }
            match action {
                Action::Persist(stored) => {
                    let die = self.percent(self.crash_on_persist_percent);
                    let before = die && self.percent(50);
                    let host = &mut self.hosts[node];
                    if host.disk_full {
                        host.unsaved = Some((*stored).clone());
                    } else if !before {
                        // The daemon waits for the first write of an incarnation.
                        if die || host.disk.as_ref().is_none_or(|disk| disk.incarnation != stored.incarnation) {
                            host.disk = Some((*stored).clone());
                        }
                        self.write(node, stored);
                    }
                    if die {
                        self.kill(node, true);
                        self.schedule(300_000, super::chaos::Fault::Start(node));
                        return;
                    }
                }
                Action::Send(to, message) => {
                    if self.hosts[node].unsaved.is_none() || matches!(message, Message::Departed(_)) {
                        self.send(node, to, message);
                    }
                }
                Action::Incarnation(_) => {}
                Action::Lease(until) => {
                    self.hosts[node].fence = until;
                    self.check_overlap(node);
                }
                Action::Install(addresses) => {
                    self.check_acquisition(node, &addresses);
                    self.kernel(node, Event::Installed(addresses));
                }
                Action::Remove(addresses) => {
                    self.checker.releasing(self.now_us, node, &addresses);
                    self.kernel(node, Event::Removed(addresses));
                }
                Action::Probe(addresses) => {
                    for address in addresses {
                        self.kernel(node, Event::Probed(vec![(address, false)]));
                    }
                }
                Action::Announce(_) => {}
                Action::Hook(action) => self.execute_hook(node, action),
                Action::AdminReply(number, answer) => self.answers.push((number, answer)),
                Action::Recovered(result) => self.recoveries.push(result),
                Action::Notice(Notice::TwoLeaders(term)) => {
                    self.checker.violated(self.now_us, format!("two leaders in {term}"))
                }
                Action::Notice(notice) => {
                    let id = self.hosts[node].id;
                    self.notices.push((self.now_us, id, notice));
                }
                Action::Left => {
                    let host = &mut self.hosts[node];
                    host.core = None;
                    host.generation += 1;
                    if !host.on.is_empty() {
                        self.checker.violated(self.now_us, format!("n{} left with addresses on", node + 1));
                    }
                    return;
                }
            }
        }
    }

    /// The kernel executes requests sequentially and at its own pace, even while the daemon is suspended.
    fn kernel(&mut self, node: usize, done: Event) {
        let pace = self.kernel_delay_us;
        let delay = if self.steady { 1000 } else { self.range(pace.0, pace.1) };
        let host = &mut self.hosts[node];
        let at = host.kernel_free_at.max(self.now_us) + delay;
        host.kernel_free_at = at;
        let boot = host.boot;
        self.at(at, WorldEvent::Kernel { node, boot, done });
    }

    fn kernel_finished(&mut self, node: usize, boot: u64, done: Event) {
        if self.hosts[node].boot != boot {
            return;
        }
        let mut done = done;
        match &mut done {
            Event::Installed(addresses) => {
                // Requests of a dead daemon are cancelled once its guard or successor has cleaned up.
                self.hosts[node].on.extend(addresses.iter().copied());
                self.checker.changes += addresses.len() as u64;
                self.checker.changed.extend(addresses.iter().map(|address| (node, *address)));
                self.check_overlap(node);
            }
            Event::Removed(addresses) => {
                for address in addresses.iter() {
                    self.hosts[node].on.remove(address);
                }
                self.checker.changes += addresses.len() as u64;
                self.checker.changed.extend(addresses.iter().map(|address| (node, *address)));
            }
            Event::Probed(probed) => {
                let reach = |other| self.probes_cross_cuts || !self.net.cut.contains(&(other, node));
                for (address, answered) in probed {
                    *answered = self.external_host == Some(*address)
                        || (0..self.hosts.len())
                            .any(|other| other != node && self.responds_for(other, *address) && reach(other));
                }
            }
            _ => {}
        }
        self.event(node, done);
    }

    /// The guard of a dead daemon: removes all addresses, then notifies the peers.
    fn guard(&mut self, node: usize, boot: u64, run: Incarnation) {
        if self.hosts[node].boot != boot || self.hosts[node].core.is_some() {
            return;
        }
        self.hosts[node].on.clear();
        self.hosts[node].fence = Time::ZERO;
        // Cancels pending requests of the dead daemon.
        self.hosts[node].boot += 1;
        self.trace(|| format!("n{}'s guard tidied up", node + 1));
        for to in 0..self.hosts.len() {
            if to != node {
                let id = self.hosts[to].id;
                self.send_as(node, run, id, Message::Departed(run));
            }
        }
    }

    fn send(&mut self, from: usize, to: MemberId, message: Message) {
        let Some(run) = self.hosts[from].core.as_ref().map(Member::incarnation) else { return };
        self.send_as(from, run, to, message);
    }

    fn send_as(&mut self, from: usize, from_run: Incarnation, to: MemberId, message: Message) {
        let Some(to) = self.hosts.iter().position(|host| host.id == to) else { return };
        if self.net.cut.contains(&(from, to)) || self.percent(self.net.loss_percent) {
            return;
        }
        let long = matches!(message, Message::Group(_, GroupMessage::Table(..) | GroupMessage::Report(..)));
        if self.net.unresolved.contains(&(from, to)) || long && self.net.narrow.contains(&(from, to)) {
            return;
        }
        let Some(run) = self.hosts[to].core.as_ref().map(Member::incarnation) else { return };
        let copies = if self.percent(self.net.duplicate_percent) { 2 } else { 1 };
        for _ in 0..copies {
            let (least, most) = self.net.delay_us;
            let rare = self.range(0, 1000) < 5;
            let delay = if self.steady {
                least
            } else if rare {
                self.range(most, 15_000.max(most + 1))
            } else {
                self.range(least, most)
            };
            let message = message.clone();
            let arrival = self.lines.transmit(self.now_us, (from, to), &message);
            self.at(arrival + delay, WorldEvent::Deliver { to, run, from, from_run, message });
        }
    }

    /// Whether this host's kernel answers for the address.
    pub(crate) fn responds_for(&self, node: usize, address: IpAddr) -> bool {
        let host = &self.hosts[node];
        host.powered && host.on.contains(&address) && host.local(self.now_us) < host.fence + FENCE_DELAY
    }

    pub(crate) fn owners(&self, address: IpAddr) -> Vec<usize> {
        (0..self.hosts.len()).filter(|node| self.responds_for(*node, address)).collect()
    }

    /// Two owners can only appear when an address is added or a fence opens.
    fn check_overlap(&mut self, node: usize) {
        let addresses: Vec<IpAddr> = self.hosts[node].on.iter().copied().collect();
        for address in addresses {
            let owners = self.owners(address);
            if owners.len() > 1 {
                self.checker.overlap(self.now_us, address, &owners);
            }
        }
    }

    fn check_acquisition(&mut self, node: usize, addresses: &[IpAddr]) {
        let Some(core) = &self.hosts[node].core else { return };
        if core.partition().is_none() {
            self.checker.acquiring(self.now_us, node, core, addresses);
        }
    }

    /// The first invariant violation, if there was one.
    pub(crate) fn verdict(&self) -> Result<(), String> {
        match self.checker.violations.first() {
            None => Ok(()),
            Some(first) => Err(format!("{first} ({} in all)", self.checker.violations.len())),
        }
    }
}

/// A message in short form, for traces.
pub(crate) fn short(message: &Message) -> String {
    let Message::Group(id, body) = message else { return format!("{message:?}") };
    let partition = if *id == GroupId::Cluster { "" } else { "partition: " };
    let text = match body {
        GroupMessage::PreVote(c) => format!("PreVote, table {}", c.table_version),
        GroupMessage::PreVoteReply { term, rejection, .. } => match rejection {
            None => format!("PreVoteReply granted, term {term}"),
            Some(VoteRejection::NewerElectorate(..)) => {
                format!("PreVoteReply rejected, term {term}: the electorate changed")
            }
            Some(rejection) => format!("PreVoteReply rejected, term {term}: {rejection:?}"),
        },
        GroupMessage::RequestVote { term, candidacy } => {
            format!("RequestVote in {term}, table {}", candidacy.table_version)
        }
        GroupMessage::Vote { term, table_version, outstanding_leases, .. } => {
            format!(
                "Vote in {term}, table {table_version}{}",
                if *outstanding_leases { ", outstanding leases" } else { "" }
            )
        }
        GroupMessage::Heartbeat(b) => format!(
            "Heartbeat {} of {}: table {}, commit {}, last ack {}, lease {:?}",
            b.number,
            b.term,
            b.table_version,
            b.commit,
            b.last_ack.map_or("-".to_owned(), |number| number.to_string()),
            b.lease
        ),
        GroupMessage::Ack(a) => format!(
            "Ack {} of heartbeat {} of {}: table {}, applied {}, installed {}{}",
            a.number,
            a.heartbeat,
            a.term,
            a.progress.table_version,
            a.progress.applied,
            a.progress.installed,
            if a.progress.leaving { ", leaving" } else { "" }
        ),
        GroupMessage::Table(_, update) => {
            let base = update.base.map_or("whole".to_owned(), |base| format!("from {base}"));
            format!("Table {} {base}, {} entries", update.version, update.entries.len())
        }
        GroupMessage::Report(_, report) => format!("Report {} of {:?}", report.number, report.config),
        GroupMessage::StaleTerm { term } => format!("StaleTerm {term}"),
    };
    format!("{partition}{text}")
}
