//! Keeps a service's updates apart, as `agent.toml` demands.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Service;

/// When each service was last updated. The first change of a burst is acted on at once, the others together
/// after the service's debounce.
#[derive(Debug, Default)]
pub(crate) struct Debounce(BTreeMap<String, Instant>);

impl Debounce {
    /// How long an update of these services has to wait; `None` if it may begin now.
    pub(crate) fn remaining(&self, services: &[Service]) -> Option<Duration> {
        let now = Instant::now();
        let remaining = |service: &Service| {
            self.0.get(&service.name).map(|last| (*last + service.debounce).saturating_duration_since(now))
        };
        services.iter().filter_map(remaining).max().filter(|remaining| !remaining.is_zero())
    }

    pub(crate) fn start(&mut self, services: &[Service]) {
        let now = Instant::now();
        self.0.extend(services.iter().map(|service| (service.name.clone(), now)));
    }
}
