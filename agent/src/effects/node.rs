//! Probes, findings, and the way to the servers.

use std::collections::BTreeMap;

use agent_core::work::node::{self, Expected, NodeWork};
use agent_core::{Service, Services};
use ec_daemon::os::files::write_atomic;
use ec_wire::sync::locked;

use super::Effects;
use crate::drift::Watched;
use crate::services::health::installed_list;
use crate::states::probation::Probation;

impl Effects {
    pub(super) async fn change_node(&mut self, work: NodeWork) {
        match work {
            NodeWork::Watch(plan) => self.watch(&plan),
            NodeWork::Probations(probations) => self.put_on_probation(probations),
            NodeWork::Expect(expected) => self.expect(*expected),
            NodeWork::ServeMetrics(metrics) => self.order_metrics(metrics),
            NodeWork::NoteReach { serial, patience } => {
                self.reached = Some(self.uplink.before(serial, patience, &self.stop).await);
            }
            NodeWork::ForgetReach => self.uplink.forget(),
            NodeWork::SetUnready(why) => self.set_unready(why.as_deref()),
            NodeWork::GiveWay(service) => self.give_way(&service).await,
            NodeWork::GiveWayForRestart(service) => self.give_way_for_restart(&service).await,
            NodeWork::TakeAddressesBack => self.take_back_after_restart().await,
            NodeWork::EndGivingWay => self.end_giving_way(),
        }
    }

    fn watch(&mut self, plan: &Services) {
        self.reporter.declare(&self.plans.declaring(plan.services()));
        for service in plan.services() {
            self.list_installed(service);
        }
        if let Some(machine) = &mut self.machine {
            machine.watcher.watch(plan.services());
        }
    }

    fn put_on_probation(&self, probations: BTreeMap<String, Option<node::NewProbation>>) {
        self.reporter.change_states(|states| {
            for (name, probation) in probations {
                // A unit that an operator has stopped has not loaded the files.
                let has_loaded = states.services.get(&name).is_none_or(|state| state.skipped.is_empty());
                let Some(node::NewProbation { from, to, has_worked }) = probation.filter(|_| has_loaded) else {
                    states.probations.remove(&name);
                    continue;
                };
                states
                    .probations
                    .entry(name)
                    .or_insert_with(|| Probation::new(from.clone(), has_worked))
                    .extend(&from, to);
            }
        });
    }

    /// Suspends the proofs between updates, until the next [`NodeWork::Expect`].
    pub(super) fn suspend_proofs(&self) {
        let Some(machine) = &self.machine else { return };
        machine.watched.send_if_modified(|known| {
            known.as_mut().is_some_and(|watched| !std::mem::replace(&mut watched.is_updating, true))
        });
    }

    /// Writes the list that `EC_INSTALLED` names for `health`.
    fn list_installed(&self, service: &Service) {
        if !service.runs_containers() {
            return;
        }
        let files = locked(&self.installer).files_of(&service.install, None);
        let text: String = files.iter().flat_map(|path| [path.as_str(), "\n"]).collect();
        let path = installed_list(&self.data, &service.name);
        if std::fs::read_to_string(&path).ok().as_ref() != Some(&text)
            && let Err(error) = write_atomic(&path, text.as_bytes(), 0o600)
        {
            tracing::warn!(%error, "cannot list the installed files");
        }
    }

    fn expect(&self, expected: Expected) {
        let Some(machine) = &self.machine else { return };
        let watched = Watched { expected, is_updating: false };
        machine.watched.send_if_modified(|known| known.replace(watched.clone()) != Some(watched));
    }
}
