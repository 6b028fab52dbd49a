//! How agents up to 0.6.0 have stored their claims: a collection for each kind, in `managed.json`.
//!
//! They stay in that file as they were, for the way back to such an agent. That agent drops all fields that it does not
//! know, so its records are then converted again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Before, Claim, Claims, Departure, Thing};
use crate::{MachinePath, Permissions};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FormerClaims {
    is_converted: bool,
    units: BTreeMap<String, ClaimedUnit>,
    sources: BTreeMap<MachinePath, Source>,
    tmpfiles: BTreeSet<String>,
    /// By service, like `memberships`.
    replacements: BTreeMap<String, Replacement>,
    removed: BTreeMap<String, RemovedPackage>,
    displaced: BTreeMap<String, Displaced>,
    memberships: BTreeMap<String, BTreeSet<Membership>>,
    /// Oldest first.
    directories: Vec<TakenDirectory>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClaimedUnit {
    service: String,
    was_running: bool,
    enables: bool,
    is_settled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Source {
    service: String,
    sha256: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Replacement {
    removed: BTreeSet<String>,
    added: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RemovedPackage {
    service: String,
    intent: Intent,
    units: BTreeMap<String, Displaced>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Intent {
    Remove,
    Restore,
    Forget,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Displaced {
    service: String,
    was_running: bool,
    was_enabled: bool,
    is_stopped: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Membership {
    user: String,
    group: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TakenDirectory {
    service: String,
    path: MachinePath,
    owner: Option<String>,
    mode: Option<u32>,
    former: Permissions,
    is_settled: bool,
}

impl FormerClaims {
    /// Returns them as claims, unless there are none or they were converted before.
    pub(crate) fn convert(&mut self) -> Option<Claims> {
        if self.is_converted || *self == Self::default() {
            return None;
        }
        self.is_converted = true;
        let mut claims = self.packages();
        for (name, unit) in &self.units {
            let before = Before::Unit { was_running: unit.was_running, was_enabled: !unit.enables };
            claims.push(Claim {
                is_settled: unit.is_settled,
                ..Claim::new(&unit.service, Thing::Unit(name.clone()), before)
            });
        }
        for (path, Source { service, sha256 }) in self.sources.clone() {
            claims.push(Claim::new(&service, Thing::Source { path, sha256 }, Before::Saved));
        }
        claims.extend(self.tmpfiles.iter().map(|service| Claim::new(service, Thing::Tmpfiles, Before::Absent)));
        for (service, given) in self.memberships.clone() {
            for Membership { user, group } in given {
                claims.push(Claim::new(&service, Thing::Membership { user, group }, Before::Absent));
            }
        }
        for TakenDirectory { service, path, owner, mode, former, is_settled } in self.directories.clone() {
            let thing = Thing::Directory { path, owner, mode };
            claims.push(Claim { is_settled, ..Claim::new(&service, thing, Before::Directory(former)) });
        }
        Some(Claims(claims))
    }

    /// Returns the claims of packages, and of the units that have given way with them.
    fn packages(&self) -> Vec<Claim> {
        let mut claims = Vec::new();
        for (service, Replacement { removed, added }) in self.replacements.clone() {
            claims.extend(
                removed.into_iter().map(|name| Claim::new(&service, Thing::ReplacedPackage(name), Before::Installed)),
            );
            claims.extend(
                added.into_iter().map(|name| Claim::new(&service, Thing::ReplacingPackage(name), Before::Absent)),
            );
        }
        claims.extend(self.displaced.iter().map(|(name, unit)| unit.claim(Thing::DisplacedUnit(name.clone()))));
        for (package, RemovedPackage { service, intent, units }) in self.removed.clone() {
            for (unit, displaced) in units {
                claims.push(displaced.claim(Thing::UnitOfRemoved { package: package.clone(), unit }));
            }
            let departure = match intent {
                Intent::Remove => None,
                Intent::Restore => Some(Departure::Reverted),
                Intent::Forget => Some(Departure::KeyDropped),
            };
            claims.push(Claim { departure, ..Claim::new(&service, Thing::RemovedPackage(package), Before::Installed) });
        }
        claims
    }
}

impl Displaced {
    fn claim(&self, thing: Thing) -> Claim {
        let before = Before::Unit { was_running: self.was_running, was_enabled: self.was_enabled };
        Claim { is_settled: self.is_stopped, ..Claim::new(&self.service, thing, before) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::Footprint;

    fn stored_by_release() -> Value {
        let stopped = json!({ "service": "mail", "was_running": true, "was_enabled": false, "is_stopped": true });
        let former = json!({ "uid": 1, "gid": 2, "mode": 493 });
        json!({
            "units": { "web": { "service": "web", "was_running": false, "enables": true, "is_settled": true } },
            "sources": { "/etc/list": { "service": "web", "sha256": "ab" } },
            "tmpfiles": ["web"],
            "replacements": { "mail": { "removed": ["old"], "added": ["new"] } },
            "removed": { "junk": { "service": "mail", "intent": "Restore", "units": { "junkd": stopped } } },
            "displaced": { "oldd": stopped },
            "memberships": { "web": [{ "user": "www", "group": "adm" }] },
            "directories": [{ "service": "web", "path": "/srv", "owner": "www", "mode": 448, "former": former, "is_settled": false }],
        })
    }

    fn open(stored: Value) -> Footprint {
        let mut footprint: Footprint = serde_json::from_value(stored).unwrap();
        footprint.convert();
        footprint
    }

    #[test]
    fn each_former_record_becomes_a_claim() {
        let stopped = |thing| Claim {
            is_settled: true,
            ..Claim::new("mail", thing, Before::Unit { was_running: true, was_enabled: false })
        };
        let removed = Claim::new("mail", Thing::RemovedPackage("junk".into()), Before::Installed);
        let unit =
            Claim::new("web", Thing::Unit("web".into()), Before::Unit { was_running: false, was_enabled: false });
        let directory =
            Thing::Directory { path: MachinePath::new("/srv"), owner: Some("www".into()), mode: Some(0o700) };
        let expected = vec![
            Claim::new("mail", Thing::ReplacedPackage("old".into()), Before::Installed),
            Claim::new("mail", Thing::ReplacingPackage("new".into()), Before::Absent),
            stopped(Thing::DisplacedUnit("oldd".into())),
            stopped(Thing::UnitOfRemoved { package: "junk".into(), unit: "junkd".into() }),
            Claim { departure: Some(Departure::Reverted), ..removed },
            Claim { is_settled: true, ..unit },
            Claim::new(
                "web",
                Thing::Source { path: MachinePath::new("/etc/list"), sha256: "ab".into() },
                Before::Saved,
            ),
            Claim::new("web", Thing::Tmpfiles, Before::Absent),
            Claim::new("web", Thing::Membership { user: "www".into(), group: "adm".into() }, Before::Absent),
            Claim::new("web", directory, Before::Directory(Permissions { uid: 1, gid: 2, mode: 0o755 })),
        ];
        assert_eq!(open(stored_by_release()).claims, Claims(expected));
    }

    #[test]
    fn former_records_stay_and_count_once() {
        let mut footprint = open(stored_by_release());
        footprint.claims.remove_if(|_| true);
        let stored = serde_json::to_value(&footprint).unwrap();
        for (field, value) in stored_by_release().as_object().unwrap() {
            assert_eq!(stored[field], *value, "{field}");
        }
        assert_eq!(open(stored).claims, Claims::default());
    }
}
