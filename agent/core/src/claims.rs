//! What the agent has taken of the machine, beside installed files, and the one rule for giving it back.
//!
//! Invariant: a thing is claimed before the agent changes it, and the agent undoes nothing that it has not claimed.
//!
//! Non-goals: how a thing is restored. The step that has taken it knows that.

pub(crate) mod former;

use serde::{Deserialize, Serialize};

use crate::work::units::UnitState;
use crate::{MachinePath, Permissions};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) service: String,
    pub(crate) thing: Thing,
    pub(crate) before: Before,
    /// The agent has done its part for a unit or a directory. From then on, its state is the operator's.
    pub(crate) is_settled: bool,
    /// Recorded for a removed package by the list that has taken it out of `removes`.
    pub(crate) departure: Option<Departure>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Thing {
    /// A unit of the service, from its first installation on.
    Unit(String),
    /// A unit of the machine that the service `replaces`.
    DisplacedUnit(String),
    /// A package that has left for a conflict.
    ReplacedPackage(String),
    /// A package that has come instead.
    ReplacingPackage(String),
    /// A package that was installed, although `removes` names it.
    RemovedPackage(String),
    UnitOfRemoved {
        package: String,
        unit: String,
    },
    /// A file of `sources`, with the digest of what the agent has written.
    Source {
        path: MachinePath,
        sha256: String,
    },
    /// The service's file in `/etc/tmpfiles.d`.
    Tmpfiles,
    Membership {
        user: String,
        group: String,
    },
    /// A directory of the machine, with the declared owner and mode.
    Directory {
        path: MachinePath,
        owner: Option<String>,
        mode: Option<u32>,
    },
}

/// What a thing was before the agent took it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Before {
    Absent,
    Installed,
    /// The machine's file is among the saved ones, if it had one.
    Saved,
    Unit {
        was_running: bool,
        was_enabled: bool,
    },
    Directory(Permissions),
}

/// Why the plan no longer has a thing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Departure {
    /// The update that has brought it was not accepted.
    Failed,
    /// A revert or a return has taken that update back.
    Reverted,
    /// A commit has removed its service, with `on_removal = "retire"`.
    Retired,
    /// A commit has changed the service's declaration.
    KeyDropped,
    /// A commit has removed its service, which stays on the machine.
    ServiceDropped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// The thing returns to what it was before.
    Restore,
    /// The thing and its claim stay, for a service that may be declared again.
    Keep,
    /// The thing stays, and is the machine's from now on.
    Forget,
}

/// Decides what becomes of a thing that the plan no longer has.
pub(crate) fn release(claim: &Claim, departure: Departure) -> Release {
    use Departure::{Failed, KeyDropped, Retired, Reverted, ServiceDropped};
    match (&claim.thing, departure) {
        (_, Failed | Reverted) => Release::Restore,
        // The service's data may need that protection.
        (Thing::Directory { .. }, Retired | KeyDropped | ServiceDropped) => Release::Forget,
        (_, Retired) => Release::Restore,
        // The unit may serve on without the agent.
        (Thing::Unit(_), KeyDropped | ServiceDropped) => Release::Forget,
        // An operator who deletes an old entry of `removes` does not want the package again.
        (Thing::RemovedPackage(_) | Thing::UnitOfRemoved { .. }, KeyDropped | ServiceDropped) => Release::Forget,
        (_, KeyDropped) => Release::Restore,
        (_, ServiceDropped) => Release::Keep,
    }
}

impl From<&UnitState> for Before {
    fn from(unit: &UnitState) -> Self {
        Self::Unit { was_running: unit.is_running, was_enabled: unit.is_enabled }
    }
}

impl Claim {
    pub(crate) fn new(service: &str, thing: Thing, before: Before) -> Self {
        Self { service: service.to_owned(), thing, before, is_settled: false, departure: None }
    }

    /// Returns the name of its unit or package, or its path.
    pub(crate) fn name(&self) -> &str {
        match &self.thing {
            Thing::Unit(unit) | Thing::DisplacedUnit(unit) | Thing::UnitOfRemoved { unit, .. } => unit,
            Thing::ReplacedPackage(name) | Thing::ReplacingPackage(name) | Thing::RemovedPackage(name) => name,
            Thing::Source { path, .. } | Thing::Directory { path, .. } => path,
            Thing::Membership { user, .. } => user,
            Thing::Tmpfiles => &self.service,
        }
    }

    pub(crate) fn was_running(&self) -> bool {
        matches!(self.before, Before::Unit { was_running: true, .. })
    }

    pub(crate) fn was_enabled(&self) -> bool {
        matches!(self.before, Before::Unit { was_enabled: true, .. })
    }

    /// Returns what its recorded departure means.
    pub(crate) fn fate(&self) -> Option<Release> {
        self.departure.map(|departure| release(self, departure))
    }

    fn is_same(&self, other: &Self) -> bool {
        self.thing == other.thing && self.service == other.service
    }
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Claim> {
        self.0.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut Claim> {
        self.0.iter_mut()
    }

    pub(crate) fn get(&self, thing: &Thing) -> Option<&Claim> {
        self.iter().find(|claim| claim.thing == *thing)
    }

    pub(crate) fn get_mut(&mut self, thing: &Thing) -> Option<&mut Claim> {
        self.iter_mut().find(|claim| claim.thing == *thing)
    }

    pub(crate) fn has(&self, thing: &Thing) -> bool {
        self.get(thing).is_some()
    }

    /// Returns copies, in the order of their things, so that a step can change the claims while it goes through them.
    pub(crate) fn select(&self, selects: impl Fn(&Claim) -> bool) -> Vec<Claim> {
        let mut selected: Vec<Claim> = self.iter().filter(|claim| selects(claim)).cloned().collect();
        selected.sort_by(|one, other| (&one.thing, &one.service).cmp(&(&other.thing, &other.service)));
        selected
    }

    pub(crate) fn units(&self) -> Vec<Claim> {
        self.select(|claim| matches!(claim.thing, Thing::Unit(_)))
    }

    /// Adds a claim, unless its service has that thing already. Only the first claim knows what was before.
    pub(crate) fn add(&mut self, claim: Claim) {
        if !self.iter().any(|known| known.is_same(&claim)) {
            self.0.push(claim);
        }
    }

    /// Returns the claim of a thing that only one service can have, and adds this one if there is none.
    pub(crate) fn get_or_add(&mut self, claim: Claim) -> &mut Claim {
        match self.0.iter().position(|known| known.thing == claim.thing) {
            Some(at) => &mut self.0[at],
            None => self.0.push_mut(claim),
        }
    }

    pub(crate) fn remove(&mut self, claim: &Claim) {
        self.remove_if(|known| known.is_same(claim));
    }

    pub(crate) fn remove_if(&mut self, selects: impl Fn(&Claim) -> bool) {
        self.0.retain(|claim| !selects(claim));
    }
}
