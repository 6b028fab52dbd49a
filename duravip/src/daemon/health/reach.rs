//! Whether clients get an answer from this node. An address on an interface is not enough: the switch may not
//! forward yet, or no more, and the node may have no route back. The leader gives addresses to members
//! without such an impairment, and where there is none, to the one with the least.
//!
//! Twice per second one host per interface has to answer. Gateways come first, then the other members,
//! neighbours that the kernel knows, and hosts whose ARP packets were heard, such as the probes of other
//! members. Where none is known, members make themselves known to each other. An interface on which none is
//! found is not checked.
//!
//! An outage that all members share moves no address: see `fault`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use config_documents::schema::values::{Host, Network};
use duravip_core::{Event, Impairment};
use nix::sys::socket::SockProtocol;

use super::fault::Fault;
use super::source_check::SourceCheck;
use crate::daemon::addresses::announcer::Announcer;
use crate::daemon::addresses::installer::InstalledAddresses;
use crate::daemon::inbox::Inbox;
use crate::daemon::node_config::{NodeConfig, Segment};
use crate::daemon::status::history::History;
use crate::effects::interfaces::{Interface, by_name, share_network};
use crate::effects::netlink::Socket;
use crate::effects::probe::{any_host_answers, find_host, introduce};
use crate::effects::route::{self, NetworkRoute};
use crate::effects::{interfaces, neighbours};
use crate::sys;

const INTERVAL: Duration = Duration::from_millis(500);
/// The same while a fault is new, to tell a lost packet from an outage.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for an answer. Hosts answer in their interrupt handlers.
const TIMEOUT: Duration = Duration::from_millis(200);
/// Number of hosts that are probed at a time.
const MAX_HOSTS: usize = 8;
/// An interface that returns again within this time is flapping: it counts later with every return.
const FLAP_WINDOW: Duration = Duration::from_secs(600);
/// An interface on which no host is known counts as silent while it has been up for so long: a switch with
/// spanning tree forwards nothing for half a minute. Before, hosts may still have to be found.
const QUIET: std::ops::Range<Duration> = Duration::from_secs(2)..Duration::from_secs(40);
/// Upper limit of that delay.
const MAX_MATURE: Duration = Duration::from_secs(300);

/// A handle for the watcher, which knows first when an interface returns.
#[derive(Debug, Clone)]
pub struct Reach {
    state: Arc<Mutex<State>>,
    inbox: Inbox,
    history: History,
}

/// What has to answer: any host on an interface, or one of these.
type Way = (String, Vec<IpAddr>);

#[derive(Debug)]
struct State {
    config: Arc<NodeConfig>,
    interfaces: BTreeMap<String, Interface>,
    routes: Vec<NetworkRoute>,
    /// The ways on which there are hosts to ask, and whether none of them answers.
    ways: BTreeMap<Way, Option<Fault>>,
    /// Networks without a route back.
    routeless: BTreeMap<Network, Fault>,
    /// The addresses that this member holds.
    installed: InstalledAddresses,
    /// Those whose frames the network drops.
    filtered: BTreeSet<IpAddr>,
    started_at: Instant,
    /// When an interface came back last, and how often it did so recently.
    returns: BTreeMap<String, (Instant, u32)>,
    /// Hosts that sent ARP packets, by the index of the interface. Bounded by MAX_HOSTS each.
    heard: BTreeMap<u32, VecDeque<IpAddr>>,
    may_announce: bool,
    reported: Option<BTreeMap<IpAddr, Impairment>>,
}

impl Reach {
    /// Probes the network once, so that the first report is right, and then continues on a thread of its own.
    pub fn start(
        config: Arc<NodeConfig>,
        installed: InstalledAddresses,
        announcer: Announcer,
        inbox: Inbox,
        history: History,
    ) -> io::Result<Self> {
        let mut socket = Socket::open(SockProtocol::NetlinkRoute, 0)?;
        let state = State {
            config,
            interfaces: interfaces::all(&mut socket)?,
            routes: Vec::new(),
            ways: BTreeMap::new(),
            routeless: BTreeMap::new(),
            installed: installed.clone(),
            filtered: BTreeSet::new(),
            started_at: Instant::now(),
            returns: BTreeMap::new(),
            heard: BTreeMap::new(),
            may_announce: may_announce(),
            reported: None,
        };
        let reach = Self { state: Arc::new(Mutex::new(state)), inbox, history };
        let sources = SourceCheck::new(announcer, installed);
        let (answered, silent) = (BTreeMap::new(), BTreeSet::new());
        let mut prober = Prober { reach: reach.clone(), socket, answered, silent, sources };
        prober.probe_all(true);
        std::thread::Builder::new().name("vip-reach".into()).spawn(move || prober.run())?;
        Ok(reach)
    }

    /// Applies a configuration and the current interfaces. Those that came back count later, and so do these,
    /// which were down for a moment.
    pub fn update(&self, config: &Arc<NodeConfig>, interfaces: &BTreeMap<String, Interface>, flapped: &[String]) {
        let now = Instant::now();
        let mut state = self.state();
        state.configure(config);
        let before = std::mem::replace(&mut state.interfaces, interfaces.clone());
        let stayed = |name: &String, interface: &Interface| {
            before.get(name).is_some_and(|before| before.up && before.index == interface.index)
                && !flapped.contains(name)
        };
        let returned = |(name, interface): &(&String, &Interface)| interface.up && !stayed(name, interface);
        let names = interfaces.iter().filter(returned).flat_map(|(_, interface)| interface.names());
        for name in names.filter(|name| config.interfaces.contains(*name)) {
            let recent = state.returns.get(name).filter(|(at, _)| now.duration_since(*at) < FLAP_WINDOW);
            let count = recent.map_or(1, |(_, count)| count.saturating_add(1));
            state.returns.insert(name.clone(), (now, count));
            // A switch with spanning tree forwards nothing for half a minute.
            for (_, fault) in state.ways.iter_mut().filter(|((interface, _), _)| interface == name) {
                *fault = Some(Fault::certain(now));
            }
            let delay = state.delay(count).as_secs_f32();
            self.history.record("returned", format!("{name} is up again; it counts after {delay} s"));
        }
        self.report(state, now);
    }

    /// Records hosts that were heard on an interface. Virtual addresses do not count, since they move.
    pub fn heard(&self, index: u32, hosts: impl Iterator<Item = IpAddr>) {
        let mut state = self.state();
        for host in hosts {
            let is_managed = state.config.attachments.contains_key(&host);
            let known = state.heard.entry(index).or_default();
            if !is_managed && !known.contains(&host) {
                known.truncate(MAX_HOSTS - 1);
                known.push_front(host);
            }
        }
    }

    /// Whether this node may send announcements.
    pub fn may_announce(&self) -> bool {
        self.state().may_announce
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the impairments if they have changed. Under the lock, so that reports stay in order.
    fn report(&self, mut state: MutexGuard<'_, State>, now: Instant) {
        let impaired = state.impaired(now);
        if state.reported.as_ref() != Some(&impaired) {
            self.inbox.event(Event::Impaired(impaired.clone()));
            state.reported = Some(impaired);
        }
    }
}

fn may_announce() -> bool {
    let opened = sys::packet_socket(0, 0);
    !opened.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

impl State {
    /// A segment keeps its fault when its hosts or its interface change. The fault then ends as any other does, first
    /// for the owners, although the members get the configuration one by one.
    fn configure(&mut self, config: &Arc<NodeConfig>) {
        let before = std::mem::replace(&mut self.config, config.clone());
        for segment in &config.segments {
            let former = before.segments.iter().find(|former| former.network == segment.network);
            if let Some(fault) = former.and_then(|former| *self.ways.get(&way_of(former))?) {
                self.ways.entry(way_of(segment)).or_insert(Some(fault));
            }
        }
    }

    /// How long an interface must have been up after this many returns.
    fn delay(&self, returns: u32) -> Duration {
        let mature = self.config.core.spec.mature;
        (mature * (1 << returns.saturating_sub(1).min(10))).min(MAX_MATURE.max(mature))
    }

    /// Whether an interface without known hosts may belong to a switch port that does not forward yet. A
    /// single member has no other one that could do better.
    fn may_be_blocked(&self, interface: &str, now: Instant) -> bool {
        let up_since = self.returns.get(interface).map_or(self.started_at, |(at, _)| *at);
        !self.config.peers.is_empty() && QUIET.contains(&now.duration_since(up_since))
    }

    fn impaired(&self, now: Instant) -> BTreeMap<IpAddr, Impairment> {
        let mut impaired = BTreeMap::new();
        let installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
        for segment in &self.config.segments {
            let [here, elsewhere] = [true, false].map(|held| self.impairment(segment, now, held));
            if here.is_none() && elsewhere.is_none() {
                continue;
            }
            let why = |address: &IpAddr| if installed.contains_key(address) { here } else { elsewhere };
            impaired.extend(segment.addresses.iter().filter_map(|address| Some((*address, why(address)?))));
        }
        for address in self.filtered.iter().filter(|address| installed.contains_key(*address)) {
            impaired.entry(*address).or_insert(Impairment::Filtered);
        }
        impaired
    }

    /// The most severe impairment on a segment, for the addresses that this member holds or for the others.
    /// An interface that is missing or down is worse, and reported by the watcher.
    fn impairment(&self, segment: &Segment, now: Instant, held: bool) -> Option<Impairment> {
        by_name(&self.interfaces, &segment.interface).filter(|interface| interface.up)?;
        let counts = |fault: Fault| fault.counts(now, held);
        let way = self.ways.get(&way_of(segment));
        let silent = way.copied().flatten().is_some_and(counts);
        let routeless = self.routeless.get(&segment.network).copied().is_some_and(counts);
        // An owner whose clients answer again has no reason to give its addresses away.
        let is_young = |(at, count): &(Instant, u32)| now.duration_since(*at) < self.delay(*count);
        let is_proven = held && way.is_some();
        let returned = !is_proven && self.returns.get(&segment.interface).is_some_and(is_young);
        let all = [
            (routeless, Impairment::NoRoute),
            (silent, Impairment::Silent),
            (!self.may_announce, Impairment::Unannounced),
            (returned, Impairment::Returned),
        ];
        all.into_iter().find(|(applies, _)| *applies).map(|(_, why)| why)
    }

    /// Finds the networks without a route back.
    fn check_routes(&mut self, now: Instant, first_round: bool) {
        let before = std::mem::take(&mut self.routeless);
        for segment in &self.config.segments {
            let Some(interface) = by_name(&self.interfaces, &segment.interface) else { continue };
            let first = segment.network.address();
            let works = is_in_network(segment, interface) || self.routes.iter().any(|route| route.contains(first));
            let fault = Fault::after(before.get(&segment.network).copied(), now, works, first_round);
            self.routeless.extend(fault.map(|fault| (segment.network, fault)));
        }
    }

    /// Whether something has just stopped working.
    fn has_new_fault(&self, now: Instant) -> bool {
        self.ways.values().flatten().chain(self.routeless.values()).any(|fault| fault.is_new(now))
    }

    /// Whether an interface has no address in a network that it serves. Only then the routes are read, of
    /// which there may be thousands.
    fn depends_on_routes(&self) -> bool {
        let outside = |segment: &Segment| {
            by_name(&self.interfaces, &segment.interface).is_some_and(|interface| !is_in_network(segment, interface))
        };
        self.config.segments.iter().any(outside)
    }
}

fn way_of(segment: &Segment) -> Way {
    (segment.interface.clone(), segment.reach.clone())
}

/// Whether replies to the network leave through the interface by themselves.
fn is_in_network(segment: &Segment, interface: &Interface) -> bool {
    let first = segment.network.address();
    let is_near = |(own, length): &(IpAddr, u8)| segment.network.contains(*own) || share_network(*own, first, *length);
    segment.has_route || interface.own.iter().any(is_near)
}

struct Prober {
    reach: Reach,
    socket: Socket,
    /// The host that answered last: usually it is the only one that has to be asked.
    answered: BTreeMap<Way, IpAddr>,
    /// The ways that the history has as silent.
    silent: BTreeSet<Way>,
    sources: SourceCheck,
}

impl Prober {
    fn run(mut self) {
        loop {
            let retries = self.reach.state().has_new_fault(Instant::now());
            std::thread::sleep(if retries { RETRY_INTERVAL } else { INTERVAL });
            self.probe_all(false);
        }
    }

    /// Probes every way once. In the first round a missing answer counts at once.
    fn probe_all(&mut self, first_round: bool) {
        if let Err(error) = self.try_probe_all(first_round) {
            tracing::debug!(%error, "the network cannot be probed");
        }
    }

    fn try_probe_all(&mut self, first_round: bool) -> io::Result<()> {
        if self.reach.state().depends_on_routes() {
            let routes = route::dump_networks(&mut self.socket)?;
            let routes = routes.into_iter().filter(|(_, ours)| !ours).map(|(route, _)| route).collect();
            self.reach.state().routes = routes;
        }
        let state = self.reach.state();
        let (config, interfaces) = (state.config.clone(), state.interfaces.clone());
        let may_probe = state.may_announce;
        drop(state);
        let ways: BTreeSet<Way> = config.segments.iter().map(way_of).collect();
        let mut answers = BTreeMap::new();
        for way in ways {
            let has_neighbours =
                |interface: &&Interface| interface.up && interface.mac.is_some() && !interface.is_routed();
            let Some(interface) = by_name(&interfaces, &way.0).filter(has_neighbours) else { continue };
            if may_probe {
                match self
                    .answers(&way, interface, &config)
                    .and_then(|answer| self.ask_from_here(&way, interface, &config, answer))
                {
                    Ok(answer) => drop(answers.insert(way, answer)),
                    // It may have just gone. The other interfaces are checked nevertheless.
                    Err(error) => tracing::debug!(%error, interface = way.0, "the interface cannot be probed"),
                }
            }
        }
        let now = Instant::now();
        let mut state = self.reach.state();
        state.check_routes(now, first_round);
        state.filtered = self.sources.filtered();
        for (way, answer) in answers {
            let before = state.ways.get(&way).copied().flatten();
            let answer = answer.or_else(|| state.may_be_blocked(&way.0, now).then_some(false));
            // Without hosts to ask, a fault ends as if one had answered.
            let Some(answer) = answer.or(before.map(|_| true)) else {
                state.ways.remove(&way);
                self.silent.remove(&way);
                continue;
            };
            let fault = Fault::after(before, now, answer, first_round);
            let is_silent = fault.is_some_and(|fault| fault.lasts() && fault.counts(now, false));
            if is_silent != self.silent.contains(&way) {
                let what = if is_silent { "no host answers on" } else { "hosts answer on" };
                self.reach.history.record("reach", format!("{what} {}", way.0));
                match is_silent {
                    true => self.silent.insert(way.clone()),
                    false => self.silent.remove(&way),
                };
            }
            state.ways.insert(way, fault);
        }
        // The configuration may have changed during the probes.
        let configured: BTreeSet<Way> = state.config.segments.iter().map(way_of).collect();
        state.ways.retain(|way, _| configured.contains(way));
        self.reach.report(state, now);
        Ok(())
    }

    /// Asks the host that answers this node from a virtual address, too. Returns the answer for this node.
    fn ask_from_here(
        &mut self,
        way: &Way,
        interface: &Interface,
        config: &NodeConfig,
        answer: Option<bool>,
    ) -> io::Result<Option<bool>> {
        if let Some(host) = self.answered.get(way).copied().filter(|_| answer == Some(true))
            && self.sources.is_ignored_by(interface, host, TIMEOUT / 2)?
        {
            // The next question goes to the next host that answers this node.
            let mut others = self.hosts_of(way, interface, config)?;
            let behind = others.iter().position(|other| *other == host).map_or(0, |at| at + 1);
            others.rotate_left(behind);
            others.retain(|other| other.is_ipv4() && *other != host);
            others.truncate(MAX_HOSTS);
            if !others.is_empty()
                && let Some(next) = any_host_answers(interface, &others, TIMEOUT / 2)?
            {
                self.answered.insert(way.clone(), next);
            }
        }
        Ok(answer)
    }

    /// Whether a host answers; `None` if none is known or found.
    fn answers(&mut self, way: &Way, interface: &Interface, config: &NodeConfig) -> io::Result<Option<bool>> {
        if let Some(last) = self.answered.get(way)
            && any_host_answers(interface, &[*last], TIMEOUT / 2)?.is_some()
        {
            return Ok(Some(true));
        }
        let hosts = self.hosts_of(way, interface, config)?;
        // The kernel forgets hosts that do not answer. The last one that did is no less silent for that.
        let mut answer = self.answered.contains_key(way).then_some(false);
        for some in hosts.chunks(MAX_HOSTS).take(3) {
            let host = any_host_answers(interface, some, TIMEOUT)?;
            self.answered.extend(host.map(|host| (way.clone(), host)));
            answer = Some(host.is_some());
            if host.is_some() {
                break;
            }
        }
        if hosts.is_empty() {
            // Not with a virtual address that another program has put here: that would take it from its owner.
            let own = interface.own.iter().map(|(own, _)| *own);
            introduce(interface, own.filter(|own| !config.attachments.contains_key(own)))?;
        }
        // Other members do not hear of nodes without IPv4 addresses.
        if answer.is_none() && !interface.own.iter().any(|(own, _)| own.is_ipv4()) {
            let found = find_host(interface, TIMEOUT, |_| true)?;
            self.answered.extend(found.map(|host| (way.clone(), host)));
            answer = found.map(|_| true);
        }
        Ok(answer)
    }

    /// The hosts that a way names, or else those that may answer on its interface, the most likely ones first.
    fn hosts_of(&mut self, way: &Way, interface: &Interface, config: &NodeConfig) -> io::Result<Vec<IpAddr>> {
        if !way.1.is_empty() {
            return Ok(way.1.clone());
        }
        let on_link =
            |address: &IpAddr| interface.own.iter().any(|(own, length)| share_network(*own, *address, *length));
        let here = |(index, host): (u32, IpAddr)| (index == interface.index).then_some(host);
        let mut hosts: Vec<IpAddr> = neighbours::gateways(&mut self.socket)?.into_iter().filter_map(here).collect();
        hosts.extend(config.peers.values().filter_map(|endpoint| match endpoint.host {
            Host::Ip(address) => Some(address).filter(on_link),
            Host::Name(_) => None,
        }));
        let known = neighbours::all(&mut self.socket)?.into_iter().map(|(index, host)| (index, host.address));
        hosts.extend(known.filter_map(here).filter(|host| !config.attachments.contains_key(host)).take(MAX_HOSTS));
        hosts.extend(self.reach.state().heard.get(&interface.index).into_iter().flatten());
        let mut seen = BTreeSet::new();
        hosts.retain(|host| !host.is_multicast() && seen.insert(*host));
        Ok(hosts)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::daemon::node_config::tests::node_config_for;

    fn interface(own: &[(&str, u8)]) -> Interface {
        Interface {
            index: 2,
            name: "eth1".into(),
            alternative_names: Vec::new(),
            mac: Some([2, 0, 0, 0, 0, 1]),
            up: true,
            loopback: false,
            kind: None,
            is_port: false,
            ignores_routes: false,
            own: own.iter().map(|(address, length)| (address.parse().unwrap(), *length)).collect(),
        }
    }

    fn state(topology: &str, own: &[(&str, u8)]) -> State {
        let text = format!(
            "mature = \"5s\"\n[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n{topology}[vip.\"10.1.1.1\"]\n"
        );
        State {
            config: Arc::new(node_config_for("n1", &text).unwrap()),
            interfaces: [("eth1".to_owned(), interface(own))].into(),
            routes: Vec::new(),
            ways: BTreeMap::new(),
            routeless: BTreeMap::new(),
            installed: InstalledAddresses::default(),
            filtered: BTreeSet::new(),
            started_at: Instant::now(),
            returns: BTreeMap::new(),
            heard: BTreeMap::new(),
            may_announce: true,
            reported: None,
        }
    }

    #[test]
    fn a_way_back_is_an_address_or_a_route() {
        // The topology's settings, the node's own address, a route, and whether replies arrive.
        let cases = [
            ("", None, None, false),
            ("", Some(("10.9.0.11", 24)), None, false),
            ("", Some(("10.1.1.11", 32)), None, true),
            ("", Some(("10.1.0.11", 16)), None, true),
            ("", None, Some(("0.0.0.0", 0)), true),
            ("", None, Some(("10.2.0.0", 16)), false),
            ("prefix_length = 24\n", None, None, true),
        ];
        for (topology, own, route, arrives) in cases {
            let mut state = state(topology, own.as_slice());
            let route = route.map(|(network, length)| NetworkRoute::of(9, network.parse().unwrap(), length));
            state.routes.extend(route);
            let now = Instant::now();
            state.check_routes(now, false);
            assert_eq!(state.impaired(now), BTreeMap::new(), "a short interruption");
            state.check_routes(now + Duration::from_secs(3), false);
            let impaired = state.impaired(now + Duration::from_secs(3));
            let expected = (!arrives).then_some(&Impairment::NoRoute);
            assert_eq!(impaired.values().next(), expected, "{topology:?} {own:?} {route:?}");
        }
    }

    #[test]
    fn interfaces_without_known_hosts_count_later() {
        let mut state = state("", &[]);
        let at = |seconds: u64| state.started_at + Duration::from_secs(seconds);
        let (early, blocked, late) = (at(1), at(30), at(60));
        assert_eq!([early, blocked, late].map(|at| state.may_be_blocked("eth1", at)), [false, true, false]);
        state.returns.insert("eth1".into(), (blocked, 1));
        assert!(state.may_be_blocked("eth1", late), "its link came back");
    }

    #[test]
    fn a_flapping_interface_counts_later_each_time() {
        let state = state("", &[]);
        let delays: Vec<u64> = [1, 2, 3, 20].map(|returns| state.delay(returns).as_secs()).to_vec();
        assert_eq!(delays, [5, 10, 20, 300]);
    }
}
