//! The agent's metrics: computed for each scrape from what the control socket answers, so that the two cannot differ.

use std::sync::{Arc, Mutex};

use ec_daemon::telemetry;
use ec_wire::ReportState;
use ec_wire::sync::locked;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::follow::Outage;
use ec_client::local_agent::AgentStatus;

#[derive(Clone)]
pub(crate) struct Metrics {
    registry: telemetry::Metrics,
    status: Arc<Mutex<AgentStatus>>,
    outage: Outage,
    connected: Gauge,
    healthy: Gauge,
    target: Family<Repo, Gauge>,
    reported: Family<Repo, Gauge>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Repo {
    repo: String,
}

impl Metrics {
    pub(crate) fn new(node: &str, status: Arc<Mutex<AgentStatus>>, outage: Outage) -> Self {
        let (connected, healthy) = (Gauge::default(), Gauge::default());
        let (target, reported) = (Family::<Repo, Gauge>::default(), Family::<Repo, Gauge>::default());
        let registry = telemetry::Metrics::new("agent", node);
        registry.register(|registry| {
            registry.register("eccfg_agent_connected", "1 while a server answers", connected.clone());
            registry.register(
                "eccfg_agent_healthy",
                "1 while the newest target is in use and verified",
                healthy.clone(),
            );
            registry.register("eccfg_agent_target_revision", "The revision that the node should run", target.clone());
            registry.register(
                "eccfg_agent_reported_revision",
                "The revision that the agent last applied, or failed to",
                reported.clone(),
            );
        });
        Self { registry, status, outage, connected, healthy, target, reported }
    }

    pub(crate) fn render(&self) -> String {
        let status = locked(&self.status).clone();
        self.connected.set(self.outage.borrow().is_none().into());
        let is_healthy = match (&status.target, &status.report) {
            (Some(target), Some(report)) => report.serial == target.serial && report.state == ReportState::Healthy,
            _ => false,
        };
        self.healthy.set(is_healthy.into());
        let targets = status.target.into_iter().flat_map(|target| target.unpinned().clone());
        let reports = status.report.into_iter().flat_map(|report| report.repos);
        for (family, heads) in [(&self.target, targets.collect::<Vec<_>>()), (&self.reported, reports.collect())] {
            // A repository may have been replaced by another one.
            family.clear();
            for (repo, head) in heads {
                family.get_or_create(&Repo { repo }).set(head.revision.try_into().unwrap_or(i64::MAX));
            }
        }
        self.registry.render()
    }
}
