//! How far an update is whose services can fail one by one. The driver keeps it in `update.json`.
//!
//! The servers are asked for the ties before any file changes, because the failure may be that the node is cut off. The
//! answer is stored, so that a crash makes no service go back that is not tied to the failed one.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::StepReport;
use ec_wire::report::HeldService;
use serde::{Deserialize, Serialize};

use crate::ties::{Split, Survey, Ties};
use crate::{Failure, NodeRevisions, PendingUpdate, Refusal};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub(crate) serial: u64,
    /// What the services ran before the update.
    pub(crate) from: NodeRevisions,
    /// Where it led when it began.
    pub(crate) to: NodeRevisions,
    pub(crate) survey: Survey,
    /// The services whose plans it changes.
    pub(crate) affected: BTreeSet<String>,
    /// Those of them that have loaded their files and passed, with the reports of their commands.
    pub(crate) passed: BTreeMap<String, Vec<StepReport>>,
    /// The boot in which they have passed.
    pub(crate) boot_id: String,
}

impl Progress {
    pub fn belongs_to(&self, pending: &PendingUpdate) -> bool {
        self.serial == pending.serial && self.to.revisions == pending.to && self.to.pins == pending.revisions().pins
    }

    /// A reboot ends the units that are not enabled yet, and loses files that are not synced. So all services load again.
    pub(crate) fn note_boot(&mut self, boot_id: &str) {
        if self.boot_id != boot_id {
            self.passed.clear();
            boot_id.clone_into(&mut self.boot_id);
        }
    }

    /// Returns what is left of the update without a failed service and its ties. `present` is where the update leads
    /// now. `None` if all of it has to be rolled back.
    pub(crate) fn without(&self, failure: &Failure, present: &NodeRevisions) -> Option<Split> {
        let failed = failure.cause().service.filter(|name| self.affected.contains(name))?;
        let mut refusals = BTreeMap::new();
        // The ties of those that were held from the start are decided already.
        for (name, held) in present.held.iter().filter(|(name, _)| !self.to.held.contains_key(*name)) {
            if let Some(cause) = &held.failure {
                refusals.insert(name.clone(), Refusal::new(held.reason.clone(), cause.clone()));
            }
        }
        refusals.insert(failed, Refusal { behind: self.behind(failure, present), ..failure.clone().into() });

        let refusals = &refusals.iter().map(|(name, refusal)| (name.clone(), refusal)).collect();
        let mut split = self.ties().split(refusals, &self.affected)?;
        let rest = &mut split.revisions;
        rest.held.extend(present.held.clone());
        let moving = self.affected.iter().find(|name| !rest.held.contains_key(*name))?;
        // The rest of an interim is an interim too: the services that wait for it have not had their try.
        let waits_for_interim =
            |held: &HeldService| held.behind.as_ref().is_some_and(|cause| !present.held.contains_key(cause));
        for (name, _) in present.held.iter().filter(|(_, held)| waits_for_interim(held)) {
            rest.held.entry(name.clone()).and_modify(|held| held.behind = Some(moving.clone()));
        }
        Some(split)
    }

    /// All checks have passed before the update began. So one that fails later needs a service that was rolled back.
    /// Returns that service.
    pub(crate) fn behind(&self, failure: &Failure, present: &NodeRevisions) -> Option<String> {
        failure.failed_check()?;
        let has_failed_since =
            |name: &&String| present.held[*name].failure.is_some() && !self.to.held.contains_key(*name);
        present.held.keys().find(has_failed_since).cloned()
    }

    pub(crate) fn ties(&self) -> Ties<'_> {
        Ties { running: &self.from, target: &self.to, survey: &self.survey, is_tree_ahead: false }
    }
}
