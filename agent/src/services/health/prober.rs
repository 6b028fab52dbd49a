//! Probes services on request: for a maintenance, before a rollout, and before an update in rings.
//!
//! Invariant: a probe without an answer shows an outage only if the service used to answer promptly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_wire::ServiceHealth;
use ec_wire::maintenance::FailingServices;
use ec_wire::sync::locked;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Environment, Probe};
use crate::services::turns::{GRACE, Pace};

/// Limits `health_fall` before an update, which may bring the repair and has to wait for these probes.
const PROBES_BEFORE_UPDATE: u32 = 10;
/// How long these probes may take together. A busy machine must not look like a service that hangs. Before a rollout, the leader
/// waits slightly longer.
const PROBING_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two probes of a service that has been restarted.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Prober {
    pub(super) environment: Environment,
    pub(super) probes: Arc<Mutex<BTreeMap<String, Probe>>>,
}

impl Prober {
    /// Probes each service once. That changes no state.
    pub(crate) async fn failing(&self) -> FailingServices {
        self.failures(|_| true, Watched::failure).await
    }

    /// Returns the services that count as healthy, but fail several probes or hang. Their next regular probe follows at once.
    pub(crate) async fn newly_failing(&self) -> FailingServices {
        let is_healthy = |name: &str| self.environment.state_of(name) == Some(ServiceHealth::Healthy);
        let failing = self.failures(is_healthy, Watched::lasting_failure).await;
        for name in failing.keys() {
            self.environment.turns.of(name).watched.notify_one();
        }
        failing
    }

    /// Returns those of the services that are known to be failing, fail several probes in a row, or hang.
    /// Records them for reports.
    pub(crate) async fn failing_before_update(&self, services: &BTreeSet<String>) -> BTreeSet<String> {
        let known = self.environment.reporter.states().failing();
        let mut failing: BTreeSet<String> = known.into_iter().filter(|name| services.contains(name)).collect();
        let needs_probe = |name: &str| services.contains(name) && !failing.contains(name);
        let found = self.failures(needs_probe, Watched::lasting_failure).await;
        failing.extend(found.into_keys());
        self.environment.reporter.change_states(|states| states.note_probes_before_update(services, &failing));
        failing
    }

    /// Probes a restarted service until it does not fail, or `patience` is over. The last result becomes its state at once.
    /// Returns the reason if it fails.
    pub(crate) async fn probe_restarted(&self, name: &str, patience: Duration) -> Option<String> {
        let probe = locked(&self.probes).get(name).cloned()?;
        let begun = Instant::now();
        let stop = self.environment.stop.child();
        let _turn = self.environment.turns.of(name).for_probe(&stop).await;
        let mut found = probe.run(name, &self.environment, &stop).await;
        while found.state == ServiceHealth::Failing && begun.elapsed() < patience && !stop.is_requested() {
            tokio::time::sleep(RESTART_PAUSE).await;
            found = probe.run(name, &self.environment, &stop).await;
        }
        let failure = (found.state == ServiceHealth::Failing).then(|| found.reason.clone().unwrap_or_default());
        if !stop.is_requested() {
            self.environment.reporter.change_states(|states| states.set(name, found));
        }
        failure
    }

    /// Tests the selected services in parallel.
    async fn failures<F>(&self, is_selected: impl Fn(&str) -> bool, test: fn(Watched) -> F) -> FailingServices
    where
        F: Future<Output = Option<String>> + Send + 'static,
    {
        let probes = locked(&self.probes).clone();
        let mut running = JoinSet::new();
        for (name, probe) in probes.into_iter().filter(|(name, _)| is_selected(name)) {
            let failure = test(Watched { name: name.clone(), probe, environment: self.environment.clone() });
            running.spawn(async move { failure.await.map(|reason| (name, reason)) });
        }
        running.join_all().await.into_iter().flatten().collect()
    }
}

/// One service, with all that a task needs to probe it.
#[derive(Clone)]
struct Watched {
    name: String,
    probe: Probe,
    environment: Environment,
}

impl Watched {
    /// Probes once, and returns the reason if the service fails.
    async fn failure(self) -> Option<String> {
        let by_update = self.environment.stop.child();
        let _turn = self.environment.turns.of(&self.name).for_probe(&by_update).await;
        let found = self.probe.run(&self.name, &self.environment, &by_update).await;
        (found.state == ServiceHealth::Failing).then(|| found.reason.unwrap_or_default())
    }

    /// Probes once, and returns the reason if the service fails. If its last pass was slow, this waits for [`GRACE`] at most,
    /// and as long for a running probe.
    async fn timely_failure(&self) -> Option<String> {
        let turn = self.environment.turns.of(&self.name);
        let patience = || if turn.pace() == Pace::Slow { GRACE } else { Duration::MAX };
        timeout(patience(), turn.until_free()).await.ok()?;
        // A slower probe runs on. The update ends it if it needs the service's turn.
        timeout(patience(), tokio::spawn(self.clone().failure())).await.ok()?.ok()?
    }

    /// Returns the reason if `health_fall` probes, but at most [`PROBES_BEFORE_UPDATE`], fail in a row. After
    /// [`PROBING_TIMEOUT`], the probes that have ended decide, or else the missing answer.
    async fn lasting_failure(self) -> Option<String> {
        let count = self.probe.watch.fall.min(PROBES_BEFORE_UPDATE);
        let mut reason = None;
        let probing = async {
            for number in 0..count {
                if number > 0 {
                    tokio::time::sleep(GRACE / 2 / count).await;
                }
                reason = self.timely_failure().await;
                if reason.is_none() {
                    break;
                }
            }
        };
        let has_timed_out = timeout(PROBING_TIMEOUT, probing).await.is_err();
        let hangs = has_timed_out && self.environment.turns.of(&self.name).is_overdue();
        reason.or_else(|| hangs.then(|| format!("health gave no answer within {}s", PROBING_TIMEOUT.as_secs())))
    }
}
