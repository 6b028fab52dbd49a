//! Writes the [orders](Order) that keep virtual addresses away from this node. DuraVIP follows them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use agent_core::Service;
use agent_core::work::node::NodeWork;
use agent_machine::sockets::ports_of_units;
use config_documents::NodeConf;
use config_documents::schema::duravip::{Check, Duravip, Probe};
use ec_daemon::client::{ApiClient, escape};
use ec_daemon::control;
use ec_daemon::os::node_orders::Order;
use ec_wire::ClientError;
use ec_wire::daemons::duravip::{Ownership, Vip};
use ec_wire::error::Chain;
use ec_wire::sync::blocking;

use super::Effects;
use super::stored::LedgerFiles;

/// The way back must end even if no leader takes the addresses. Without a leader their lease ends anyway.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Has to succeed before a machine gets its first tree, from which DuraVIP would take addresses, and before its first
/// report, which replaces that of the machine before it. An error is a temporary one.
pub(crate) async fn begin_unready(
    client: &ApiClient,
    node: &str,
    is_managed: bool,
    config: &Path,
    files: &mut LedgerFiles,
) -> Result<(), ClientError> {
    let former: Vec<String> = match client.get_json(&format!("/api/v1/nodes/{}/services", escape(node))).await {
        Err(error) if error.is_temporary() => return Err(error),
        // A refusal does not end by itself, and must not keep the node from its first tree.
        answer => answer.unwrap_or_default(),
    };
    if is_managed || !former.is_empty() {
        let mut ledger = files.ledger();
        ledger.footprint.note_predecessor(former);
        // The log has the error.
        let _ = files.store(&ledger);
        write(&Order::hold(config, node), Some(NodeWork::NOT_READY));
    }
    Ok(())
}

impl Effects {
    /// An operator's `undrain` ends that, too.
    pub(super) fn is_unready(&self) -> bool {
        self.order(Order::hold).is_some_and(|order| order.get().is_some())
    }

    pub(super) fn set_unready(&self, why: Option<&str>) {
        self.order(Order::hold).inspect(|order| write(order, why));
    }

    /// Returns when the addresses have moved, as far as they can.
    pub(super) async fn give_way(&self, service: &str) {
        if !self.hand_over(&format!("the agent stops {service}")).await {
            tracing::warn!(service, "it is stopped although this node still has virtual addresses");
        }
    }

    pub(super) async fn give_way_for_restart(&mut self, service: &Service) {
        let name = &service.name;
        if self.checks_of(service).await.is_empty() {
            return;
        }
        if self.handed_over.is_none() {
            self.handed_over = Some(self.servable_addresses().await);
        }
        if !self.hand_over(&format!("the agent restarts {name}")).await {
            tracing::warn!(service = name, "it is restarted although this node still has virtual addresses");
        }
    }

    pub(super) async fn take_back_after_restart(&mut self) {
        let Some(addresses) = self.handed_over.take() else { return };
        // The checks of these addresses may wait for a probe of the service.
        self.turn = None;
        if !self.take_back(&addresses).await {
            tracing::warn!("this node cannot serve all of its virtual addresses again yet");
        }
    }

    /// Gives way for this reason. Returns false if the addresses that can move have not moved in time.
    pub(super) async fn hand_over(&self, why: &str) -> bool {
        let Some(order) = self.order(Order::give_way) else { return true };
        write(&order, Some(why));
        wait_until(|ownership| is_handed_over(ownership, &self.tree.node)).await
    }

    /// Returns the addresses that this node can serve now.
    pub(super) async fn servable_addresses(&self) -> BTreeSet<String> {
        ownership().await.map(|ownership| servable(&ownership, &self.tree.node)).unwrap_or_default()
    }

    /// Returns the addresses that this node has now. `None` if DuraVIP does not run.
    pub(super) async fn own_addresses(&self) -> Option<Vec<String>> {
        Some(ownership().await?.vips.into_iter().filter(|vip| vip.here).map(|vip| vip.address).collect())
    }

    /// Stops giving way. Returns false unless the node can soon serve these addresses again.
    pub(super) async fn take_back(&mut self, addresses: &BTreeSet<String>) -> bool {
        self.end_giving_way();
        wait_until(|ownership| servable(ownership, &self.tree.node).is_superset(addresses)).await
    }

    /// Returns the checks of addresses that depend on a service: they name it, or connect to a port of its units.
    pub(super) async fn checks_of(&self, service: &Service) -> Vec<Check> {
        let Some(duravip) = self.duravip() else { return Vec::new() };
        let units = service.units.clone();
        let ports = blocking(move || ports_of_units(&units)).await.unwrap_or_default();
        let names: BTreeSet<&String> = duravip.vips.values().flat_map(|vip| &vip.checks).collect();
        let checks = names.into_iter().filter_map(|name| duravip.checks.get(name));
        let has_port = |check: &Check| port_of(&check.probe).is_some_and(|port| ports.contains(&port));
        checks.filter(|check| is_check_of(check, &service.name) || has_port(check)).cloned().collect()
    }

    pub(super) fn end_giving_way(&mut self) {
        self.handed_over = None;
        self.order(Order::give_way).inspect(|order| write(order, None));
    }

    /// Returns those of these services that a check of an address names.
    pub(super) fn checked_among(&self, services: Vec<String>) -> BTreeSet<String> {
        let Some(duravip) = self.duravip() else { return BTreeSet::new() };
        services.into_iter().filter(|service| is_checked(&duravip, service)).collect()
    }

    /// The gate has validated the documents of the working copy.
    fn duravip(&self) -> Option<Duravip> {
        let files = self.tree.files_at(&self.tree.base().ok()?).ok()?;
        NodeConf::read(&files, &self.tree.node, Some(self.tree.subcluster.as_str())).ok()?.load().ok()
    }

    fn order(&self, of: fn(&Path, &str) -> Order) -> Option<Order> {
        self.machine.as_ref().map(|machine| of(&machine.config, &self.tree.node))
    }
}

fn write(order: &Order, reason: Option<&str>) {
    if let Err(error) = order.set(reason) {
        tracing::warn!(error = %Chain(&error), "duravip does not know whether this node's services are ready");
    }
}

fn is_checked(duravip: &Duravip, service: &str) -> bool {
    let names = duravip.vips.values().flat_map(|vip| &vip.checks);
    let mut checks = names.filter_map(|name| duravip.checks.get(name));
    checks.any(|check| is_check_of(check, service))
}

fn is_check_of(check: &Check, service: &str) -> bool {
    matches!(&check.probe, Probe::Service(checked) if checked == service)
}

fn port_of(probe: &Probe) -> Option<u16> {
    match probe {
        Probe::Tcp(endpoint) => Some(endpoint.port),
        Probe::Http(url, _) => reqwest::Url::parse(url).ok()?.port_or_known_default(),
        Probe::Exec(_) | Probe::Service(_) => None,
    }
}

/// Waits until these checks have run often enough to follow what their service is now.
pub(super) async fn await_checks(checks: &[Check]) {
    let time_of = |check: &Check| check.interval.get().saturating_mul(check.rise.max(check.fall).saturating_add(1));
    let longest = checks.iter().map(time_of).max().unwrap_or_default();
    tokio::time::sleep(longest.min(TIMEOUT)).await;
}

/// Returns false after [`TIMEOUT`]. Without DuraVIP there is nothing to wait for.
async fn wait_until(is_reached: impl Fn(&Ownership) -> bool) -> bool {
    let reached = async {
        while ownership().await.is_some_and(|ownership| !is_reached(&ownership)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reached).await.is_ok()
}

fn servable(ownership: &Ownership, node: &str) -> BTreeSet<String> {
    let vips = ownership.vips.iter().filter(|vip| vip.candidates.iter().any(|candidate| candidate == node));
    vips.map(|vip| vip.address.clone()).collect()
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
    use config_documents::MemoryFiles;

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
