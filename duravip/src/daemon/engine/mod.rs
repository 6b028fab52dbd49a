//! The event loop: handles one event at a time, with the clock read immediately before, and executes the
//! core's actions in order. It has a thread of its own, with real-time priority where permitted; everything
//! that may take long runs on other threads.

mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use duravip_core::{
    Action, AdminReply, Event, Impairment, Incarnation, KnownVersions, Member, MemberId, Message, Notice, Problem,
    RecoveryRefusal, Time, Unservable, Version,
};
use ec_daemon::os::service_manager::Pulse;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::{TimeSpec, TimeValLike as _};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::daemon::addresses::announcer::Announcer;
use crate::daemon::addresses::guard::Guard;
use crate::daemon::addresses::hooks::Hooks;
use crate::daemon::addresses::installer::Installer;
use crate::daemon::addresses::lease::Lease;
use crate::daemon::addresses::prober::Prober;
use crate::daemon::addresses::watcher::list;
use crate::daemon::health::owner_checks::Holdings;
use crate::daemon::inbox::{Input, Inputs, Snapshot};
use crate::daemon::peers::packer::{self, Job, Packer};
use crate::daemon::peers::round_trips::RoundTrips;
use crate::daemon::peers::transport::{Incoming, LongMessage, Transport};
use crate::daemon::status::history::History;
use crate::daemon::status::metrics::Metrics;
use crate::daemon::status::reasons::{self, Moves};
use crate::daemon::status::troubles::{self, Troubles};
use crate::daemon::writer::Writer;
use crate::sys;

/// Number of datagrams and inputs that are handled before timers are checked again.
const BATCH: usize = 64;
/// A batch of inputs also ends after this time.
const INPUT_TIME: Duration = Duration::from_millis(2);
/// Interval of maintenance work without a deadline.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(50);
/// Queries and commands without a reply are dropped after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A query of another member's daemon: the member, the query's number, its content.
pub type PeerQuery = (MemberId, u64, Vec<u8>);

/// When the cluster's state last changed.
#[derive(Debug, Clone, Copy)]
pub struct StableSince {
    pub view: Time,
    pub config: Time,
    pub owners: Time,
}

/// The workers that execute the core's actions on this node; a witness has none.
#[derive(Debug)]
pub struct Workers {
    pub installer: Installer,
    pub announcer: Announcer,
    pub prober: Prober,
    pub guard: Guard,
}

pub struct Engine {
    pub member: Member,
    pub transport: Transport,
    pub packer: Packer,
    pub writer: Writer,
    pub inputs: Inputs,
    pub workers: Option<Workers>,
    pub hooks: Hooks,
    pub holdings: Holdings,
    pub troubles: Troubles,
    pub lease: Lease,
    pub history: History,
    pub metrics: Metrics,
    pub names: BTreeMap<MemberId, String>,
    /// Queries of other daemons, for a task with time to answer them. Bounded: surplus queries are dropped,
    /// and the sender repeats them.
    pub queries: mpsc::Sender<PeerQuery>,
    pub since: Arc<Mutex<StableSince>>,
    /// Whether every event and action is logged.
    pub debug: Arc<AtomicBool>,
    pub ended: CancellationToken,
    pub pending: Pending,
}

/// The loop's own state.
#[derive(Debug, Default)]
pub struct Pending {
    // Both bounded by the connections of the control socket, and by REQUEST_TIMEOUT.
    commands: BTreeMap<u64, (Time, oneshot::Sender<AdminReply>)>,
    queries: BTreeMap<u64, (Time, oneshot::Sender<Vec<u8>>)>,
    // Bounded by the connections of the control socket. All wait for the same recovery.
    recoveries: Vec<oneshot::Sender<Result<(), RecoveryRefusal>>>,
    next: u64,
    incarnations: Vec<(MemberId, Incarnation)>,
    present: BTreeSet<MemberId>,
    version: Version,
    owners: u64,
    config: duravip_core::ConfigId,
    maintenance_at: Time,
    /// The problems that this leader has last reported.
    problems: BTreeMap<IpAddr, Problem>,
    known: Option<KnownVersions>,
    round_trips: RoundTrips,
    moves: Moves,
    /// Members whose datagrams have a wrong key, as recorded in the history.
    wrong_keys: BTreeSet<MemberId>,
    /// When the last addresses were assigned to this member.
    acquiring_since: Option<Time>,
    unservable: BTreeMap<IpAddr, Unservable>,
    withheld: BTreeSet<IpAddr>,
    impaired: BTreeMap<IpAddr, Impairment>,
    giving_way: BTreeSet<IpAddr>,
    left: bool,
    stop: bool,
}

impl Engine {
    /// Runs until the shutdown is complete, or until `Input::Stop`.
    pub fn run(mut self, first: Vec<Action>) {
        if sys::set_realtime_priority().is_err() {
            let warning =
                "duravip has no real-time priority (CAP_SYS_NICE): addresses may move when the machine is busy";
            self.troubles.set(troubles::PRIORITY, Some(warning.into()));
        }
        self.execute(first);
        // The core starts as eligible. No datagram or tick may cause a report before the inputs of the start are in it.
        let queued: Vec<Input> = std::iter::from_fn(|| self.inputs.take()).collect();
        for input in queued {
            self.handle_input(input);
        }
        let mut ticked_at = Time::ZERO;
        let pulse = Pulse::new();
        while !self.pending.left && !self.pending.stop {
            pulse.beat();
            self.handle_datagrams();
            let drained = self.handle_inputs();
            let now = sys::now();
            let wake_at = self.member.wake_at();
            if wake_at <= now && ticked_at < now {
                ticked_at = now;
                if wake_at > Time::ZERO {
                    self.metrics.lateness.observe(now.since(wake_at).as_secs_f64());
                }
                self.handle(Event::Tick);
                self.handle_datagrams();
            }
            self.run_maintenance();
            self.sleep(drained);
        }
        drop(pulse);
        self.end();
    }

    /// Handles a batch of inputs. Returns whether the queue is empty; if it is not, the loop must not sleep,
    /// since remaining inputs do not wake it again.
    ///
    /// An input may cost a pass over all addresses. So the datagrams, which renew the lease, are read after each, and
    /// the batch ends in time for the next heartbeat.
    fn handle_inputs(&mut self) -> bool {
        let until = sys::now() + INPUT_TIME;
        for _ in 0..BATCH {
            let Some(input) = self.inputs.take() else { return true };
            self.handle_input(input);
            self.handle_datagrams();
            if sys::now() >= until {
                break;
            }
        }
        false
    }

    fn handle_input(&mut self, input: Input) {
        let now = sys::now();
        match input {
            Input::Event(Event::Unservable(unservable)) => {
                self.pending.unservable = unservable;
                self.report_unservable();
            }
            Input::Withhold(addresses) => {
                self.pending.withheld = addresses;
                self.report_unservable();
            }
            Input::Event(Event::Impaired(impaired)) => {
                self.pending.impaired = impaired;
                self.report_impaired();
            }
            Input::GiveWay(addresses) => {
                self.pending.giving_way = addresses;
                self.report_impaired();
            }
            Input::Event(event) => {
                if let (Event::Installed(_), Some(at)) = (&event, self.pending.acquiring_since) {
                    self.metrics.takeover.observe(now.since(at).as_secs_f64());
                }
                self.handle(event);
            }
            Input::Peers(peers) => self.transport.set_peers(now, peers),
            Input::Socket(socket) => match self.transport.replace_socket(now, socket) {
                Ok(address) => self.history.record("address", format!("this node moved to {address}")),
                Err(error) => tracing::error!(%error, "the socket at this node's new address cannot be used"),
            },
            Input::Config(config) => {
                self.names.clone_from(&config.names);
                if let Some(workers) = &self.workers {
                    workers.prober.configure(config.clone());
                }
                self.hooks.configure(config.clone());
                self.handle(Event::Config(config.core.clone()));
            }
            Input::Command(command, reply) => {
                let number = self.next_number();
                self.pending.commands.insert(number, (now, reply));
                self.handle(Event::AdminCommand(number, command));
            }
            Input::Recover(reply) => {
                self.pending.recoveries.push(reply);
                self.handle(Event::Recover);
            }
            // The loop only copies the core; the caller evaluates it on another thread.
            Input::Snapshot(reply) => drop(reply.send(Snapshot {
                member: Box::new(self.member.clone()),
                contacts: self.transport.contacts(),
                unsaved: self.writer.fails(),
                sync_time: self.writer.sync_time(),
                round_trips: self.pending.round_trips.all(),
            })),
            Input::Query(to, query, reply) => {
                let number = self.next_number();
                self.pending.queries.insert(number, (now, reply));
                self.transport.send_long(now, to, &LongMessage::Query(number, query));
            }
            Input::Packed(..) if self.writer.fails() => {}
            Input::Packed(to, packed) => self.transport.send_packed(now, to, &packed),
            Input::PackedReply(to, packed) => self.transport.send_packed_once(now, to, &packed),
            Input::Unpacked(message) => self.handle_incoming(message),
            Input::Reply(to, number, reply) if reply.len() > packer::BULKY_BYTES => {
                self.packer.submit(Job::PackReply(to, number, reply));
            }
            Input::Reply(to, number, reply) => {
                self.transport.send_long(now, to, &LongMessage::Reply(number, reply));
            }
            Input::Key(member, key) => self.transport.set_key(now, member, key),
            Input::AnnounceAll => self.announce_all(),
            Input::Stop => self.pending.stop = true,
        }
    }

    fn report_unservable(&mut self) {
        // Released members know no reason that fits better.
        let withheld = self.pending.withheld.iter().map(|address| (*address, Unservable::Unknown));
        let all = withheld.chain(self.pending.unservable.clone()).collect();
        self.handle(Event::Unservable(all));
    }

    fn report_impaired(&mut self) {
        // Of the reasons that released members know, only this one lowers the rank without being a problem.
        let giving_way = self.pending.giving_way.iter().map(|address| (*address, Impairment::Returned));
        let all = giving_way.chain(self.pending.impaired.clone()).collect();
        self.handle(Event::Impaired(all));
    }

    fn next_number(&mut self) -> u64 {
        self.pending.next += 1;
        self.pending.next
    }

    fn handle_datagrams(&mut self) {
        let mut budget = BATCH;
        while let Some(message) = self.transport.receive(sys::now(), &mut budget) {
            self.handle_incoming(message);
        }
    }

    fn handle_incoming(&mut self, message: Incoming) {
        match message {
            Incoming::Bulky(from, incarnation, packed) => self.packer.submit(Job::Unpack(from, incarnation, packed)),
            Incoming::Message(from, incarnation, message) => self.handle(Event::Message(from, incarnation, message)),
            Incoming::KnownAs(incarnation) if incarnation.0 > super::wall_clock_ms() => {
                self.handle(Event::KnownAs(incarnation))
            }
            // A number that the clock has passed may be that of a copy of this machine, which holds
            // addresses.
            Incoming::KnownAs(_) => {}
            Incoming::Moves(from, description) if self.is_leader(from) => {
                self.pending.moves.replace(description.owners);
                self.record_all("owner", description.lines);
            }
            Incoming::States(from, lines) if self.is_leader(from) => self.record_all("state", lines),
            Incoming::Moves(..) | Incoming::States(..) => {}
            Incoming::Query(from, number, ping) if ping.is_empty() => {
                self.send_ping(from, &LongMessage::Reply(number, ping))
            }
            Incoming::Reply(from, number, ping) if ping.is_empty() => {
                self.pending.round_trips.answered(sys::now(), from, number)
            }
            Incoming::Query(from, number, query) => drop(self.queries.try_send((from, number, query))),
            Incoming::Reply(_, number, reply) => {
                if let Some((_, waiting)) = self.pending.queries.remove(&number) {
                    let _ = waiting.send(reply);
                }
            }
        }
    }

    /// A member that is silent for its disk must not seem to be heard.
    fn send_ping(&mut self, to: MemberId, message: &LongMessage) {
        if !self.writer.fails() {
            self.transport.send_long(sys::now(), to, message);
        }
    }

    fn is_leader(&self, member: MemberId) -> bool {
        self.member.leadership().is_some_and(|term| term.leader == member)
    }

    fn handle(&mut self, event: Event) {
        let debug = self.debug.load(Ordering::Relaxed);
        if debug {
            tracing::info!(?event, "in");
        }
        let actions = self.member.handle(sys::now(), event);
        if debug && !actions.is_empty() {
            tracing::info!(?actions, "out");
        }
        self.execute(actions);
        if self.member.table().version != self.pending.version {
            self.on_table_change();
        }
    }

    fn execute(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Persist(state) => self.writer.write(state),
                Action::Send(to, message) if packer::is_bulky(&message) => self.packer.submit(Job::Pack(to, message)),
                Action::Send(to, message) => {
                    if !self.writer.fails() || matches!(message, Message::Departed(_)) {
                        self.transport.send(sys::now(), to, &message);
                    }
                }
                Action::Incarnation(incarnation) => {
                    let why = "the other members reject this node since its restart: its clock was ahead before, or was set back";
                    self.history.record("restart", why);
                    self.transport.set_incarnation(sys::now(), incarnation);
                    self.pending.incarnations.clear();
                }
                Action::Lease(until) => self.renew(until),
                Action::AdminReply(number, reply) => {
                    if let Some((_, waiting)) = self.pending.commands.remove(&number) {
                        let _ = waiting.send(reply);
                    }
                }
                Action::Recovered(result) => {
                    for waiting in self.pending.recoveries.drain(..) {
                        let _ = waiting.send(result.clone());
                    }
                }
                Action::Notice(notice) => self.record_notice(&notice),
                Action::Hook(action) => self.hooks.execute(action),
                Action::Left => self.pending.left = true,
                Action::Install(addresses) => {
                    self.pending.acquiring_since = Some(sys::now());
                    self.history.record("acquire", list(&addresses));
                    self.with_workers(addresses, |workers, addresses| workers.installer.add(addresses));
                }
                Action::Remove(addresses) => {
                    self.history.record("release", reasons::release(&self.member, &addresses));
                    self.with_workers(addresses, |workers, addresses| workers.installer.remove(addresses));
                }
                Action::Probe(addresses) => {
                    self.with_workers(addresses, |workers, addresses| workers.prober.probe(addresses))
                }
                Action::Announce(addresses) => {
                    self.with_workers(addresses, |workers, addresses| workers.announcer.announce(addresses));
                }
            }
        }
    }

    fn with_workers(&self, addresses: Vec<IpAddr>, action: impl FnOnce(&Workers, Vec<IpAddr>)) {
        match &self.workers {
            Some(workers) => action(workers, addresses),
            None => tracing::error!("a witness was assigned {}", list(&addresses)),
        }
    }

    fn renew(&mut self, until: Time) {
        let left = self.member.lease().map(|_| until.since(sys::now())).unwrap_or_default();
        self.metrics.margin.observe(left.as_secs_f64());
        self.lease.set(until);
        if let Some(workers) = &self.workers {
            if self.lease.is_fenced() {
                workers.guard.set_lease(until);
            } else {
                // Without a fence only the guard ends the use of the addresses, and removing them takes time.
                // So it starts earlier, when the heartbeats of most of a lease have been missed.
                let timing = self.member.table().header.timing;
                workers.guard.set_lease(until - timing.map_or(Duration::ZERO, |timing| timing.lease() / 8));
            }
            workers.installer.renew(until);
        }
    }

    fn name(&self, member: MemberId) -> String {
        self.names.get(&member).cloned().unwrap_or_else(|| member.to_string())
    }

    fn record_notice(&self, notice: &Notice) {
        match notice {
            Notice::Leading(term) => {
                self.metrics.leading.set(1);
                self.metrics.leaders.inc();
                self.history.record("leader", format!("this node leads, in term {}", term.number));
            }
            Notice::SteppedDown(term) => {
                self.metrics.leading.set(0);
                self.hooks.forget_state_failure();
                self.history
                    .record("leader", format!("{} leads no more (term {})", self.name(term.leader), term.number));
            }
            Notice::Following(term) => {
                self.metrics.leaders.inc();
                self.history.record("leader", format!("{} leads, in term {}", self.name(term.leader), term.number));
            }
            Notice::LeaseExpired => {
                self.metrics.lapses.inc();
                // The fence has already closed by its own timeout, unless the machine or this process was
                // suspended.
                self.lease.set(Time::ZERO);
                self.history.record("lapse", "the lease ended without renewal; everything is released");
            }
            Notice::ServingWithoutQuorum(members) => {
                let names: Vec<String> = members.iter().map(|member| self.name(*member)).collect();
                self.history
                    .record("apart", format!("without a majority, with {}: two owners are possible", names.join(", ")));
            }
            Notice::NewGeneration => self.history.record("recover", "a new generation begins without the lost voters"),
            Notice::Superseded => {
                self.history.record("recover", "the other members recovered without this node; everything is released");
            }
            Notice::Retrying => self.holdings.retry(),
            Notice::RetryingPorts => self.holdings.retry_ports(),
            Notice::Rejoined => self.history.record("rejoined", "back with the majority"),
            Notice::TwoLeaders(term) => {
                tracing::error!(term = term.number, "two leaders of one term: a majority has lost its disks");
            }
        }
    }

    /// Records what has changed in the table: members, configuration, owners.
    fn on_table_change(&mut self) {
        let table = self.member.table();
        let now = sys::now();
        self.pending.version = table.version;
        let status = table.header.view.iter().filter(|(_, status)| status.present);
        let present: BTreeSet<MemberId> = status.map(|(member, _)| *member).collect();
        // A hash that is independent of the order, so that comparing owners does not require a copy of the
        // table.
        let owners = table.entries.iter().fold(0_u64, |sum, (address, entry)| {
            let address = match address {
                IpAddr::V4(address) => u64::from(address.to_bits()),
                IpAddr::V6(address) => address.to_bits() as u64,
            };
            sum.wrapping_add((entry.owner.map_or(1, |owner| owner.0) ^ address).wrapping_mul(0x9E37_79B9_7F4A_7C15))
        });
        let mut since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        let owners_changed = owners != self.pending.owners;
        if owners_changed {
            since.owners = now;
        }
        if table.config != self.pending.config {
            since.config = now;
        }
        if present != self.pending.present {
            since.view = now;
        }
        drop(since);
        (self.pending.owners, self.pending.config) = (owners, table.config);
        let arrived: Vec<MemberId> = present.difference(&self.pending.present).copied().collect();
        let departed: Vec<MemberId> = self.pending.present.difference(&present).copied().collect();
        self.pending.present = present;
        for member in departed {
            self.history.record("gone", format!("{} is gone", self.name(member)));
        }
        if owners_changed {
            self.describe_moves(now, owners);
        }
        for member in &arrived {
            self.history.record("here", format!("{} is here", self.name(*member)));
        }
        // After a partition has healed, hosts on its other side still have the owner there in their ARP
        // tables.
        if !arrived.is_empty() {
            self.announce_all();
            self.send_problems(now, &arrived);
        }
    }

    fn announce_all(&self) {
        if let Some(workers) = &self.workers {
            workers.announcer.announce(self.member.held().filter(|address| self.member.holds(*address)));
        }
    }

    /// Periodic work without a deadline.
    fn run_maintenance(&mut self) {
        let now = sys::now();
        if now < self.pending.maintenance_at {
            return;
        }
        self.pending.maintenance_at = now + MAINTENANCE_INTERVAL;
        self.metrics.held.set(self.member.held().len() as i64);
        self.metrics.dropped.set(self.transport.counts.dropped as f64);
        self.pending.commands.retain(|_, (at, _)| now.since(*at) < REQUEST_TIMEOUT);
        self.pending.queries.retain(|_, (at, _)| now.since(*at) < REQUEST_TIMEOUT);
        if let Some(number) = self.pending.round_trips.due(now) {
            for member in self.transport.contacts().into_keys() {
                self.send_ping(member, &LongMessage::Query(number, Vec::new()));
            }
        }
        let moves = self.pending.moves.overdue(now);
        self.record_all("owner", moves);
        self.report_problems(now);
        self.report_wrong_keys();
        let incarnations = self.transport.incarnations();
        let Some(workers) = &mut self.workers else { return };
        workers.guard.restart_if_dead();
        if incarnations != self.pending.incarnations {
            let messages = self.transport.departure_messages(&Message::Departed(self.member.incarnation()));
            workers.guard.set_departure_messages(messages);
            self.pending.incarnations = incarnations;
        }
    }

    fn sleep(&mut self, drained: bool) {
        let now = sys::now();
        let wake_at = self.member.wake_at().min(self.pending.maintenance_at.max(now + Duration::from_micros(100)));
        // Sleep at least briefly: a core that permanently returned a deadline in the past would otherwise
        // occupy a processor.
        let left = if drained { wake_at.since(now).max(Duration::from_micros(50)) } else { Duration::ZERO };
        let timeout = TimeSpec::nanoseconds(left.as_nanos().min(1_000_000_000) as i64);
        let mut fds = [
            PollFd::new(self.transport.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.inputs.as_fd(), PollFlags::POLLIN),
        ];
        match ppoll(&mut fds, Some(timeout), None) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => tracing::error!(%error, "cannot wait"),
        }
        let woken = fds[1].any().unwrap_or(false);
        if woken {
            self.inputs.woken();
        }
    }

    /// Cleans up after the loop. The guard is dismissed only if no address is left.
    fn end(mut self) {
        let clean = self.pending.left;
        let moves = self.pending.moves.overdue(Time::NEVER);
        self.record_all("owner", moves);
        self.lease.end();
        if let Some(workers) = self.workers.take() {
            workers.installer.end();
            workers.announcer.end();
            if clean {
                workers.guard.dismiss();
            } else {
                // The guard must not take this for the end of the process: another thread may still open the
                // fence or add an address, and the other members would have been told that nothing is left.
                std::mem::forget(workers.guard);
            }
        }
        self.writer.end();
        self.history.record("end", if clean { "everything was handed over" } else { "stopped without handing over" });
        self.ended.cancel();
    }
}
