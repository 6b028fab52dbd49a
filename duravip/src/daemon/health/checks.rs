//! Health checks of the services on this node. The [`CheckRecord`] says which versions of them run, and which decide.
//!
//! * At the start a check fails: the node must not get addresses for a service that may not run.
//! * A version that a reload adds has no state until it has passed once, or failed `fall` times.
//! * A check that runs on the owner alone starts as passing.
//!
//! ```text
//! checks: duravip_core::CheckRecord in JSON, replaced atomically
//! ```
//! Without the file, all addresses are new to this member, and wait for their checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use duravip_core::{CheckId, CheckRecord, Event, Member, Vouchers};
use ec_wire::sync::locked;
use tokio::task::AbortHandle;

use super::definition::{Definition, service_of};
use super::owner_checks::Holdings;
use super::probes::target;
use super::record_file::RecordFile;
use super::watch::{Observation, Verdict, Watch};
use crate::daemon::inbox::Inbox;
use crate::daemon::node_config::{NodeConfig, rank};
use crate::daemon::status::symptoms::ON_TRIAL;
use crate::daemon::status::troubles::{Troubles, Warning};

/// The running checks.
#[derive(Debug)]
pub struct Checks {
    /// For the tasks, which report here.
    this: Weak<Mutex<Checks>>,
    config: Arc<NodeConfig>,
    record: CheckRecord<Definition>,
    file: RecordFile,
    is_saved: bool,
    /// The version of each service's `health`.
    healths: BTreeMap<String, String>,
    running: BTreeMap<Key, Running>,
    holdings: Holdings,
    inbox: Inbox,
}

/// The name of a check, and one of its versions.
type Key = (String, CheckId);

#[derive(Debug)]
struct Running {
    definition: Definition,
    task: AbortHandle,
    seen: Observation,
    /// It has had a verdict.
    is_decided: bool,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Checks {
    pub fn start(config: Arc<NodeConfig>, data: &Path, holdings: Holdings, inbox: Inbox) -> Arc<Mutex<Self>> {
        let file = RecordFile::new(data, "checks");
        let record: CheckRecord<Definition> = file.load();
        let mut healths = BTreeMap::new();
        for (_, version) in record.configured() {
            healths.extend(service_of(&version.definition.check).cloned().zip(version.definition.health.clone()));
        }
        let running = BTreeMap::new();
        let checks = Arc::new_cyclic(|this| {
            Mutex::new(Self {
                this: this.clone(),
                config,
                record,
                file,
                is_saved: true,
                healths,
                running,
                holdings,
                inbox,
            })
        });
        locked(&checks).apply_config(Some(false));
        checks
    }

    pub fn configure(&mut self, config: Arc<NodeConfig>) {
        self.config = config;
        self.apply_config(None);
    }

    /// Writes the record if it has changed. No result waits for the disk meanwhile.
    pub fn save(checks: &Mutex<Self>, troubles: &Troubles) {
        let mut guard = locked(checks);
        if std::mem::replace(&mut guard.is_saved, true) {
            return;
        }
        let record = guard.record.clone();
        let file = guard.file.clone();
        drop(guard);
        if !file.save(&record, troubles) {
            locked(checks).is_saved = false;
        }
    }

    pub fn is_settled(&self) -> bool {
        self.record.is_settled()
    }

    pub fn vouchers(&self) -> Vouchers {
        self.record.vouchers()
    }

    /// Vouches for the checks that pass on this member.
    pub fn vouch(&mut self, member: &Member) {
        let passing = self.configured().filter(|(_, running)| running.seen.verdict == Verdict::Passing);
        let passing: BTreeSet<String> = passing.map(|((name, _), _)| name.clone()).collect();
        let servable = member.servable();
        if self.record.vouch(&passing, |address| servable.contains(&address)) {
            self.follow_record(None);
        }
    }

    pub fn learn(&mut self, vouchers: &Vouchers) {
        if self.record.learn(vouchers) {
            self.follow_record(None);
        }
    }

    /// The new and edited checks that are still on their way to a first verdict.
    pub fn undecided(&self) -> Vec<String> {
        self.configured().filter(|(_, running)| !running.is_decided).map(|((name, _), _)| name.clone()).collect()
    }

    /// The checks on trial that fail here, with their versions.
    pub fn unpassed(&self) -> BTreeMap<String, String> {
        self.failed_trials().map(|((name, id), _)| (name.clone(), format!("{:016x}", id.0))).collect()
    }

    /// The checks that get no result, fail their trial, or depend on their own address.
    pub fn troubles(&self) -> Vec<Warning> {
        let mut warnings = BTreeMap::new();
        for ((name, _), running) in &self.running {
            if let Some(why) = &running.seen.trouble {
                warnings.insert(format!("check-{name}"), format!("the check {name} gets no result: {why}"));
            }
        }
        for ((name, _), why) in self.failed_trials() {
            let warning = format!("the new or changed check {name} is ignored until it has passed: {why}");
            warnings.insert(format!("{ON_TRIAL}{name}"), warning);
        }
        warnings.into_iter().chain(circular(&self.config)).collect()
    }

    /// Whether the deciding version of each check passes. One without a result is left out.
    pub fn states(&self) -> BTreeMap<String, bool> {
        let deciding = self.record.deciding().filter_map(|(name, version)| self.get(name, version.id));
        deciding.filter_map(|((name, _), running)| Some((name.clone(), running.seen.passes?))).collect()
    }

    fn get(&self, name: &str, id: CheckId) -> Option<(&Key, &Running)> {
        self.running.get_key_value(&(name.to_owned(), id))
    }

    fn configured(&self) -> impl Iterator<Item = (&Key, &Running)> {
        self.record.configured().filter_map(|(name, version)| self.get(name, version.id))
    }

    fn failed_trials(&self) -> impl Iterator<Item = (&Key, &String)> {
        self.configured().filter_map(|(key, running)| match &running.seen.verdict {
            Verdict::Failing(why) if self.record.is_on_trial(&key.0) => Some((key, why)),
            _ => None,
        })
    }

    /// `initial` is the state of the versions that do not run yet.
    fn apply_config(&mut self, initial: Option<bool>) {
        self.holdings.configure(self.config.core.clone());
        let mut versions = BTreeMap::new();
        for (name, check) in &self.config.checks {
            let health = service_of(check).and_then(|service| self.healths.get(service)).cloned();
            versions.insert(name.clone(), Definition { check: check.clone(), health }.into_version());
        }
        self.record.configure(self.config.me, &self.config.core, versions);
        self.follow_record(initial);
    }

    /// Starts and stops tasks after a change of the record. Those of unchanged checks are not touched.
    fn follow_record(&mut self, initial: Option<bool>) {
        self.is_saved = false;
        let versions = self.record.deciding().chain(self.record.configured());
        let wanted: BTreeMap<Key, Definition> =
            versions.map(|(name, version)| ((name.clone(), version.id), version.definition.clone())).collect();
        let mut former = std::mem::take(&mut self.running);
        for (key, definition) in wanted {
            let passes = if definition.check.owner_grace.is_some() { Some(true) } else { initial };
            let running = match former.remove(&key) {
                Some(running) if running.definition == definition => running,
                Some(running) => self.spawn(key.clone(), definition, running.seen.clone()),
                None => self.spawn(key.clone(), definition, Observation { passes, ..Observation::default() }),
            };
            self.report(&key, &running.seen);
            self.running.insert(key, running);
        }
    }

    fn spawn(&self, key: Key, definition: Definition, seen: Observation) -> Running {
        let this = self.this.clone();
        let watch = Watch::new(&key.0, definition.clone(), seen.clone(), &self.holdings);
        let task = tokio::spawn(watch.run(move |seen| {
            if let Some(checks) = this.upgrade() {
                locked(&checks).observe(&key, seen);
            }
        }));
        Running { definition, task: task.abort_handle(), seen, is_decided: false }
    }

    fn observe(&mut self, key: &Key, seen: Observation) {
        let Some(running) = self.running.get_mut(key) else { return };
        if let Some(why) = seen.trouble.as_ref().filter(|_| running.seen.trouble.is_none()) {
            tracing::warn!("the check {} gets no result: {why}", key.0);
        }
        running.is_decided |= seen.verdict != Verdict::Undecided;
        running.seen = seen.clone();

        // A changed `health` comes first, so that no result is credited to a version that did not produce it.
        if let Some((service, health)) = service_of(&running.definition.check).zip(seen.health.as_ref())
            && self.healths.insert(service.clone(), health.clone()).as_ref() != Some(health)
        {
            self.apply_config(None);
        }
        if seen.verdict == Verdict::Passing && self.record.pass(&key.0, key.1) {
            self.follow_record(None);
        }
        self.report(key, &seen);
    }

    /// Notifies the core, if this version decides.
    fn report(&self, (name, id): &Key, seen: &Observation) {
        if let Some(result) = self.record.result(name, *id, seen.passes) {
            self.inbox.event(Event::CheckProven(name.clone(), seen.is_proven));
            self.inbox.event(Event::Checked(name.clone(), result));
        }
    }
}

/// Warns of checks that can pass only while the address about which they decide has an owner.
fn circular(config: &NodeConfig) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (name, check) in config.checks.iter().filter(|(_, check)| rank(check).is_none()) {
        let Some(address) = target(&check.probe) else { continue };
        if config.core.spec.vips.get(&address).is_some_and(|vip| vip.checks.contains(name)) {
            let warning = format!(
                "the check {name} connects to {address} itself, so one failure leaves that address without an owner \
                 for good: aim the check at 127.0.0.1, or give it `owner_only = true`"
            );
            warnings.push((format!("circular-{name}"), warning));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::node_config::tests::node_config_for;

    #[test]
    fn check_of_its_own_address_is_a_warning() {
        let document = "[topology.'10.1.0.0/16']\ninterface = 'eth1'\n[vip.'10.1.1.1']\nchecks = ['web']\n[check.web]";
        for (check, warnings) in [
            ("http = 'http://10.1.1.1/'", 1),
            ("tcp = '10.1.1.1:80'", 1),
            ("tcp = '10.1.1.1:80'\nowner_only = true", 0),
            ("tcp = '127.0.0.1:80'", 0),
        ] {
            let config = node_config_for("n1", &format!("{document}\n{check}\n")).expect("it is valid");
            assert_eq!(circular(&config).len(), warnings, "{check}");
        }
    }
}
