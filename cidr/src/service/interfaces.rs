//! The addresses on the interfaces of all nodes, which are never blocked.
//!
//! Invariants:
//! * Another node protects only single addresses, and at most [`MAX_PER_NODE`] of them.
//! * The node that exempts many addresses for another one has a finding. The other node cannot suppress it.
//! * A node's last answer holds while the node is in `cluster.toml`, also if it is unreachable or this daemon restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cidr_engine::{Address, Block};
use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::locked;

use super::Service;
use super::findings::{ADDRESSES_EXEMPTED, ADDRESSES_UNPROTECTED};
use crate::alarms::NodeAddresses;
use crate::block_set::BlockSet;
use crate::settings::{self, Settings};

/// Enough for a mail server with many source addresses. A node with more reports a finding.
const MAX_PER_NODE: usize = 1_024;
/// So many addresses of one node are a finding, unless the configuration protects them. It does not matter whether they
/// are adjacent, or gaps would hide a network. Docker's default pools give a host about half as many.
const MANY: usize = 64;
/// In the data directory: the addresses of the other nodes as JSON, by node.
const FILE: &str = "interfaces.json";
const MAX_FILE_BYTES: u64 = 256 << 20;

#[derive(Default)]
pub struct Interfaces {
    own: BTreeSet<IpAddr>,
    others: BTreeMap<String, Vec<IpAddr>>,
    /// The other nodes of `cluster.toml`. An answer may arrive after its node was removed.
    nodes: BTreeSet<String>,
    /// What the configuration protects anyway.
    configured: BlockSet,
}

/// Returns the addresses of this machine, without loopback and link-local ones.
pub fn own_addresses() -> nix::Result<BTreeSet<IpAddr>> {
    let mut found = BTreeSet::new();
    for address in nix::ifaddrs::getifaddrs()?.filter_map(|interface| interface.address) {
        found.extend(address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip())));
        found.extend(address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())));
    }
    let local = BlockSet::from_iter(settings::local());
    found.retain(|address| !local.covers(&block_of(address)));
    Ok(found)
}

pub fn block_of(address: &IpAddr) -> Block {
    Address::from(*address).into()
}

/// All methods block.
impl Service {
    /// Follows the addresses of this machine. After an error, the former ones stay protected.
    pub fn scan_interfaces(&self) {
        let Ok(own) = own_addresses() else { return };
        let mut interfaces = locked(&self.interfaces);
        if interfaces.own != own {
            interfaces.own = own;
            self.share_own(&interfaces);
            self.protect(&interfaces);
        }
    }

    /// Replaces the addresses of another node.
    pub fn set_interfaces_of(&self, node: &str, mut addresses: Vec<IpAddr>) {
        addresses.truncate(MAX_PER_NODE);
        let mut interfaces = locked(&self.interfaces);
        if !interfaces.nodes.contains(node) || interfaces.others.get(node) == Some(&addresses) {
            return;
        }
        interfaces.others.insert(node.to_owned(), addresses);
        self.protect(&interfaces);
        let bytes = serde_json::to_vec(&interfaces.others).expect("the keys are strings");
        if let Err(error) = files::write_atomic(&self.data.join(FILE), &bytes, 0o644) {
            tracing::warn!(error = %Chain(&error), "the addresses of the nodes could not be saved for the next start");
        }
    }

    /// Returns the nodes that have never reported their addresses, in ascending order.
    pub fn unprotected_nodes(&self, settings: &Settings) -> Vec<String> {
        let interfaces = locked(&self.interfaces);
        let mut nodes = settings.without_address.clone();
        nodes.extend(settings.others.keys().filter(|node| !interfaces.others.contains_key(*node)).cloned());
        nodes.sort_unstable();
        nodes
    }

    /// Returns how many addresses of this machine the other nodes do not get, including virtual ones.
    pub fn unshared_addresses(&self) -> usize {
        locked(&self.interfaces).own.len().saturating_sub(MAX_PER_NODE)
    }

    /// Returns a symptom for each node that exempts [`MANY`] addresses here.
    pub(super) fn large_exemptions(&self) -> Vec<Symptom> {
        let interfaces = locked(&self.interfaces);
        let mut found = Vec::new();
        for (node, addresses) in &interfaces.others {
            let exempted: BTreeSet<&IpAddr> =
                addresses.iter().filter(|address| !interfaces.configured.covers(&block_of(address))).collect();
            let Some((first, last)) = exempted.first().zip(exempted.last()) else { continue };
            let count = exempted.len();
            if count >= MANY {
                let message =
                    format!("{count} addresses from {first} to {last} cannot be blocked, because {node} reports them");
                found.push(Symptom::new(ADDRESSES_EXEMPTED, node, message));
            }
        }
        found
    }

    /// Forgets the nodes that have left. The first configuration also restores the saved addresses.
    pub(super) fn configure_interfaces(&self, settings: &Settings, configured: BlockSet) {
        let mut interfaces = locked(&self.interfaces);
        if self.settings().version.is_empty() {
            // The nodes replace a missing or damaged file with their next answers.
            let saved = files::read_limited(&self.data.join(FILE), MAX_FILE_BYTES).ok().flatten();
            interfaces.others = saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
            interfaces.own = own_addresses().unwrap_or_default();
        }
        interfaces.others.retain(|node, _| settings.others.contains_key(node));
        interfaces.nodes = settings.others.keys().cloned().collect();
        interfaces.configured = configured;
        self.share_own(&interfaces);
        self.protect(&interfaces);
    }

    /// Prepares the answer for other nodes. Addresses that the configuration protects come last: only other
    /// subclusters can need them.
    fn share_own(&self, interfaces: &Interfaces) {
        let (configured, mut shared): (Vec<IpAddr>, Vec<IpAddr>) =
            interfaces.own.iter().partition(|address| interfaces.configured.covers(&block_of(address)));
        let problem = shared.get(MAX_PER_NODE).map(|first| {
            format!(
                "other nodes protect only {MAX_PER_NODE} addresses of this node, and may block those from {first} on"
            )
        });
        self.problems.set(ADDRESSES_UNPROTECTED, "", problem);
        shared.extend(configured);
        shared.truncate(MAX_PER_NODE);
        self.shared_interfaces.store(Some(Arc::new(shared)));
    }

    fn protect(&self, interfaces: &Interfaces) {
        let all: BlockSet = interfaces.own.iter().chain(interfaces.others.values().flatten()).map(block_of).collect();
        let addresses = NodeAddresses { own: interfaces.own.iter().map(block_of).collect(), all: Arc::new(all) };
        for block in self.with_alarms(|alarms, now| alarms.set_interfaces(addresses, now)) {
            tracing::warn!(%block, "a block is out of force, because it has an address of a node");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn addresses_beyond_the_limit_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let service = Service::for_test(dir.path());
        locked(&service.interfaces).own = (0..1_030_u32).map(|number| IpAddr::from(number.to_be_bytes())).collect();
        assert_eq!(service.unshared_addresses(), 6);
    }

    #[test]
    fn late_answer_of_removed_node_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let service = Service::for_test(dir.path());
        service.set_interfaces_of("removed", vec![IpAddr::from([203, 0, 113, 1])]);
        assert!(locked(&service.interfaces).others.is_empty());
    }
}
