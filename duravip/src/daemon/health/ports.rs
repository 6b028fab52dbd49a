//! Whether other members get through to the `ports` of the addresses that this node owns. The owner asks them to
//! [connect](super::connect), so it knows to which tenure a result belongs. The leader decides what follows.
//!
//! A port is blocked only if members have tried it. It stays so until a member gets through, or an operator rebalances.
//!
//! ```text
//! ports: {"ADDRESS": duravip_core::Access, …} in JSON, replaced atomically
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_api::sync::locked;
use duravip_core::{Access, Event, HookStage, Impairment, Member, MemberId};
use tokio::task::JoinSet;

use super::connect::{Connection, Connections, MAX_ENDPOINTS};
use super::owner_checks::Holdings;
use super::record_file::RecordFile;
use crate::daemon::addresses::watcher::list;
use crate::daemon::status::control::ControlService;
use crate::daemon::status::symptoms::BLOCKED;
use crate::daemon::status::{StatusQuery, present_peers};

/// The pause between two rounds, each of which tests the addresses that are due.
const PAUSE: Duration = Duration::from_millis(100);
/// Between two tests of an address that was reached. Many services log each connection.
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Failures in a row that block a port. They outlast a service's restart, and the `fall` of a usual check.
const FALL: u32 = 5;
/// The key of the warning that no member can try the ports.
const UNTESTED: &str = "ports-untested";

pub struct Ports {
    service: ControlService,
    holdings: Holdings,
    file: RecordFile,
    is_saved: bool,
    addresses: BTreeMap<IpAddr, Address>,
    reported: Arc<BTreeMap<IpAddr, Access>>,
    /// The member that got through last. While all is well, no other one is asked.
    helper: Option<MemberId>,
}

#[derive(Debug, Default)]
struct Address {
    ports: BTreeSet<u16>,
    access: Access,
    held_since: Option<Instant>,
    /// `None` if it is due at once.
    due_at: Option<Instant>,
    failures: u32,
    /// Tests in a row that no member has made.
    misses: u32,
    /// The blocked port had worked on this node before, so its service may only have stopped.
    has_closed: bool,
}

impl Ports {
    /// Has to be called before the event loop runs, so that the first report names the blocked ports.
    pub fn open(service: ControlService, holdings: Holdings) -> Self {
        let file = RecordFile::new(&service.data, "ports");
        let stored: BTreeMap<IpAddr, Access> = file.load();
        let addresses = stored.into_iter().map(|(ip, access)| (ip, Address { access, ..Address::default() })).collect();
        let mut ports =
            Self { service, holdings, file, is_saved: true, addresses, reported: Arc::default(), helper: None };
        ports.refresh();
        ports.report();
        ports
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        loop {
            self.refresh();
            self.report();
            self.test_due().await;
            self.report();
            self.service.troubles.set(UNTESTED, describe_untested(&self.addresses));
            self.is_saved = self.is_saved || self.file.save(&self.reported, &self.service.troubles);
            if self.addresses.is_empty() && self.service.config.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Follows the configuration, the tenures, the checks and the operator.
    fn refresh(&mut self) {
        let config = self.service.config.borrow_and_update().clone();
        let is_retried = self.holdings.take_ports_retry();
        let checks = locked(&self.service.checks).states();
        self.addresses.retain(|ip, _| config.ports.contains_key(ip));
        for (ip, ports) in &config.ports {
            let address = self.addresses.entry(*ip).or_default();
            let held_since = self.holdings.since(*ip);
            if address.ports != *ports || address.held_since != held_since {
                address.ports.clone_from(ports);
                address.held_since = held_since;
                address.access.blocked.take_if(|port| !ports.contains(port));
                address.restart_test();
            }
            // A check that has noticed the stopped service also notices its return.
            let mut named = config.core.spec.vips.get(ip).into_iter().flat_map(|vip| &vip.checks);
            let is_explained =
                address.has_closed && held_since.is_none() && named.any(|name| checks.get(name) == Some(&false));
            if (is_retried || is_explained) && address.access.blocked.take().is_some() {
                address.restart_test();
            }
        }
    }

    async fn test_due(&mut self) {
        let begun = Instant::now();
        let mut due = self.take_due(begun);
        if due.is_empty() {
            return;
        }
        let Ok(snapshot) = self.service.snapshot().await else { return };
        due.retain(|ip| should_answer(&snapshot.member, *ip));
        let endpoints: Vec<SocketAddr> = due.iter().flat_map(|ip| self.addresses[ip].endpoints(*ip)).collect();
        let mut peers = present_peers(&snapshot.member);
        let is_alone = peers.is_empty();
        if let Some(helper) = self.helper.filter(|helper| peers.contains(helper)) {
            peers = vec![helper];
        }
        let connections = self.ask(peers, endpoints).await;

        // An address that has left meanwhile may have answered from its next owner.
        for (ip, address) in self.addresses.iter_mut().filter(|(ip, _)| due.contains(ip)) {
            if address.held_since == self.holdings.since(*ip) {
                // Failures do not add up while the agent restarts the service.
                if snapshot.member.report().gives_way(*ip) {
                    address.failures = 0;
                }
                address.count(*ip, &connections, begun);
                address.access.is_tested |= is_alone;
            }
        }
    }

    /// Returns the addresses that have waited longest, as many as one query can name.
    fn take_due(&mut self, now: Instant) -> BTreeSet<IpAddr> {
        let held = self.addresses.iter_mut().filter(|(_, address)| address.held_since.is_some());
        let mut waiting: Vec<_> = held.filter(|(_, address)| address.due_at <= Some(now)).collect();
        waiting.sort_by_key(|(_, address)| address.due_at);
        let mut due = BTreeSet::new();
        let mut endpoints = 0;
        for (ip, address) in waiting {
            endpoints += address.ports.len();
            if endpoints > MAX_ENDPOINTS {
                break;
            }
            address.due_at = Some(now + RETRY_INTERVAL);
            due.insert(*ip);
        }
        due
    }

    /// Returns the best result for each endpoint.
    async fn ask(&mut self, peers: Vec<MemberId>, endpoints: Vec<SocketAddr>) -> Connections {
        let mut best = Connections::new();
        if endpoints.is_empty() {
            return best;
        }
        let mut queries = JoinSet::new();
        for peer in peers {
            let service = self.service.clone();
            let query = StatusQuery::Connect(endpoints.clone());
            queries.spawn(async move { (peer, service.query::<Connections>(peer, &query).await.unwrap_or_default()) });
        }
        self.helper = None;
        while let Some(Ok((peer, connections))) = queries.join_next().await {
            if endpoints.iter().all(|endpoint| connections.get(endpoint) == Some(&Connection::Accepted)) {
                self.helper = Some(peer);
                return connections;
            }
            for (endpoint, connection) in connections {
                let known = best.entry(endpoint).or_insert(connection);
                *known = connection.max(*known);
            }
        }
        best
    }

    fn report(&mut self) {
        let current = self.addresses.iter().map(|(ip, address)| (ip, &address.access));
        if current.clone().eq(self.reported.iter()) {
            return;
        }
        self.reported = Arc::new(current.map(|(ip, access)| (*ip, access.clone())).collect());
        self.is_saved = false;
        self.service.troubles.set(BLOCKED, describe_blocked(&self.reported));
        self.service.inbox.event(Event::Access(self.reported.clone()));
    }
}

impl Address {
    fn endpoints(&self, ip: IpAddr) -> impl Iterator<Item = SocketAddr> {
        self.ports.iter().map(move |port| SocketAddr::new(ip, *port))
    }

    fn restart_test(&mut self) {
        self.access.is_tested = false;
        self.due_at = None;
        self.failures = 0;
        self.misses = 0;
    }

    /// Counts one test by its worst port.
    fn count(&mut self, ip: IpAddr, connections: &Connections, begun: Instant) {
        let results = self.endpoints(ip).map(|endpoint| (connections.get(&endpoint).copied(), endpoint.port()));
        match results.min() {
            Some((Some(Connection::Accepted), _)) => {
                self.restart_test();
                self.access = Access { reached: self.ports.clone(), blocked: None, is_tested: true };
                self.due_at = Some(begun + INTERVAL);
            }
            Some((Some(_), port)) => {
                self.misses = 0;
                self.failures = self.failures.saturating_add(1);
                if self.failures == FALL {
                    let was_closed = self.has_closed && self.access.blocked == Some(port);
                    self.has_closed = self.access.reached.remove(&port) || was_closed;
                    self.access.blocked = Some(port);
                    self.access.is_tested = true;
                }
            }
            _ => {
                self.misses = self.misses.saturating_add(1);
                self.access.is_tested |= self.misses >= FALL;
            }
        }
    }
}

/// Whether this member knows no reason why a connection would fail.
fn should_answer(member: &Member, address: IpAddr) -> bool {
    let report = member.report();
    let awaits_hooks = report.hooks.required.get(&address).is_some_and(|hooks| hooks.stage != HookStage::Ready);
    let awaits_check =
        member.table().spec.vips.get(&address).is_none_or(|vip| report.is_unproven(&vip.checks, address));
    let is_cut_off = report.impaired.get(&address).is_some_and(|why| *why != Impairment::Returned);
    // A hook `before_release` may close the ports of an address that is leaving.
    let is_staying = member.holds(address) && member.table().owner(address) == Some(member.id());
    is_staying && !awaits_hooks && !awaits_check && !is_cut_off
}

fn describe_blocked(all: &BTreeMap<IpAddr, Access>) -> Option<String> {
    let mut by_port: BTreeMap<u16, Vec<IpAddr>> = BTreeMap::new();
    for (address, access) in all {
        if let Some(port) = access.blocked {
            by_port.entry(port).or_default().push(*address);
        }
    }
    let parts: Vec<String> =
        by_port.iter().map(|(port, addresses)| format!("port {port} of {}", list(addresses))).collect();
    (!parts.is_empty()).then(|| format!("no other member got through to this node at {}", parts.join(", and at ")))
}

fn describe_untested(all: &BTreeMap<IpAddr, Address>) -> Option<String> {
    let untested: Vec<IpAddr> = all.iter().filter(|(_, address)| address.misses >= FALL).map(|(ip, _)| *ip).collect();
    (!untested.is_empty()).then(|| format!("no other member can test the ports of {}", list(&untested)))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    /// An address that was reached in an earlier tenure, after `FALL` tests with these results.
    fn tested(connections: &Connections) -> Address {
        let access = Access { reached: [80].into(), ..Access::default() };
        let mut address = Address { ports: [80].into(), access, ..Address::default() };
        for _ in 0..FALL {
            address.count(IP, connections, Instant::now());
        }
        address
    }

    #[test]
    fn port_reached_in_earlier_tenure_has_closed() {
        let address = tested(&Connections::from([(SocketAddr::new(IP, 80), Connection::Unanswered)]));
        assert_eq!(address.access.blocked, Some(80));
        assert!(address.has_closed);
        assert_eq!(describe_untested(&BTreeMap::from([(IP, address)])), None);
    }

    #[test]
    fn ports_that_no_member_tries_are_reported() {
        let warning = describe_untested(&BTreeMap::from([(IP, tested(&Connections::new()))]));
        assert_eq!(warning.as_deref(), Some("no other member can test the ports of 192.0.2.1"));
    }
}
