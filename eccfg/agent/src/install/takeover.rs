//! What the first installation of a service would disturb, beside the machine's own files that it replaces.
//!
//! Invariant: nothing counts unless the service has a file of the machine. One that is as its package has left it is
//! taken over without a question.

use std::collections::{BTreeMap, BTreeSet};

use eccfg_agent_core::work::files::{Clash, Takeover};
use eccfg_agent_core::{MachinePath, Service};

use super::origins::{Collisions, Digest};
use super::own::{Survey, as_collisions};
use super::{Installer, access, adopt};
use crate::recipe_steps;

impl Installer {
    pub(super) fn disturbed_by(&self, takeover: Takeover, service: &Service, survey: &Survey) -> Collisions {
        let mut found = as_collisions(Clash::Unloaded, self.own_among(&unloaded(service, survey)));
        if !takeover.is_unasked && !takeover.starts_disabled_unit {
            return found;
        }
        let own = self.own_among(&configuration(service, survey));
        if takeover.is_unasked && !own.is_empty() {
            let missing = survey.planned.iter().filter(|path| matches!(access::state(path), Ok(None)));
            let mut changed = survey.differing.clone();
            changed.extend(missing.map(|path| (path.clone(), Digest::unknown())));
            found.extend(as_collisions(Clash::Reconfigured, changed));
        }
        if takeover.starts_disabled_unit {
            found.extend(as_collisions(Clash::Started, own));
        }
        found
    }

    /// A link counts as the file that it leads to: packages make links without recording them.
    fn own_among(&self, paths: &BTreeSet<String>) -> BTreeMap<MachinePath, Digest> {
        let mut files = BTreeMap::new();
        for path in paths {
            let Some(real) = std::fs::canonicalize(path).ok().and_then(|real| real.to_str().map(MachinePath::new))
            else {
                continue;
            };
            if !self.inventory.files.contains_key(&real) {
                files.extend(Digest::at(&real).map(|digest| (real, digest)));
            }
        }
        self.only_own(files)
    }
}

/// Returns the paths at which a service may read its settings.
fn configuration(service: &Service, survey: &Survey) -> BTreeSet<String> {
    let planned = survey.planned.iter().chain(survey.differing.keys()).map(ToString::to_string);
    planned.chain(service.install.iter().flat_map(adopt::settings_of)).collect()
}

/// Returns the files that come into force only by a restart, if the service's `reload` makes one.
fn unloaded(service: &Service, survey: &Survey) -> BTreeSet<String> {
    if service.reloading_recipe.as_deref() == Some("postgresql") {
        recipe_steps::files_awaiting_restart(&configuration(service, survey))
    } else if service.only_restarts() {
        recipe_steps::changed_since_start(&service.reloaded_units, &Vec::from_iter(configuration(service, survey)))
    } else {
        BTreeSet::new()
    }
}
