//! Watches the services between changes. A probe reads the state of a service's units, and runs its `health`.
//!
//! Each service has a task of its own, so one that hangs delays no other. Invariant: only a change of state is
//! published, with the reason of that moment, so a quiet fleet writes nothing to the cluster's log.
//!
//! Non-goals: repairs. No file changes, and nothing is restarted.

mod prober;
mod versions;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent_core::Service;
use agent_machine::systemd;
use config_documents::schema::agent::Watch;
use config_plan::reload::UnitReload;
use ec_client::local_agent::{NO_FILES, NOT_PROBED};
use ec_wire::sync::{blocking, locked};
use ec_wire::{NOTHING_TO_PROBE, ServiceHealth, ServiceState, StepReport};
use tokio::task::JoinSet;

pub(crate) use self::prober::Prober;
use super::command::{CommandLine, Role, TERM_GRACE, why_failed};
use super::crashes::{self, CrashLoop};
use super::leftover;
use super::turns::Turns;
use crate::report::Reporter;
use crate::states::probation::Probation;
use crate::stop::Stop;

/// In the data directory: a directory for each service, where its running `health` is [recorded](leftover).
const RUNNING: &str = "probes";
/// The longest pause after a result that contradicts the service's state, and during a probation.
const RECHECK: Duration = Duration::from_secs(5);
/// By how much a pause may be shorter or longer, so that the nodes of a fleet do not probe in step.
const JITTER: f64 = 0.1;
const REASON_CHARS: usize = 300;

/// Ends the probes that the last agent has left running.
pub(crate) async fn end_leftovers(data: &Path, wc: &Path) {
    for entry in data.join(RUNNING).read_dir().into_iter().flatten().flatten() {
        leftover::end(&entry.path(), wc, TERM_GRACE).await;
    }
}

/// Returns the file that lists a service's installed files for its `health`.
pub(crate) fn installed_list(data: &Path, service: &str) -> PathBuf {
    data.join(format!("{service}.installed"))
}

/// What the probes of all services share.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) node: String,
    pub(crate) wc: PathBuf,
    pub(crate) data: PathBuf,
    pub(crate) reporter: Reporter,
    pub(crate) turns: Turns,
    pub(crate) stop: Stop,
    pub(crate) versions: versions::Versions,
}

/// The tasks that watch. Dropping it ends them, and their commands.
pub(crate) struct Watcher {
    environment: Environment,
    probes: Arc<Mutex<BTreeMap<String, Probe>>>,
    tasks: JoinSet<()>,
}

impl Watcher {
    pub(crate) fn new(environment: Environment) -> Watcher {
        Watcher { environment, probes: Arc::default(), tasks: JoinSet::new() }
    }

    pub(crate) fn prober(&self) -> Prober {
        Prober { environment: self.environment.clone(), probes: Arc::clone(&self.probes) }
    }

    pub(crate) fn turns(&self) -> Turns {
        self.environment.turns.clone()
    }

    /// Watches these services from now on, and forgets all others.
    pub(crate) fn watch(&mut self, services: &[Arc<Service>]) {
        let probe =
            |service: &Arc<Service>| Some((service.name.clone(), Probe::of(service).filter(|_| !service.is_idle)?));
        let probes: BTreeMap<String, Probe> = services.iter().filter_map(probe).collect();
        let has_changed = probes != *locked(&self.probes);
        if has_changed {
            self.tasks = JoinSet::new();
        }
        self.environment.reporter.change_states(|states| {
            states.failed_before.retain(|name| probes.contains_key(name));
            let mut former = std::mem::take(&mut states.services);
            for Service { name, watch, is_idle, .. } in services.iter().map(Arc::as_ref) {
                let known = former.remove(name).unwrap_or_else(|| unknown(NOT_PROBED));
                let state = match watch {
                    _ if probes.contains_key(name) => known,
                    _ if *is_idle => unknown(NO_FILES),
                    Some(_) => unknown(NOTHING_TO_PROBE),
                    None if known.state == ServiceHealth::Unknown && !known.skipped.is_empty() => known,
                    None => unknown("it has `watch = false`"),
                };
                states.services.insert(name.clone(), state);
            }
        });
        for (name, probe) in probes.iter().filter(|_| has_changed) {
            self.tasks.spawn(probe.clone().repeat(name.clone(), self.environment.clone()));
        }
        *locked(&self.probes) = probes;
    }

    /// Has the services probed that an update has put on probation. A service without probes has no probation.
    pub(crate) fn start_probations(&self) {
        let probes = locked(&self.probes).clone();
        let mut started = Vec::new();
        self.environment.reporter.change_states(|states| {
            states.probations.retain(|name, _| probes.contains_key(name));
            for (name, probation) in states.probations.iter_mut().filter(|(_, probation)| probation.since.is_none()) {
                probation.since = Some(Instant::now());
                started.push(name.clone());
            }
        });
        for name in started {
            self.environment.turns.of(&name).reloaded.notify_one();
        }
    }

    /// Ends the pause before a service's next probe, unless its last one has contradicted its state.
    pub(crate) fn probe_now(&self, service: &str) {
        self.environment.turns.of(service).watched.notify_one();
    }
}

fn unknown(why: &str) -> ServiceState {
    ServiceState { reason: Some(why.to_owned()), ..ServiceState::default() }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Probe {
    watch: Watch,
    units: Option<UnitReload>,
}

impl Probe {
    /// `None` if there is nothing to measure.
    fn of(service: &Service) -> Option<Probe> {
        let watch = service.watch.clone()?;
        let units = crashes::units_of(service);
        (watch.health.is_some() || units.is_some()).then_some(Probe { watch, units })
    }

    async fn repeat(self, service: String, environment: Environment) {
        let Environment { reporter, turns, stop, .. } = &environment;
        let (turn, mut streak) = (turns.of(&service), Streak::default());
        let mut unanswered = Duration::ZERO;
        let mut crash_loop = CrashLoop::default();
        environment.versions.begin(&service, &self.watch);
        while !stop.is_requested() {
            let by_update = stop.child();
            let guard = turn.for_probe(&by_update).await;
            let begun = Instant::now();
            let mut found = self.run(&service, &environment, &by_update).await;
            // Probes that updates end share one timeout, or a stream of commits would hide a service that hangs.
            unanswered += begun.elapsed();
            let is_result = !by_update.is_requested() || unanswered >= self.watch.timeout.get();
            if is_result {
                unanswered = Duration::ZERO;
            }
            if by_update.is_requested() && found.state == ServiceHealth::Failing && !found.unit_down {
                found.reason = Some(format!("health gave no answer within {}", self.watch.timeout));
            }
            if reporter.states().probations.get(&service).is_some_and(Probation::is_undecided) {
                // What has crashed before an update says nothing about it.
                crash_loop = CrashLoop::default();
            } else if found.state == ServiceHealth::Healthy {
                found = self.find_loop(&mut crash_loop).await.unwrap_or(found);
            }
            let known = reporter.states().services.remove(&service).unwrap_or_default();
            // A shutdown says nothing about the service, and neither does a failure before the boot has ended.
            let is_early = found.state == ServiceHealth::Failing && systemd::is_booting().await;
            let counts = is_result && !stop.is_requested() && !is_early;
            if counts && streak.decides(&known, &found, &self.watch) && !systemd::is_stopping().await {
                match found.state {
                    ServiceHealth::Failing => tracing::warn!(service, "the service is {found}"),
                    _ => tracing::info!(service, "the service is {found}"),
                }
                let (reporter, service, found) = (reporter.clone(), service.clone(), found.clone());
                drop(blocking(move || reporter.change_states(|states| states.set(&service, found))).await);
            }
            if counts {
                environment.confirm(&service, &self.watch, found.state).await;
            }
            if counts && found.state == ServiceHealth::Healthy && reporter.states().is_cleared_by_probe(&service) {
                let (reporter, service) = (reporter.clone(), service.clone());
                let clear =
                    move || reporter.change_states(|states| states.failed_before.retain(|name| *name != service));
                drop(blocking(clear).await);
            }
            if counts && reporter.states().probations.contains_key(&service) {
                let (reporter, service) = (reporter.clone(), service.clone());
                let review = move || reporter.change_states(|states| states.review_probation(&service, &found, begun));
                drop(blocking(review).await);
            }
            drop(guard);
            let is_on_probation = reporter.states().probations.get(&service).is_some_and(Probation::is_undecided);
            let interval = self.watch.interval.get();
            let pause = if streak.count > 0 || is_on_probation || is_early { interval.min(RECHECK) } else { interval };
            // A service that has begun to fail may be warming up, so a hold does not hasten its next probe.
            let is_due = async {
                tokio::select! {
                    () = turn.reloaded.notified() => {}
                    () = turn.watched.notified(), if streak.count == 0 => {}
                }
            };
            drop(tokio::time::timeout(with_jitter(pause), is_due).await);
        }
    }

    /// Returns the state of a service whose program is in a loop of crashes.
    async fn find_loop(&self, crash_loop: &mut CrashLoop) -> Option<ServiceState> {
        let unit = crash_loop.find(self.units.as_ref()?).await?;
        Some(ServiceState {
            state: ServiceHealth::Failing,
            reason: Some(format!("the unit {unit} restarts again and again")),
            unit: Some(unit.clone()),
            ..ServiceState::default()
        })
    }

    async fn run(&self, service: &str, environment: &Environment, stop: &Stop) -> ServiceState {
        let of_units = match &self.units {
            Some(units) => systemd::condition(units).await,
            None => None,
        };
        let runs = of_units.as_ref().is_none_or(|found| found.state == ServiceHealth::Healthy);
        let Some(argv) = self.watch.health.as_ref().filter(|_| runs) else {
            return of_units.unwrap_or_else(|| unknown("it has no `health`, and systemd does not say whether it runs"));
        };
        let data = environment.data.join(RUNNING).join(service);
        let mut env = Role::Health.variables(&environment.node, service, &environment.wc);
        env.push(("EC_INSTALLED".into(), installed_list(&environment.data, service).into()));
        let step = CommandLine {
            service: service.to_owned(),
            role: Role::Health,
            argv: argv.iter().map(OsString::from).collect(),
            arg0: None,
            env,
            // An update may exchange the working copy at any time.
            cwd: PathBuf::from("/"),
            timeout: self.watch.timeout.get(),
            data: std::fs::create_dir_all(&data).is_ok().then_some(data),
        };
        let turn = environment.turns.of(service);
        let begun = turn.begin_health();
        let report = step.run(stop).await;
        if report.ok {
            turn.note_passed_health(begun.elapsed());
        }
        ServiceState {
            state: if report.ok { ServiceHealth::Healthy } else { ServiceHealth::Failing },
            reason: reason(&report),
            ..of_units.unwrap_or_default()
        }
    }
}

/// Monitoring plugins give their verdict in the first line, and most other programs in the last.
fn reason(report: &StepReport) -> Option<String> {
    let why = why_failed(report)?;
    let reason = match report.output.trim().lines().next().filter(|first| !why.contains(first.trim())) {
        Some(first) => format!("health failed: {first:.150} … {why}"),
        None => format!("health failed: {why}"),
    };
    Some(reason.chars().take(REASON_CHARS).collect())
}

fn with_jitter(pause: Duration) -> Duration {
    let random = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
    pause.mul_f64(1.0 + JITTER * (2.0 * random - 1.0))
}

/// Counts the results that contradict the state of a service.
#[derive(Debug, Default)]
struct Streak {
    is_good: bool,
    count: u32,
}

impl Streak {
    /// Counts a result. True if it becomes the state.
    fn decides(&mut self, known: &ServiceState, found: &ServiceState, watch: &Watch) -> bool {
        use ServiceHealth::{Failing, Healthy, Unknown};
        if (known.state, known.unit_down) == (found.state, found.unit_down) {
            // A success offsets only one failure. Otherwise a service that fails most probes could stay healthy.
            self.count = if found.state == Healthy { self.count.saturating_sub(1) } else { 0 };
            // The output of a failing command may differ each time.
            return found.state != Failing && (&known.reason, &known.unit) != (&found.reason, &found.unit);
        }
        let is_good = found.state == Healthy;
        *self = Streak { is_good, count: if self.is_good == is_good { self.count + 1 } else { 1 } };
        let needed = match (known.state, found.state) {
            (Unknown, Healthy) => 1,
            (_, Healthy) => watch.rise,
            _ => watch.fall,
        };
        self.count %= needed;
        self.count == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prevailing_results_change_the_state() {
        let watch = Watch { health: None, interval: Default::default(), timeout: Default::default(), rise: 2, fall: 3 };
        // `+` passes, `-` fails, `u` has a unit that is down. A dot is a result that is not published.
        for (results, published) in [
            ("++--+--+--+", "+.....-...."),
            ("+--++--+", "+......."),
            ("+-+-+-+-", "+......."),
            ("+-----+-++", "+..-.....+"),
            ("--+", "..+"),
            ("+u-u-+-u---", "+..u......-"),
        ] {
            let (mut known, mut streak, mut seen) = (ServiceState::default(), Streak::default(), String::new());
            for (index, result) in results.chars().enumerate() {
                let found = ServiceState {
                    state: if result == '+' { ServiceHealth::Healthy } else { ServiceHealth::Failing },
                    reason: (result != '+').then(|| index.to_string()),
                    unit_down: result == 'u',
                    ..ServiceState::default()
                };
                let decides = streak.decides(&known, &found, &watch);
                seen.push(if decides { result } else { '.' });
                known = if decides { found } else { known };
            }
            assert_eq!(seen, published, "{results}");
        }
    }
}
