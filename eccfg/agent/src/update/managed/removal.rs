//! What becomes of the services that a target no longer declares.
//!
//! | the service leaves by | its units | its files |
//! |---|---|---|
//! | the revert of its first installation | as before it | as before it |
//! | a commit, with `on_removal = "retire"` | stopped and disabled | as before it |
//! | any other commit | stay | stay, except those with secrets |

use cluster_api::epoch;
use eccfg_agent_core::Transition;

use super::Managed;
use super::declared::Declared;
use crate::services::Service;

/// The services whose directories an update takes back.
#[derive(Default)]
pub(super) struct Removals {
    /// Those whose declarations are reverted, and the retired ones.
    pub(super) withdrawn: Vec<String>,
    pub(super) retired: Vec<String>,
}

impl Managed {
    /// `applied_serial` is that of the last target which the node has had whole.
    pub(super) fn removals(
        &self,
        transition: &Transition,
        applied_serial: u64,
        accepted: &Declared,
        desired: &Declared,
    ) -> Removals {
        let reverts = transition.reverted.services.iter().filter(|(_, revert)| revert.withdraws);
        let mut removals = Removals { withdrawn: reverts.map(|(name, _)| name.clone()).collect(), retired: Vec::new() };
        let is_restored = epoch::of_serial(transition.serial) != epoch::of_serial(applied_serial);
        let retiring = accepted.services.iter().filter(|old| old.retires && desired.get(&old.name).is_none());
        for name in retiring.map(|old| &old.name).filter(|name| !self.is_replaced(name)) {
            // A history that has lost the declaration has not removed it.
            if !self.tree.continues(transition.from.of(name), &transition.to.revisions) {
                removals.withdrawn.retain(|other| other != name || !is_restored);
            } else if !removals.withdrawn.contains(name) {
                removals.withdrawn.push(name.clone());
                removals.retired.push(name.clone());
            }
        }
        removals
    }

    /// Records the units of the services that the running update forgets, and that lose files with secrets.
    pub(in crate::update) fn note_abandoned(&self, has_secrets: impl Fn(&Service) -> bool) {
        for service in &self.forgotten {
            let units = has_secrets(service).then(|| self.units_of(service));
            self.state.change(|state| match units {
                Some(units) => drop(state.abandoned.insert(service.name.clone(), units)),
                None => drop(state.abandoned.remove(&service.name)),
            });
        }
    }
}
