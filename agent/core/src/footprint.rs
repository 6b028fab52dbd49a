//! What the agent has done to the machine beside its files, and may have to undo. The driver keeps it in `managed.json`.
//!
//! Without it, the services are installed as if for the first time. Unknown fields are ignored.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::reload::UnitReload;
use serde::{Deserialize, Serialize};

use crate::claims::former::FormerClaims;
use crate::claims::{Claim, Claims, Departure, Release, release};
use crate::migration::MigrationRecord;
use crate::services::is_same_unit;
use crate::{Heads, MachinePath, Service, Services};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Footprint {
    /// The accepted revisions were accepted with their `services.toml`.
    pub(crate) is_active: bool,
    /// The revisions that the servers have cleared last.
    pub(crate) cleared: Heads,
    /// The servers judge all later commits with this node's services.
    pub(crate) is_final: bool,
    /// The revisions that stand in for a lost record, as long as a service has not loaded these or later ones.
    #[serde(skip_serializing_if = "Heads::is_empty")]
    pub(crate) guessed: Heads,
    /// The services of `agent.toml`.
    local: BTreeSet<String>,
    /// The last update that has begun withdraws these services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) withdrawn: Vec<String>,
    /// Those of them that it retires.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) retired: Vec<String>,
    /// A released agent has begun it, and it withdraws any service that leaves.
    pub(crate) withdraws: bool,
    pub(crate) has_sent_facts: bool,
    pub(crate) claims: Claims,
    #[serde(flatten)]
    former: FormerClaims,
    /// The daemons that were enabled once.
    pub(crate) daemons: BTreeSet<String>,
    /// Why the node last had to own no virtual address.
    #[serde(rename = "hold")]
    pub(crate) unready: Unready,
    /// The services whose first installation was accepted, and not taken back since. Also those that were only forgotten.
    pub(crate) settled: BTreeSet<String>,
    /// An installation of packages that has begun.
    pub(crate) installation: Option<Installation>,
    /// By package: the units that its installation has enabled. They start with a service that names the package.
    pub(crate) brought: BTreeMap<String, BTreeSet<String>>,
    /// The services whose units may still run a former version of their packages.
    pub(crate) upgraded: BTreeSet<String>,
    /// The packages that the last installation has left unfinished.
    pub(crate) broken: BTreeSet<String>,
    /// The units of forgotten services that had files with secrets.
    pub(crate) abandoned: BTreeMap<String, Vec<String>>,
    /// The retired services of which the agent knew no unit to stop.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unstopped: BTreeSet<String>,
    /// The units that ran before a first installation which was taken back, for as long as they have failed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) given_back: BTreeSet<String>,
    /// The services whose last update was a revert, or has begun while their programs refused a file or gave no answer.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) excused: BTreeSet<String>,
    /// The paths of `creates` whose commands have begun and not succeeded, each with its service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unfinished: BTreeMap<MachinePath, String>,
    /// By service, oldest first.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) migrations: BTreeMap<String, Vec<MigrationRecord>>,
}

/// The machine before an installation of packages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    pub service: String,
    /// The units that a boot starts.
    pub enabled: BTreeSet<String>,
    /// By package.
    pub versions: BTreeMap<String, String>,
    #[serde(default)]
    pub boot_id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unready {
    #[default]
    New,
    /// The machine before it had these services.
    Replaced(Vec<String>),
    /// A revert has stopped this service.
    Withdrawn(String),
}

impl Footprint {
    /// Follows the decoding. Takes over the records of an agent up to 0.6.0, if that has written the file last.
    pub fn convert(&mut self) {
        if let Some(claims) = self.former.convert() {
            self.claims = claims;
        }
    }

    /// Notes the services of the machine that this one replaces, if there was one.
    pub fn note_predecessor(&mut self, services: Vec<String>) {
        self.unready = if services.is_empty() { Unready::New } else { Unready::Replaced(services) };
    }

    /// Lets what unfinished set-up commands have left count as their result, for one service or for all. Returns the paths.
    pub fn accept_unfinished(&mut self, service: Option<&str>) -> Vec<MachinePath> {
        let mut accepted = Vec::new();
        for (path, owner) in std::mem::take(&mut self.unfinished) {
            if service.is_none_or(|service| service == owner) {
                accepted.push(path);
            } else {
                self.unfinished.insert(path, owner);
            }
        }
        accepted
    }

    /// Prepares for another subcluster, if `rename` finds revisions of a former one. The new one has neither judged its
    /// commits with this node's services, nor has it the node's facts.
    pub fn follow_move(&mut self, rename: impl Fn(&mut Heads) -> bool) {
        rename(&mut self.guessed);
        if rename(&mut self.cleared) {
            self.is_final = false;
            self.has_sent_facts = false;
        }
    }

    /// No commit was judged for a service while the machine was not managed, or had its own of that name.
    pub(crate) fn configure(&mut self, is_managed: bool, local: BTreeSet<String>) {
        if !is_managed || !self.local.is_subset(&local) {
            self.cleared.clear();
            self.is_final = false;
        }
        self.is_active &= is_managed;
        self.local = if is_managed { local } else { BTreeSet::new() };
    }

    /// The services have accepted these revisions in an update.
    pub(crate) fn accept(&mut self, revisions: &Heads) {
        self.is_active |= !revisions.is_empty() && self.cleared == *revisions;
    }

    /// Whether the services have accepted some revisions, and these need no further clearance.
    pub(crate) fn may_have_accepted(&self, revisions: &Heads) -> bool {
        self.is_active && (self.is_final || self.cleared == *revisions)
    }

    /// Whether the commands of `services.toml` at these revisions may run.
    pub(crate) fn is_cleared(&self, revisions: &Heads) -> bool {
        self.is_active || self.cleared == *revisions
    }

    /// Whether a service has left the plan, and stays on the machine as it is.
    pub(crate) fn is_kept(&self, service: &str, plan: &Services) -> bool {
        let is_in_plan = plan.get(service).is_some_and(|service| service.is_managed() && !service.is_idle);
        !is_in_plan && self.settled.contains(service)
    }

    /// Says why a plan lacks something of a service, after the list that has led to that plan.
    pub(crate) fn departure(&self, service: &str, plan: &Services) -> Departure {
        if self.is_kept(service, plan) {
            Departure::ServiceDropped
        } else if plan.runs(service) {
            Departure::KeyDropped
        } else if self.retired.iter().any(|one| one == service) {
            Departure::Retired
        } else if self.withdrawn.iter().any(|one| one == service) {
            Departure::Reverted
        } else {
            Departure::Failed
        }
    }

    /// Whether a thing that a plan lacks has to return to what it was.
    pub(crate) fn must_restore(&self, claim: &Claim, plan: &Services) -> bool {
        release(claim, self.departure(&claim.service, plan)) == Release::Restore
    }

    /// Returns the units of a service, and those that the packages which it names have brought.
    pub(crate) fn units_of(&self, service: &Service) -> Vec<String> {
        let mut units = service.units.clone();
        for unit in service.package_names().filter_map(|package| self.brought.get(package)).flatten() {
            if !units.iter().any(|known| is_same_unit(known, unit)) {
                units.push(unit.clone());
            }
        }
        units
    }

    /// Returns the units of a service, and those that it only reloads. A user's units are left out.
    pub(crate) fn known_units(&self, service: &Service) -> BTreeSet<String> {
        let mut units = BTreeSet::from_iter(self.units_of(service));
        if !service.unit_reload.as_ref().is_some_and(UnitReload::is_for_user) {
            units.extend(service.reloaded_units.iter().cloned());
        }
        units
    }

    /// Returns the running services that have a unit. An entry of `agent.toml` has those that it reloads.
    pub(crate) fn users_of(&self, unit: &str, plan: &Services) -> Vec<String> {
        let mut users = Vec::new();
        for service in plan.running() {
            let units = if service.is_managed() { self.units_of(service) } else { service.reloaded_units.clone() };
            if units.iter().any(|own| is_same_unit(own, unit)) {
                users.push(service.name.clone());
            }
        }
        users
    }

    pub(crate) fn needs_unit(&self, unit: &str, plan: &Services) -> bool {
        !self.users_of(unit, plan).is_empty()
    }
}
