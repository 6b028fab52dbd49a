//! Whether other members get through to the `ports` of the addresses that this node owns. The owner asks them to
//! [connect](super::connect), so it knows to which tenure a result belongs. The leader decides what follows.
//!
//! A round tests all [cohorts](cohort) that are due. It causes one report and one write, however many addresses it covers.
//!
//! ```text
//! ports: {"ADDRESS": address::Record, …} in JSON, replaced atomically
//! ```

mod address;
mod cohort;
mod listeners;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use duravip_core::{Event, HookStage, Impairment, Member, MemberId};
use ec_wire::sync::locked;
use tokio::task::{JoinSet, block_in_place};

use self::address::{Address, Addresses, Record};
use self::cohort::Cohort;
use self::listeners::Listeners;
use super::connect::{Connection, Connections, MAX_ENDPOINTS};
use super::owner_checks::Holdings;
use super::record_file::RecordFile;
use crate::daemon::addresses::watcher::list;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::control::ControlService;
use crate::daemon::status::symptoms::BLOCKED;
use crate::daemon::status::{StatusQuery, present_peers};

/// The pause between two rounds. It grows with the addresses, over which each round and each report passes.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_PER_ADDRESS: Duration = Duration::from_micros(100);
/// If the first member gets through within this time, no other one is asked.
const HEAD_START: Duration = Duration::from_millis(100);
/// The key of the warning that no member can try the ports.
const UNTESTED: &str = "ports-untested";

pub struct Ports {
    service: ControlService,
    holdings: Holdings,
    file: RecordFile,
    is_saved: bool,
    addresses: Addresses,
    reported: BTreeMap<IpAddr, Record>,
}

impl Ports {
    /// Has to be called before the event loop runs, so that the first report names the blocked ports.
    pub fn open(service: ControlService, holdings: Holdings) -> Self {
        let file = RecordFile::new(&service.data, "ports");
        let stored: BTreeMap<IpAddr, Record> = file.load();
        let addresses = stored.into_iter().map(|(ip, record)| (ip, Address::from(record))).collect();
        let config = service.config.borrow().clone();
        let mut ports = Self { service, holdings, file, is_saved: true, addresses, reported: BTreeMap::new() };
        ports.refresh(&config, &Listeners::default());
        ports.report();
        ports
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        loop {
            self.run_round().await;
            if self.addresses.is_empty() && self.service.config.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(PAUSE + PAUSE_PER_ADDRESS * self.addresses.len() as u32).await;
        }
    }

    async fn run_round(&mut self) {
        let config = self.service.config.borrow_and_update().clone();
        let now = Instant::now();
        let needs_listeners = self.addresses.values().any(|address| address.needs_listeners(now));
        let listeners = if needs_listeners { block_in_place(Listeners::read) } else { Listeners::default() };
        self.refresh(&config, &listeners);
        self.report();

        if self.addresses.values().any(|address| address.is_held() && address.is_due(now)) {
            self.test(&config, &listeners, now).await;
            self.report();
        }
        for address in self.addresses.values_mut() {
            address.postpone_if_due(now);
        }
        self.service.troubles.set(UNTESTED, describe_untested(&self.addresses));
        self.is_saved = self.is_saved || self.file.save(&self.reported, &self.service.troubles);
    }

    /// Follows the configuration, the tenures, the services and the operator.
    fn refresh(&mut self, config: &NodeConfig, listeners: &Listeners) {
        let is_retried = self.holdings.take_ports_retry();
        let checks = locked(&self.service.checks).states();
        self.addresses.retain(|ip, _| config.ports.contains_key(ip));
        for (ip, ports) in &config.ports {
            let address = self.addresses.entry(*ip).or_default();
            address.follow(ports, self.holdings.since(*ip));
            let Some(port) = address.record.access.blocked else { continue };
            let mut named = config.core.spec.vips.get(ip).into_iter().flat_map(|vip| &vip.checks);
            let fails_check = named.any(|name| checks.get(name) == Some(&false));
            if is_retried || address.is_excused(listeners.accept(*ip, port), fails_check) {
                address.unblock();
            }
        }
    }

    async fn test(&mut self, config: &NodeConfig, listeners: &Listeners, begun: Instant) {
        let Ok(snapshot) = self.service.snapshot().await else { return };
        let member = &snapshot.member;
        let ready = self.addresses.iter().filter(|(ip, address)| address.is_held() && should_answer(member, **ip));
        let mut alike = cohort::group(ready.map(|(ip, _)| *ip), config);
        alike.retain(|ips| ips.iter().any(|ip| self.addresses[ip].is_due(begun)));
        let cohorts: Vec<Cohort> = alike.into_iter().map(|ips| Cohort::draw(ips, &mut self.addresses, begun)).collect();

        // Each owner begins with the member after itself, which spreads the connections.
        let mut peers = present_peers(member);
        peers.sort_by_key(|peer| (*peer < member.id(), *peer));
        let endpoints: Vec<SocketAddr> = cohorts.iter().flat_map(|cohort| cohort.endpoints(&self.addresses)).collect();
        let mut connections = Connections::new();
        for some in endpoints.chunks(MAX_ENDPOINTS) {
            connections.extend(self.ask(&peers, some).await);
        }

        for mut cohort in cohorts {
            // An address that has left meanwhile may have answered from its next owner.
            cohort.retain(|ip| self.addresses[ip].held_since == self.holdings.since(*ip));
            for (ip, outcome) in cohort.outcomes(&connections, &mut self.addresses) {
                let address = self.addresses.entry(ip).or_default();
                // Failures do not add up while the agent restarts the service.
                if member.report().gives_way(ip) {
                    address.forget_failures();
                }
                address.count(outcome, listeners.accept(ip, outcome.port), begun);
                address.record.access.is_tested |= peers.is_empty();
            }
        }
    }

    /// Returns the best result for each endpoint.
    async fn ask(&self, peers: &[MemberId], endpoints: &[SocketAddr]) -> Connections {
        let mut queries = JoinSet::new();
        for (index, peer) in peers.iter().copied().enumerate() {
            let service = self.service.clone();
            let query = StatusQuery::Connect(endpoints.to_vec());
            queries.spawn(async move {
                if index > 0 {
                    tokio::time::sleep(HEAD_START).await;
                }
                service.query::<Connections>(peer, &query).await.unwrap_or_default()
            });
        }
        let mut best = Connections::new();
        while let Some(Ok(connections)) = queries.join_next().await {
            for (endpoint, connection) in connections {
                let known = best.entry(endpoint).or_insert(connection);
                *known = connection.max(*known);
            }
            if endpoints.iter().all(|endpoint| best.get(endpoint) == Some(&Connection::Accepted)) {
                break;
            }
        }
        best
    }

    fn report(&mut self) {
        let current = self.addresses.iter().map(|(ip, address)| (ip, &address.record));
        if current.clone().eq(self.reported.iter()) {
            return;
        }
        self.reported = current.map(|(ip, record)| (*ip, record.clone())).collect();
        self.is_saved = false;
        self.service.troubles.set(BLOCKED, describe_blocked(&self.reported));
        let access = self.reported.iter().map(|(ip, record)| (*ip, record.access.clone()));
        self.service.inbox.event(Event::Access(Arc::new(access.collect())));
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

fn describe_blocked(all: &BTreeMap<IpAddr, Record>) -> Option<String> {
    let mut by_port: BTreeMap<(u16, &str), Vec<IpAddr>> = BTreeMap::new();
    for (address, record) in all {
        if let Some(port) = record.access.blocked {
            let why = if record.is_stopped { " (no service accepts connections there)" } else { "" };
            by_port.entry((port, why)).or_default().push(*address);
        }
    }
    let parts: Vec<String> =
        by_port.iter().map(|((port, why), addresses)| format!("port {port} of {}{why}", list(addresses))).collect();
    (!parts.is_empty()).then(|| format!("no other member got through to this node at {}", parts.join(", and at ")))
}

fn describe_untested(all: &Addresses) -> Option<String> {
    let untested: Vec<IpAddr> = all.iter().filter(|(_, address)| address.is_untestable()).map(|(ip, _)| *ip).collect();
    (!untested.is_empty()).then(|| format!("no other member can test the ports of {}", list(&untested)))
}
