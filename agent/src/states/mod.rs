//! How the services are doing: written by their probes and by updates, read by reports and the control socket.
//!
//! Invariants: a restart of the agent makes no service look better, because what is wrong is kept in `health.json` in
//! the data directory. No report is healthy while a service has failed its rollback and has not passed `verify` since.

pub(crate) mod probation;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use agent_core::{AgentReport, Probations, Unverified};
use ec_daemon::os::files::FileError;
use ec_wire::error::Chain;
use ec_wire::report::{HeldService, Partial, SKIPPED_HEALTH};
use ec_wire::{FailureCause, NodeFailure, ReportState, ServiceHealth, ServiceState};
use serde::{Deserialize, Serialize};

use self::probation::{Probation, Verdict};
use crate::with_spare;

const FILE: &str = "health.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct States {
    pub(crate) services: BTreeMap<String, ServiceState>,
    /// A copy of what the ledger has, which is stored here.
    pub(crate) unverified: BTreeMap<String, Unverified>,
    pub(crate) probations: BTreeMap<String, Probation>,
    /// The services that failed their probes just before an update in rings, and have not recovered since.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) failed_before: BTreeSet<String>,
}

fn describe(service: &str, unverified: &Unverified) -> String {
    format!("{service} has not recovered since its rollback: {}", unverified.why)
}

fn failed_rollback(service: &str) -> NodeFailure {
    NodeFailure { service: Some(service.to_owned()), ..FailureCause::RollbackFailed.into() }
}

impl States {
    /// Adds to the report of an update what has held before it, and still does.
    pub(crate) fn amend(&self, report: &mut AgentReport) {
        // The failure of one service must not be blamed on another that has been dead for long.
        let found = match report.failed_service() {
            Some(name) if self.services.contains_key(&name) => self.unverified.get_key_value(&name),
            _ => self.unverified.first_key_value(),
        };
        let Some((service, first)) = found else { return };
        if report.state == ReportState::Healthy {
            let is_due = self.unverified.values().any(|service| service.tried_at != Some(report.serial));
            report.state = if is_due { ReportState::Applied } else { ReportState::Failed };
            report.detail = describe(service, first);
            report.runs = report.repos.clone();
        }
        report.failure = Some(failed_rollback(service));
    }

    /// Lists the services whose rollback has failed among those that have failed, so that others do not count as such.
    pub(crate) fn add_unverified(&self, partial: &mut Partial) {
        for (name, unverified) in &self.unverified {
            let runs = partial.due(name).clone();
            let held = partial.held.entry(name.clone()).or_insert(HeldService { runs, ..HeldService::default() });
            held.behind = None;
            held.failure = Some(failed_rollback(name));
            if held.reason.is_empty() {
                held.reason = describe(name, unverified);
            }
        }
    }

    /// Returns the states as the servers get them.
    pub(crate) fn reported(&self) -> BTreeMap<String, ServiceState> {
        let mut services = self.services.clone();
        for name in &self.failed_before {
            // An agent that has just started does not list all services yet.
            services.entry(name.clone()).or_default().skipped.push(SKIPPED_HEALTH.to_owned());
        }
        services
    }

    /// Replaces what was known about the `probed` services, whose regular probes may not have noticed a recovery yet.
    pub(crate) fn note_probes_before_update(&mut self, probed: &BTreeSet<String>, failing: &BTreeSet<String>) {
        for service in probed {
            if failing.contains(service) {
                self.failed_before.insert(service.clone());
            } else if self.is_cleared_by_probe(service) {
                self.failed_before.remove(service);
            }
        }
    }

    /// Whether a passed probe removes a service from `failed_before`. After a failed rollback the node goes on reporting that
    /// failure, which must not count against the update then.
    pub(crate) fn is_cleared_by_probe(&self, service: &str) -> bool {
        self.failed_before.contains(service) && !self.unverified.contains_key(service)
    }

    /// Returns the names of the services whose probes fail.
    pub(crate) fn failing(&self) -> Vec<String> {
        let failing = self.services.iter().filter(|(_, service)| service.state == ServiceHealth::Failing);
        failing.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the services on probation, each with the reason if it has failed that.
    pub(crate) fn probation_failures(&self) -> Probations {
        self.probations.iter().map(|(name, probation)| (name.clone(), probation.reported.failure.clone())).collect()
    }

    /// Records the result of probes.
    pub(crate) fn set(&mut self, service: &str, found: ServiceState) {
        let Some(known) = self.services.get_mut(service) else { return };
        // A unit that was started has read its files.
        let skipped =
            if found.state == ServiceHealth::Healthy { Vec::new() } else { std::mem::take(&mut known.skipped) };
        *known = ServiceState { skipped, ..found };
    }

    /// Applies the result of a probe that began at `begun` to the probation of its service.
    pub(crate) fn review_probation(&mut self, service: &str, found: &ServiceState, begun: Instant) {
        let Some(known) = self.services.get_mut(service) else { return };
        let Some(probation) = self.probations.get_mut(service) else { return };
        match probation.verdict(known.state, found, begun) {
            Verdict::Over => {
                self.probations.remove(service);
                // A service that failed before the update may now fail for another reason.
                known.reason.clone_from(&found.reason);
            }
            // The output of a failing command may differ each time.
            Verdict::Broken(why) if probation.is_undecided() => {
                probation.reported.failure = Some(why);
                known.reason.clone_from(&found.reason);
            }
            Verdict::Broken(_) | Verdict::Undecided => {}
        }
    }

    /// The part that outlasts the agent.
    fn durable(mut self) -> States {
        self.services.retain(|_, service| service.needs_attention());
        for probation in self.probations.values_mut() {
            probation.since = None;
        }
        self
    }
}

/// The file, and what it has.
#[derive(Debug)]
pub(crate) struct StatesFile {
    path: PathBuf,
    pub(crate) stored: States,
    /// Why the last write has failed. The log says so.
    pub(crate) write_error: Option<FailedWrite>,
}

#[derive(Clone, Debug)]
pub(crate) struct FailedWrite {
    pub(crate) path: PathBuf,
    pub(crate) cause: Arc<FileError>,
}

impl StatesFile {
    pub(crate) fn open(data: &Path) -> StatesFile {
        let path = data.join(FILE);
        let stored = with_spare::load(&path);
        StatesFile { path, stored, write_error: None }
    }

    /// Writes what is wrong, if that has changed. Blocks.
    pub(crate) fn store(&mut self, states: States) {
        let states = states.durable();
        let was_behind = self.write_error.take().is_some();
        if states == self.stored {
            return;
        }
        match with_spare::store(&self.path, &states) {
            Ok(()) => self.stored = states,
            Err(error) => {
                if !was_behind {
                    tracing::warn!(error = %Chain(&error), "the failures of services are not recorded yet");
                }
                self.write_error = Some(FailedWrite { path: self.path.clone(), cause: Arc::new(error) });
            }
        }
    }
}
