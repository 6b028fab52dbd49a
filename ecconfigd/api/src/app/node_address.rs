//! Which address a node gets in `cluster.toml`, and whether it still has it.
//!
//! Invariant: the source of a connection counts only if nothing suggests a load balancer in between.

use std::net::IpAddr;

use ec_daemon::own_address::{self, X_NODE_ADDRESSES};
use ec_wire::symptoms::Symptom;
use ec_wire::sync::blocking;
use ecconfigd_replica::entry::NodeName;
use ecconfigd_replica::node_entries::reachable;
use http::{HeaderMap, Uri, header};

use super::App;
use super::client_names::host;

/// What a request says about the address of its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// The connection comes from there.
    Seen(IpAddr),
    /// Only the sender says so.
    Claimed(IpAddr),
}

impl App {
    /// The address of a machine that enrols, if it has one at which others may reach it.
    pub(crate) async fn enrolling_address(
        &self,
        node: &str,
        from: IpAddr,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Option<IpAddr> {
        match evidence(from, &claimed_addresses(headers), self.is_sent_to_shared_name(uri, headers))? {
            Evidence::Seen(address) => Some(address),
            // It gets into the certificate, so the rules for the names that a node gives hold.
            Evidence::Claimed(address) => {
                let node: NodeName = node.parse().ok()?;
                self.check_given_names(&node, &[address.to_string()]).await.ok().map(|_| address)
            }
        }
    }

    /// Whether a request was sent to one of the `certificate_names`, as are those that pass a load balancer.
    pub(crate) fn is_sent_to_shared_name(&self, uri: &Uri, headers: &HeaderMap) -> bool {
        let in_header = headers.get(header::HOST).and_then(|value| value.to_str().ok());
        let Some(authority) = uri.authority().map(|authority| authority.as_str()).or(in_header) else { return false };
        self.shared_names.iter().any(|name| host(name) == host(authority))
    }

    /// Drops a node's doubt about its address if it is known to be reached there, as behind NAT. `seen` is where its
    /// request has come from, unless that may be a load balancer.
    pub(crate) fn drop_confirmed_address(&self, node: &NodeName, seen: Option<IpAddr>, symptoms: &mut Vec<Symptom>) {
        let advertised = self.core.nodes().get(node).ok().and_then(|record| record.address.as_deref().map(host));
        let confirmed = [seen.map(|seen| seen.to_canonical().to_string()), advertised];
        let is_confirmed = |address: &str| confirmed.iter().flatten().any(|confirmed| confirmed == address);
        symptoms.retain(|symptom| symptom.code != own_address::OUTDATED || !is_confirmed(&symptom.subject));
    }

    /// A symptom if this machine does not have its address.
    pub(crate) async fn check_own_address(&self) -> Option<Symptom> {
        let named = self.named_addresses().await.ok()?.remove(self.node_name())??;
        let address: IpAddr = host(&named).parse().ok()?;
        blocking(move || own_address::check(address)).await.ok()?
    }
}

/// The addresses that a machine says it has when it enrols.
pub(crate) fn claimed_addresses(headers: &HeaderMap) -> Vec<IpAddr> {
    let claimed = headers.get(X_NODE_ADDRESSES).and_then(|value| value.to_str().ok()).unwrap_or_default();
    claimed.split(',').filter_map(|address| address.parse().ok()).collect()
}

/// `claimed` is empty for a script.
fn evidence(from: IpAddr, claimed: &[IpAddr], may_be_balancer: bool) -> Option<Evidence> {
    let is_direct = claimed.contains(&from.to_canonical()) || (claimed.is_empty() && !may_be_balancer);
    if is_direct {
        return reachable(from).map(Evidence::Seen);
    }
    let is_unicast = |address: &IpAddr| !address.is_unspecified() && !address.is_multicast();
    claimed.iter().copied().filter_map(reachable).find(is_unicast).map(Evidence::Claimed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_never_that_of_a_balancer() {
        let node = IpAddr::from([10, 0, 0, 4]);
        let balancer = IpAddr::from([10, 0, 0, 100]);
        let loopback = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(evidence(node, &[loopback, node], true), Some(Evidence::Seen(node)));
        assert_eq!(evidence(node, &[], false), Some(Evidence::Seen(node)));
        assert_eq!(evidence(balancer, &[loopback, node], false), Some(Evidence::Claimed(node)));
        assert_eq!(evidence(balancer, &[loopback], false), None);
        assert_eq!(evidence(balancer, &[], true), None);
    }
}
