//! When a node must own no virtual address: while it is new and its services are not ready, while it lacks services of
//! the machine that it replaces, and once a revert has taken its last service.
//!
//! The agent only writes the [order](Order::hold). DuraVIP follows it, and removes it for `undrain`.

use std::path::Path;

use cluster_api::ClientError;
use cluster_api::error::Chain;
use cluster_daemon::client::{ApiClient, escape};
use cluster_daemon::os::node_orders::Order;

use super::Managed;
use super::state::{Hold, StateFile};

const NOT_READY: &str = "its services have not been installed and checked yet";

/// Has to succeed before a machine gets its first tree, from which DuraVIP would take addresses, and before its first
/// report, which replaces that of the machine before it. An error is a temporary one.
pub(crate) async fn hold_new_machine(
    client: &ApiClient,
    node: &str,
    is_managed: bool,
    config: &Path,
    data: &Path,
) -> Result<(), ClientError> {
    let former: Vec<String> = match client.get_json(&format!("/api/v1/nodes/{}/services", escape(node))).await {
        Err(error) if error.is_temporary() => return Err(error),
        // Below cluster version 3 the servers do not say.
        answer => answer.unwrap_or_default(),
    };
    if is_managed || !former.is_empty() {
        StateFile::open(data)
            .change(|state| state.hold = if former.is_empty() { Hold::New } else { Hold::Replaced(former) });
        write(&Order::hold(config, node), Some(NOT_READY));
    }
    Ok(())
}

impl Managed {
    /// Ends the hold once it has no reason. `is_complete`: all services have accepted their files.
    pub(super) fn review_hold(&self, is_complete: bool) {
        if let Some(order) = self.hold_order().filter(|order| order.get().is_some()) {
            write(&order, self.reason_to_hold(is_complete).as_deref());
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.hold_order().is_some_and(|order| order.get().is_some())
    }

    /// Begins the hold of a node that is about to lose its last service.
    pub(super) fn hold_emptied_node(&self, service: &str) {
        if let Some(order) = self.hold_order().filter(|order| order.get().is_none()) {
            self.state.change(|state| state.hold = Hold::Withdrawn(service.to_owned()));
            write(&order, Some(&format!("the agent stops {service}")));
        }
    }

    fn reason_to_hold(&self, is_complete: bool) -> Option<String> {
        let (state, services) = (self.state.get(), &self.services.0);
        let mut missing = match state.hold {
            // The revert of one further service must not drain a whole fleet for good.
            Hold::Withdrawn(name) => {
                let is_empty = services.iter().all(|service| service.is_idle);
                return is_empty.then(|| format!("the agent has stopped {name}, and the node has no other service"));
            }
            Hold::Replaced(former) => former,
            Hold::New => Vec::new(),
        };
        if !is_complete || (self.is_on() && !state.is_active) {
            return Some(NOT_READY.to_owned());
        }
        missing.retain(|name| services.iter().all(|service| service.name != *name));
        if !missing.is_empty() {
            return Some(format!("it lacks services that {} had before: {}", self.tree.node, missing.join(", ")));
        }
        let idle = services.iter().find(|service| service.is_idle)?;
        Some(format!("the layers have no file for its service {}", idle.name))
    }

    fn hold_order(&self) -> Option<Order> {
        self.machine.as_ref().map(|machine| Order::hold(&machine.config, &self.tree.node))
    }
}

pub(super) fn write(order: &Order, reason: Option<&str>) {
    if let Err(error) = order.set(reason) {
        tracing::warn!(error = %Chain(&error), "duravip does not know whether this node's services are ready");
    }
}
