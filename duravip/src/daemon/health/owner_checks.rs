//! When a check with `owner_only` runs: while this node has an address that names it. A node without one cannot find
//! out whether its service would work now, so a failure counts for `retry_after`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use duravip_core::{Config, HookConfig};

/// The addresses that this node has, and since when. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Holdings(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    config: Option<Arc<Config>>,
    since: BTreeMap<IpAddr, Instant>,
    /// How often an operator has asked for another attempt.
    retries: u64,
    /// An operator has asked for blocked ports to be tried again.
    retries_ports: bool,
}

impl Holdings {
    pub fn configure(&self, config: Arc<Config>) {
        self.state().config = Some(config);
    }

    pub fn acquired(&self, addresses: &[IpAddr]) {
        let now = Instant::now();
        self.state().since.extend(addresses.iter().map(|address| (*address, now)));
    }

    pub fn released(&self, addresses: &[IpAddr]) {
        let mut state = self.state();
        for address in addresses {
            state.since.remove(address);
        }
    }

    /// Has past failures forgotten.
    pub fn retry(&self) {
        self.state().retries += 1;
    }

    pub fn retry_ports(&self) {
        self.state().retries_ports = true;
    }

    pub(super) fn take_ports_retry(&self) -> bool {
        std::mem::take(&mut self.state().retries_ports)
    }

    pub(super) fn since(&self, address: IpAddr) -> Option<Instant> {
        self.state().since.get(&address).copied()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a check does in one interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Run,
    /// The service may still be starting, so a failure does not count.
    RunInGrace,
    Skip,
    /// It passes again without a run.
    Forgive,
}

/// The schedule of one check.
#[derive(Debug)]
pub(super) struct Schedule {
    holdings: Holdings,
    grace: Duration,
    created_at: Instant,
    passed_at: Option<Instant>,
    /// When it was first seen failing without an address.
    avoided_since: Option<Instant>,
    retries: u64,
    /// Tenures in a row in which it never passed.
    failed_tenures: u32,
}

impl Schedule {
    pub(super) fn new(holdings: Holdings, grace: Duration) -> Self {
        let retries = holdings.state().retries;
        Self {
            holdings,
            grace,
            created_at: Instant::now(),
            passed_at: None,
            avoided_since: None,
            retries,
            failed_tenures: 0,
        }
    }

    pub(super) fn passed(&mut self, now: Instant) {
        (self.passed_at, self.failed_tenures) = (Some(now), 0);
    }

    pub(super) fn turn(&mut self, name: &str, is_passing: bool, now: Instant) -> Turn {
        let state = self.holdings.state();
        let Some(config) = &state.config else { return Turn::Skip };
        let is_retried = std::mem::replace(&mut self.retries, state.retries) != state.retries;
        let names_check = |address| config.spec.vips.get(address).is_some_and(|vip| vip.checks.contains(name));
        let newest = state.since.iter().filter(|(address, _)| names_check(address)).map(|(_, since)| *since).max();
        if let Some(since) = newest {
            self.avoided_since = None;
            let is_starting =
                self.passed_at < Some(since) && now.duration_since(since.max(self.created_at)) < self.grace;
            return if is_starting { Turn::RunInGrace } else { Turn::Run };
        }
        if is_passing {
            return Turn::Skip;
        }
        let avoided_for = now.duration_since(*self.avoided_since.get_or_insert(now));
        if !is_retried && avoided_for < HookConfig::avoidance(config.hooks.retry_after, self.failed_tenures) {
            return Turn::Skip;
        }
        self.failed_tenures = self.failed_tenures.saturating_add(1);
        Turn::Forgive
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::node_config::tests::node_config_for;

    #[test]
    fn failures_count_after_grace_until_the_retry() {
        let text = "retry_after = '1h'\n[topology.'10.1.0.0/16']\ninterface = 'eth1'\n[vip.'10.1.1.1']\nchecks = ['db']\n\
                    [check.db]\ntcp = '127.0.0.1:1'\nowner_only = true\n";
        let (holdings, address) = (Holdings::default(), [IpAddr::from([10, 1, 1, 1])]);
        holdings.configure(node_config_for("n1", text).unwrap().core);
        let mut schedule = Schedule::new(holdings.clone(), Duration::from_secs(600));
        let mut turn =
            |minute: u64, passes| schedule.turn("db", passes, Instant::now() + Duration::from_secs(minute * 60));
        assert_eq!(turn(0, true), Turn::Skip);
        holdings.acquired(&address);
        assert_eq!([turn(1, true), turn(11, true)], [Turn::RunInGrace, Turn::Run]);
        holdings.released(&address);
        assert_eq!([12, 60, 73].map(|minute| turn(minute, false)), [Turn::Skip, Turn::Skip, Turn::Forgive]);
    }
}
