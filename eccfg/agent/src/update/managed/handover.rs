//! Moves virtual addresses to other nodes before an update stops a service.
//!
//! One commit may stop the service on all nodes at once. So the node does not drain itself. It
//! [gives way](Order::give_way), and keeps each address that no other node can serve better.

use std::time::Duration;

use cluster_api::daemons::duravip::{Ownership, Vip};
use cluster_daemon::control;
use cluster_daemon::os::node_orders::Order;
use cluster_documents::NodeConf;
use cluster_documents::schema::duravip::{Duravip, Probe};

use super::Managed;
use super::hold::write;

/// The way back must end even if no leader takes the addresses. Without a leader their lease ends anyway.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Managed {
    /// Returns when the addresses that may need these services have moved, as far as they can.
    pub(super) async fn hand_over_addresses(&self, stopping: &[&String]) {
        let Some(order) = self.give_way_order() else { return };
        let reverted = stopping.iter().copied().find(|service| !self.retired.contains(*service));
        let last = stopping.first().copied().filter(|_| self.has_no_service());
        let Some(service) = reverted.or(last).or_else(|| self.checked_among(stopping)) else { return };
        if reverted.is_some() && self.has_no_service() {
            self.hold_emptied_node(service);
        }
        write(&order, Some(&format!("the agent stops {service}")));
        let handed_over = async {
            while ownership().await.is_some_and(|ownership| !is_handed_over(&ownership, &self.tree.node)) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(TIMEOUT, handed_over).await.is_err() {
            tracing::warn!(service, "it is stopped although this node still has virtual addresses");
        }
    }

    /// A node whose last service is retired gives way until it gets another one. After a revert, its hold does that.
    pub(super) fn end_handover(&self) {
        let goes_on = self.has_no_service() && !self.is_held();
        if let Some(order) = self.give_way_order().filter(|_| !goes_on) {
            write(&order, None);
        }
    }

    fn has_no_service(&self) -> bool {
        self.services.0.iter().all(|service| service.is_idle)
    }

    /// Returns one of these services that a check of an address names.
    fn checked_among<'a>(&self, services: &[&'a String]) -> Option<&'a String> {
        if services.is_empty() {
            return None;
        }
        // The working copy has not moved yet. The gate has validated its documents.
        let files = self.files_at(&self.tree.base().ok()?).ok()?;
        let conf = NodeConf::read(&files, &self.tree.node, Some(self.tree.subcluster.as_str())).ok()?;
        let duravip: Duravip = conf.load().ok()?;
        services.iter().copied().find(|service| is_checked(&duravip, service))
    }

    fn give_way_order(&self) -> Option<Order> {
        self.machine.as_ref().map(|machine| Order::give_way(&machine.config, &self.tree.node))
    }
}

fn is_checked(duravip: &Duravip, service: &str) -> bool {
    let names = duravip.vips.values().flat_map(|vip| &vip.checks);
    let mut checks = names.filter_map(|name| duravip.checks.get(name));
    checks.any(|check| matches!(&check.probe, Probe::Service(checked) if checked == service))
}

/// `None` if DuraVIP does not run.
async fn ownership() -> Option<Ownership> {
    serde_json::from_value(control::call("duravip", "show", ()).await.ok()?).ok()
}

/// Whether the leader knows that the node gives way, and has moved every address that another node can take.
fn is_handed_over(ownership: &Ownership, node: &str) -> bool {
    let may_arrive = |vip: &Vip| vip.candidates.iter().any(|candidate| candidate == node);
    let may_leave = |vip: &Vip| vip.here && (!ownership.complete || !vip.candidates.is_empty());
    !ownership.vips.iter().any(|vip| may_arrive(vip) || may_leave(vip))
}

#[cfg(test)]
mod tests {
    use cluster_documents::MemoryFiles;

    use super::*;

    #[test]
    fn only_a_named_service_concerns_an_address() {
        let document = "[topology.'10.0.0.0/24']\ninterface = 'eth0'\n[vip.'10.0.0.9']\nchecks = ['front']\n\
                        [check.front]\nservice = 'haproxy'\n[check.unused]\nservice = 'sale'\n";
        let nodes = "[node.a]\naddress = '10.0.0.1'\n";
        let files = MemoryFiles::from_texts([("global/cluster.toml", nodes), ("default/duravip.toml", document)]);
        let duravip: Duravip = NodeConf::read(&files, "a", None).unwrap().load().unwrap();
        assert_eq!(["haproxy", "sale", "front"].map(|name| is_checked(&duravip, name)), [true, false, false]);
    }

    #[test]
    fn handover_ends_when_no_address_can_move() {
        // Whether the node `a` has the address, and the nodes that do not give way.
        for (here, candidates, is_done) in
            [(true, "a b", false), (true, "b", false), (false, "a b", false), (false, "b", true), (true, "", true)]
        {
            let candidates = candidates.split_whitespace().map(str::to_owned).collect();
            let vips = vec![Vip { here, candidates, ..Vip::default() }];
            let ownership = Ownership { complete: true, vips, ..Ownership::default() };
            assert_eq!(is_handed_over(&ownership, "a"), is_done, "{ownership:?}");
        }
    }
}
