//! Probes the segment: whether another host uses an address that is installed for the first time, and, for
//! two members without a witness, whether this node still reaches a network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use duravip_core::{Event, NoQuorum};

use super::lease::Lease;
use super::watcher::mac_text;
use crate::daemon::inbox::Inbox;
use crate::daemon::node_config::NodeConfig;
use crate::daemon::status::history::History;
use crate::effects::address_manager::AddressManager;
use crate::effects::interfaces::{Interface, by_name};
use crate::effects::neighbours;
use crate::effects::probe::{any_host_answers, find_host, probe};

/// Number of hosts that are probed to find out whether the network is alive.
const MAX_HOSTS: usize = 8;

#[derive(Debug)]
enum Request {
    Config(Arc<NodeConfig>),
    Probe(Vec<IpAddr>),
}

/// A handle to the prober threads and their queues.
#[derive(Debug, Clone)]
pub struct Prober {
    // Unbounded: an address is queued at most once until its result is reported.
    sender: Sender<Request>,
    network: Sender<Arc<NodeConfig>>,
}

impl Prober {
    /// Starts the threads. There are two, because a duplicate address probe takes longer than the lease of a
    /// lone survivor may wait for the network check.
    pub fn start(lease: Lease, inbox: Inbox, history: History) -> io::Result<Self> {
        let (sender, receiver) = channel();
        let (network, configs) = channel();
        let worker = Worker {
            address_manager: AddressManager::open()?,
            lease,
            inbox: inbox.clone(),
            history,
            config: None,
            conflicts: BTreeMap::new(),
        };
        std::thread::Builder::new().name("vip-prober".into()).spawn(move || worker.run(&receiver))?;
        let monitor = NetworkMonitor { address_manager: AddressManager::open()?, inbox, config: None };
        std::thread::Builder::new().name("vip-network".into()).spawn(move || monitor.run(&configs))?;
        Ok(Self { sender, network })
    }

    pub fn configure(&self, config: Arc<NodeConfig>) {
        let _ = self.sender.send(Request::Config(config.clone()));
        let _ = self.network.send(config);
    }

    /// Queues a probe of these addresses; the results go to the event loop.
    pub fn probe(&self, addresses: Vec<IpAddr>) {
        let _ = self.sender.send(Request::Probe(addresses));
    }
}

struct Worker {
    address_manager: AddressManager,
    lease: Lease,
    inbox: Inbox,
    history: History,
    config: Option<Arc<NodeConfig>>,
    /// The conflicts that the history has. They are probed again and again.
    conflicts: BTreeMap<IpAddr, [u8; 6]>,
}

impl Worker {
    fn run(mut self, receiver: &Receiver<Request>) {
        while let Ok(request) = receiver.recv() {
            match request {
                Request::Config(config) => self.config = Some(config),
                Request::Probe(addresses) => self.probe(&addresses),
            }
        }
    }

    fn interface_of(&mut self, address: IpAddr) -> Option<Interface> {
        let name = &self.config.as_ref()?.attachments.get(&address)?.interface;
        by_name(self.address_manager.interfaces(), name).cloned()
    }

    fn probe(&mut self, addresses: &[IpAddr]) {
        if let Err(error) = self.address_manager.refresh_interfaces() {
            tracing::warn!(%error, "the interfaces cannot be listed");
        }
        // A closed fence would drop the replies, and silence would be taken for a free address.
        self.lease.wait_open(Duration::from_millis(50));
        let mut by_interface: BTreeMap<String, (Interface, BTreeSet<IpAddr>)> = BTreeMap::new();
        for address in addresses {
            match self.interface_of(*address) {
                Some(interface) => {
                    let entry = by_interface.entry(interface.name.clone());
                    entry.or_insert_with(|| (interface, BTreeSet::new())).1.insert(*address);
                }
                // There is no interface to probe on; the installer will report that.
                None => drop(self.inbox.event(Event::Probed(vec![(*address, false)]))),
            }
        }
        for (interface, probed) in by_interface.values() {
            let answers = probe(interface, probed).unwrap_or_else(|error| {
                tracing::warn!(%error, interface = interface.name, "the interface cannot be probed");
                BTreeMap::new()
            });
            self.conflicts.retain(|address, _| !probed.contains(address) || answers.contains_key(address));
            for (address, macs) in &answers {
                let mac = macs.first().copied().unwrap_or_default();
                if self.conflicts.insert(*address, mac) != Some(mac) {
                    self.history.record("conflict", format!("{address} is answered for by {}", mac_text(mac)));
                }
            }
            let probed = probed.iter().map(|address| (*address, answers.contains_key(address)));
            self.inbox.event(Event::Probed(probed.collect()));
        }
    }
}

/// Checks whether the network around this node is alive, if the configuration depends on it.
struct NetworkMonitor {
    address_manager: AddressManager,
    inbox: Inbox,
    config: Option<Arc<NodeConfig>>,
}

impl NetworkMonitor {
    fn run(mut self, configs: &Receiver<Arc<NodeConfig>>) {
        loop {
            match configs.recv_timeout(self.interval()) {
                Ok(config) => self.config = Some(config),
                Err(RecvTimeoutError::Timeout) => self.check(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn active_config(&self) -> Option<Arc<NodeConfig>> {
        self.config.clone().filter(|config| config.core.spec.no_quorum == NoQuorum::Probe)
    }

    fn interval(&self) -> Duration {
        self.active_config().map_or(Duration::from_secs(3600), |config| config.core.timing.lease() / 6)
    }

    fn check(&mut self) {
        let Some(config) = self.active_config() else { return };
        if let Err(error) = self.probe_network(&config) {
            tracing::debug!(%error, "the network cannot be probed");
        }
    }

    /// Reports the network as alive if a station that is not a member answers.
    fn probe_network(&mut self, config: &NodeConfig) -> io::Result<()> {
        let members: BTreeSet<String> = config.peers.values().map(|endpoint| endpoint.host.to_string()).collect();
        let known = neighbours::all(self.address_manager.socket())?;
        let of_members = known.iter().filter(|(_, host)| members.contains(&host.address.to_string()));
        let of_members: BTreeSet<[u8; 6]> = of_members.map(|(_, host)| host.mac).collect();
        // Members have further addresses, such as link-local ones.
        let others = known.into_iter().filter(|(_, host)| !of_members.contains(&host.mac));
        let others = others.map(|(index, host)| (index, host.address));
        let mut hosts: BTreeSet<(u32, IpAddr)> =
            neighbours::gateways(self.address_manager.socket())?.into_iter().collect();
        hosts.extend(others.take(64));
        hosts.retain(|(_, host)| {
            !members.contains(&host.to_string()) && !config.attachments.contains_key(host) && !host.is_multicast()
        });
        let interfaces: Vec<Interface> = self
            .address_manager
            .refresh_interfaces()?
            .values()
            .filter(|interface| interface.is_among(&config.interfaces) && interface.up)
            .cloned()
            .collect();
        for interface in interfaces {
            let probed: Vec<IpAddr> = hosts
                .iter()
                .filter(|(index, _)| *index == interface.index)
                .map(|(_, host)| *host)
                .take(MAX_HOSTS)
                .collect();
            let timeout = config.core.timing.lease() / 12;
            let host = match probed.is_empty() {
                true => find_host(&interface, timeout, |host| !of_members.contains(&host.mac))?,
                false => any_host_answers(&interface, &probed, timeout)?,
            };
            if host.is_some() {
                self.inbox.event(Event::NetworkAlive);
                return Ok(());
            }
        }
        Ok(())
    }
}
