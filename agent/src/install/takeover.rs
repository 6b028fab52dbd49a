//! What the takeover of a service or a container would disturb, beside the machine's own files that it replaces.
//!
//! Invariant: nothing counts unless the service has a file of the machine. One that is as its package has left it is
//! taken over without a question.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::work::files::{Clash, Takeover};
use agent_core::{MachinePath, Service};
use agent_recipes::Recipe;

use super::change::is_within;
use super::origins::{Collisions, Digest};
use super::own::{Survey, as_collisions};
use super::wanted::Selected;
use super::{Installer, Request, access, adopt};

/// Where packages and generators have their units. dpkg knows a file by only one of the first two names.
const SYSTEM_UNITS: [&str; 3] = ["/lib", "/usr/lib", "/run"];

impl Installer {
    pub(super) fn disturbed_by(&self, takeover: &Takeover, service: &Service, survey: &Survey) -> Collisions {
        let configuration = configuration(takeover, service, survey);
        let mut found = as_collisions(Clash::Unloaded, self.own_among(&unloaded(service, survey, &configuration)));
        if !takeover.is_unasked && !takeover.starts_disabled_unit {
            return found;
        }
        let own = self.own_among(&configuration);
        if takeover.is_unasked && !own.is_empty() {
            found.extend(reconfigured(survey));
        }
        if takeover.starts_disabled_unit {
            found.extend(as_collisions(Clash::Started, own));
        }
        found
    }

    /// Whether an installed file is still the machine's own, which was adopted into the node's layer.
    pub(super) fn is_adopted(&self, path: &str, node: &str) -> bool {
        let Some((installed, former)) = self.inventory.files.get(path).zip(self.inventory.former.get(path)) else {
            return false;
        };
        is_within(&installed.layer, node) && Digest::of(&installed.state) == Digest::of(&former.state)
    }

    /// Returns the files of a service whose adoption the update reverts. They are the machine's own again.
    pub(super) fn unadopted(
        &self,
        service: &Service,
        request: &Request<'_>,
        selected: &Selected<'_>,
    ) -> BTreeSet<MachinePath> {
        let node = &request.spec.name;
        let mut paths = request.layers.undone.paths.clone();
        paths.retain(|path| service.install.iter().any(|entry| entry.install.covers(path)));
        paths.retain(|path| self.is_adopted(path, node));
        paths.retain(|path| selected.files.get(path).is_none_or(|(_, file)| !is_within(&file.source.path, node)));
        paths
    }

    pub(super) fn has_own(&self, paths: &BTreeSet<MachinePath>) -> bool {
        let files = paths.iter().filter_map(|path| Some((path.clone(), Digest::at(path)?)));
        !self.only_own(files.collect()).is_empty()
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

/// Whether a service of containers gets a further file, which may define a container of the machine. It can take those
/// over one by one, long after its first installation.
pub(super) fn may_gain_container(service: &Service, survey: &Survey) -> bool {
    service.runs_containers() && survey.planned.iter().any(|path| agent_recipes::may_take_over_container(path))
}

/// Returns all files that a plan adds, changes or removes.
pub(super) fn reconfigured(survey: &Survey) -> Collisions {
    let missing = survey.planned.iter().filter(|path| matches!(access::state(path), Ok(None)));
    let mut changed = survey.differing.clone();
    changed.extend(missing.map(|path| (path.clone(), Digest::unknown())));
    as_collisions(Clash::Reconfigured, changed)
}

/// Returns the paths at which a service may read its settings.
fn configuration(takeover: &Takeover, service: &Service, survey: &Survey) -> BTreeSet<String> {
    let planned = survey.planned.iter().chain(survey.differing.keys()).map(ToString::to_string);
    let units = takeover.unit_files.iter().filter(|file| !SYSTEM_UNITS.iter().any(|system| is_within(file, system)));
    planned.chain(units.cloned()).chain(service.directories().iter().flat_map(adopt::settings_of)).collect()
}

/// Returns the files that come into effect only by a restart, if the service's `reload` makes one.
fn unloaded(service: &Service, survey: &Survey, configuration: &BTreeSet<String>) -> BTreeSet<String> {
    let planned: Vec<String> = survey.planned.iter().map(ToString::to_string).collect();
    if let Some(found) = reloading_recipe(service).and_then(|recipe| recipe.unloaded(&planned, configuration)) {
        found
    } else if service.only_restarts() {
        agent_recipes::changed_since_start(&service.reloaded_units, &Vec::from_iter(configuration.clone()))
    } else {
        BTreeSet::new()
    }
}

pub(super) fn reloading_recipe(service: &Service) -> Option<&'static dyn Recipe> {
    agent_recipes::find(&service.reloading_recipe.as_ref()?.name)
}
