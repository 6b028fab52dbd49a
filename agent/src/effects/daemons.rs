//! Our own daemons on a managed machine: their units, and the addresses of their metrics.

use std::collections::BTreeSet;

use agent_core::Heads;
use agent_machine::systemctl;
use agent_machine::systemd::states::show;
use config_documents::services::{FILE, Metrics};
use config_documents::{ConfError, DocumentKind, FilesError, NodeConf};
use config_plan::daemons::{DAEMONS, Tasks};
use ec_daemon::enroll::installed_units;
use ec_daemon::os::node_orders::Order;
use ec_wire::error::Chain;

use super::Effects;

impl Effects {
    /// Returns the daemons that it has enabled.
    pub(super) async fn start_daemons(&mut self, known: &BTreeSet<String>) -> BTreeSet<String> {
        let mut started = BTreeSet::new();
        let has_units = self.machine.as_ref().is_some_and(|machine| installed_units::are_installed(&machine.config));
        let Some(base) = self.tree.base().ok().filter(|base| has_units && *base != self.daemons_at) else {
            return started;
        };
        // The gate has validated the documents.
        let daemons = self.new_daemons(&base, known).unwrap_or_default();
        for (daemon, unit) in show(&daemons).await {
            // Without waiting: a unit may be ordered after the agent's own start.
            if unit.get("LoadState") == "masked" || systemctl::change(&["enable", "--now", "--no-block", &daemon]).await
            {
                started.insert(daemon);
            }
        }
        if started.len() == daemons.len() {
            self.daemons_at = base;
        }
        started
    }

    fn new_daemons(&self, heads: &Heads, started: &BTreeSet<String>) -> Result<Vec<String>, ConfError> {
        let files = self.tree.files_at(heads).map_err(|error| FilesError::new(FILE, error))?;
        let conf = NodeConf::read(&files, &self.tree.node, Some(self.tree.subcluster.as_str()))?;
        let is_member = conf.cluster().nodes.get(&self.tree.node).is_some_and(|node| node.duravip);
        let mut daemons = Vec::new();
        for kind in DAEMONS.into_iter().filter(|kind| is_member || *kind != DocumentKind::Duravip) {
            let daemon = kind.file_name().trim_end_matches(".toml");
            if !started.contains(daemon) && Tasks::of(kind, conf.document(kind)?.root()).concern(&self.tree.node) {
                daemons.push(daemon.to_owned());
            }
        }
        Ok(daemons)
    }

    pub(super) fn order_metrics(&self, metrics: Metrics) {
        let Some(machine) = &self.machine else { return };
        for (program, address) in [("agent", metrics.agent), ("duravip", metrics.duravip)] {
            let address = address.map(|address| address.to_string());
            if let Err(error) = Order::metrics(&machine.config, &self.tree.node, program).set(address.as_deref()) {
                tracing::warn!(program, error = %Chain(&error), "the address of its metrics stays as it was");
            }
        }
    }
}
