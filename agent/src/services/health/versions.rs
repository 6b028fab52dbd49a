//! The command `health`, with which DuraVIP asks for the state of a service by one version of its `health`.
//!
//! DuraVIP ignores a changed `health` until it has passed, and lets the former one decide meanwhile. So the agent stores
//! the last one that has passed, in `SERVICE.health` of its data directory, and runs it for as long as DuraVIP asks.
//!
//! Invariant: a state that one version has caused is never given as that of another. The former version changes no
//! report.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use config_documents::schema::agent::Watch;
use ec_daemon::control::Router;
use ec_daemon::os::files;
use ec_wire::error::{Chain, Failure};
use ec_wire::sync::{blocking, locked};
use ec_wire::units::HumanDuration;
use ec_wire::{ServiceHealth, ServiceState};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Environment, Probe, Prober, RECHECK, Streak};

/// What the versions have shown, by service.
#[derive(Clone, Default)]
pub(crate) struct Versions(Arc<Mutex<BTreeMap<String, Known>>>);

#[derive(Default)]
struct Known {
    /// The version whose probes have confirmed the service's state.
    confirmed: Option<Version>,
    /// The version that this process has stored.
    stored: Option<Version>,
    former: Former,
}

/// The probes with the last version that has passed.
#[derive(Default)]
struct Former {
    state: ServiceState,
    streak: Streak,
    is_running: bool,
    due_at: Option<Instant>,
}

/// What decides whether a `health` can pass.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Version {
    health: Option<Vec<String>>,
    timeout: HumanDuration,
}

#[derive(Deserialize)]
struct Question {
    service: String,
    /// `None` asks about the current version.
    version: Option<String>,
}

impl Version {
    fn of(watch: &Watch) -> Self {
        Self { health: watch.health.clone(), timeout: watch.timeout }
    }

    /// Returns the stored version only if it has this id. DuraVIP may ask for one that has passed only on other nodes.
    fn from_json(json: &[u8], id: &str) -> Option<Self> {
        serde_json::from_slice::<Self>(json).ok().filter(|version| version.id() == id)
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings are valid JSON")
    }

    fn id(&self) -> String {
        hex::encode(&Sha256::digest(self.to_json())[..8])
    }
}

impl Versions {
    fn with<T>(&self, service: &str, act: impl FnOnce(&mut Known) -> T) -> T {
        act(locked(&self.0).entry(service.to_owned()).or_default())
    }

    /// Has to be called before the first probe with a declaration.
    pub(super) fn begin(&self, service: &str, watch: &Watch) {
        self.with(service, |known| known.confirmed.take_if(|version| *version != Version::of(watch)));
    }
}

impl Environment {
    /// Records the result of a probe, after it has had its effect on the service's state.
    pub(super) async fn confirm(&self, service: &str, watch: &Watch, found: ServiceHealth) {
        if self.state_of(service) != Some(found) {
            return;
        }
        let version = Version::of(watch);
        let is_stored = self.versions.with(service, |known| known.stored.as_ref() == Some(&version));
        if found == ServiceHealth::Healthy && !is_stored {
            let environment = self.clone();
            let service = service.to_owned();
            let version = version.clone();
            drop(blocking(move || environment.store(&service, version)).await);
        }
        self.versions.with(service, |known| {
            known.confirmed = Some(version);
            if found == ServiceHealth::Healthy {
                known.former = Former::default();
            }
        });
    }

    pub(super) fn state_of(&self, service: &str) -> Option<ServiceHealth> {
        self.reporter.states().services.get(service).map(|known| known.state)
    }

    fn passed_file(&self, service: &str) -> PathBuf {
        self.data.join(format!("{service}.health"))
    }

    /// Blocks.
    fn store(&self, service: &str, version: Version) {
        if self.load(service, &version.id()).is_none()
            && let Err(error) = files::write_atomic(&self.passed_file(service), &version.to_json(), 0o600)
        {
            tracing::warn!(service, error = %Chain(&error), "it is not recorded that its `health` has passed");
            return;
        }
        self.versions.with(service, |known| known.stored = Some(version));
    }

    fn load(&self, service: &str, id: &str) -> Option<Version> {
        Version::from_json(&std::fs::read(self.passed_file(service)).ok()?, id)
    }

    /// Returns the state by the stored version with this id, and starts its next probe if that is due.
    fn former_state(&self, service: &str, id: &str, mut probe: Probe) -> Option<ServiceHealth> {
        let Some(version) = self.load(service, id) else { return Some(ServiceHealth::Unknown) };
        probe.watch.health = version.health;
        probe.watch.timeout = version.timeout;
        self.versions.with(service, |Known { former, .. }| {
            if !former.is_running && former.due_at <= Some(Instant::now()) {
                former.is_running = true;
                tokio::spawn(self.clone().probe_former(service.to_owned(), probe));
            }
            Some(former.state.state).filter(|state| *state != ServiceHealth::Unknown)
        })
    }

    async fn probe_former(self, service: String, probe: Probe) {
        let by_update = self.stop.child();
        let _turn = self.turns.of(&service).for_probe(&by_update).await;
        let found = probe.run(&service, &self, &by_update).await;
        self.versions.with(&service, |Known { former, .. }| {
            former.is_running = false;
            if by_update.is_requested() {
                return;
            }
            if former.streak.decides(&former.state, &found, &probe.watch) {
                former.state = found;
            }
            let interval = probe.watch.interval.get();
            former.due_at =
                Some(Instant::now() + if former.streak.count > 0 { interval.min(RECHECK) } else { interval });
        });
    }
}

impl Prober {
    pub(crate) fn add_command(self, router: Router) -> Router {
        router.command("health", "Show the state of a service for DuraVIP", move |args: Value, _| {
            let question = serde_json::from_value(args).map_err(|error| Failure::of(&error));
            std::future::ready(question.map(|question| self.answer(question)))
        })
    }

    /// Returns the current `version`, and the `state` by the requested one. That is null until its probes have a verdict.
    fn answer(&self, Question { service, version }: Question) -> Value {
        let Some(probe) = locked(&self.probes).get(&service).cloned() else {
            return json!({ "state": ServiceHealth::Unknown });
        };
        let current = Version::of(&probe.watch);
        let state = if let Some(id) = version.filter(|id| *id != current.id()) {
            self.environment.former_state(&service, &id, probe)
        } else if self.environment.versions.with(&service, |known| known.confirmed.as_ref() == Some(&current)) {
            self.environment.state_of(&service)
        } else {
            None
        };
        json!({ "version": current.id(), "state": state })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(command: &str) -> Version {
        serde_json::from_value(json!({ "health": [command], "timeout": "5s" })).expect("a version")
    }

    #[test]
    fn stored_version_answers_only_for_its_id() {
        let stored = version("first").to_json();
        assert!(Version::from_json(&stored, &version("first").id()).is_some());
        assert!(Version::from_json(&stored, &version("second").id()).is_none());
        assert!(Version::from_json(b"{", &version("first").id()).is_none());
    }
}
