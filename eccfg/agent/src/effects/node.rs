//! Probes, findings, and the way to the servers.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_api::sync::locked;
use eccfg_agent_core::work::node::{self, Expected, NodeWork};
use eccfg_agent_core::{Event, Plan};

use super::Effects;
use crate::drift::Watched;
use crate::states::probation::Probation;

impl Effects {
    pub(super) async fn change_node(&mut self, work: NodeWork) -> Event {
        match work {
            NodeWork::Watch(plan) => self.watch(&plan),
            NodeWork::Probations(probations) => self.put_on_probation(probations),
            NodeWork::Expect(expected) => self.expect(expected),
            NodeWork::StartDaemons(started) => return Event::Names(self.start_daemons(&started).await),
            NodeWork::ServeMetrics(metrics) => self.order_metrics(metrics),
            NodeWork::NoteReach { serial, patience } => {
                self.reached = Some(self.uplink.before(serial, patience, &self.stop).await);
            }
            NodeWork::ForgetReach => self.uplink.forget(),
            NodeWork::IsUnready => return Event::Answer(self.is_unready()),
            NodeWork::SetUnready(why) => self.set_unready(why.as_deref()),
            NodeWork::CheckedByAddresses(services) => return Event::Names(self.checked_among(services)),
            NodeWork::GiveWay(service) => self.give_way(&service).await,
            NodeWork::EndGivingWay => self.end_giving_way(),
        }
        Event::Done
    }

    fn watch(&mut self, plan: &Plan) {
        self.reporter.declare(&self.plans.declaring(plan.services()));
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

    fn expect(&self, expected: Expected) {
        let Some(machine) = &self.machine else { return };
        let sysctl_files = locked(&self.installer)
            .files_below("/etc/sysctl.d")
            .iter()
            .map(|path| PathBuf::from(path.as_str()))
            .collect();
        let watched = Watched { expected, sysctl_files };
        machine.watched.send_if_modified(|known| known.replace(watched.clone()) != Some(watched));
    }
}
