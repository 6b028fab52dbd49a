//! What the tests of one address add up to.
//!
//! A port is blocked only if members have tried it. It stays so until a member gets through, or an operator rebalances.
//! If the service had only stopped, there is no evidence against the firewall, and the block ends by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use duravip_core::Access;
use serde::{Deserialize, Serialize};

use crate::daemon::health::connect::Connection;

/// Between two tests of an address that was reached. Many services log each connection.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Failures in a row that block a port. They outlast a service's restart, and the `fall` of a usual check.
const FALL: u32 = 5;

pub(super) type Addresses = BTreeMap<IpAddr, Address>;

#[derive(Debug, Default)]
pub(super) struct Address {
    pub(super) ports: BTreeSet<u16>,
    pub(super) record: Record,
    pub(super) held_since: Option<Instant>,
    /// When its last turn in a sample began.
    pub(super) sampled_at: Option<Instant>,
    /// It has failed while others of its cohort were reached, and has not been reached since.
    pub(super) is_outlier: bool,
    /// `None` if it is due at once.
    due_at: Option<Instant>,
    failures: u32,
    /// Tests in a row that no member has made.
    misses: u32,
    /// The blocked port had worked on this node, and then refused connections.
    has_closed: bool,
}

/// The part that survives a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) access: Access,
    /// At the last failure, no service accepted connections at the blocked port.
    pub(super) is_stopped: bool,
}

/// The result of one test at the worst port. The lower one is worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outcome {
    /// `None` if no member has tried.
    pub(super) connection: Option<Connection>,
    pub(super) port: u16,
}

impl Outcome {
    pub(super) fn is_reached(self) -> bool {
        self.connection == Some(Connection::Accepted)
    }
}

impl From<Record> for Address {
    fn from(record: Record) -> Self {
        Self { record, ..Self::default() }
    }
}

impl Address {
    /// Other ports and another tenure need a new test.
    pub(super) fn follow(&mut self, ports: &BTreeSet<u16>, held_since: Option<Instant>) {
        if self.record.access.blocked.is_some_and(|port| !ports.contains(&port)) {
            self.unblock();
        }
        if self.ports != *ports || self.held_since != held_since {
            self.ports.clone_from(ports);
            self.held_since = held_since;
            self.restart_test();
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.held_since.is_some()
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.due_at <= Some(now)
    }

    pub(super) fn is_untestable(&self) -> bool {
        self.misses >= FALL
    }

    pub(super) fn needs_listeners(&self, now: Instant) -> bool {
        self.is_due(now) && (self.failures > 0 || self.record.is_stopped)
    }

    /// Whether the block of a former owner ends. A check that has noticed the stopped service also notices its return.
    pub(super) fn is_excused(&self, is_listening: bool, fails_check: bool) -> bool {
        let has_returned = self.record.is_stopped && is_listening;
        let is_watched = self.has_closed && fails_check;
        !self.is_held() && (has_returned || is_watched)
    }

    pub(super) fn unblock(&mut self) {
        self.record.access.blocked = None;
        self.record.is_stopped = false;
        self.restart_test();
    }

    pub(super) fn forget_failures(&mut self) {
        self.failures = 0;
    }

    pub(super) fn postpone_if_due(&mut self, now: Instant) {
        if self.is_due(now) {
            self.due_at = Some(now + RETRY_INTERVAL);
        }
    }

    /// `is_listening` says whether a service accepted connections at that port just before the test.
    pub(super) fn count(&mut self, outcome: Outcome, is_listening: bool, begun: Instant) {
        match outcome.connection {
            Some(Connection::Accepted) => {
                self.unblock();
                self.record.access.reached.clone_from(&self.ports);
                self.record.access.is_tested = true;
                self.due_at = Some(begun + INTERVAL);
            }
            // Tests for the sake of other addresses must not shorten the time that a restart may take.
            _ if !self.is_due(begun) => {}
            Some(_) => {
                self.misses = 0;
                self.failures = self.failures.saturating_add(1);
                if self.failures >= FALL {
                    self.block(outcome, is_listening);
                }
            }
            None => {
                self.misses = self.misses.saturating_add(1);
                self.record.access.is_tested |= self.is_untestable();
            }
        }
    }

    fn block(&mut self, Outcome { connection, port }: Outcome, is_listening: bool) {
        let access = &mut self.record.access;
        let had_worked = access.reached.contains(&port) || self.has_closed && access.blocked == Some(port);
        self.has_closed = had_worked && connection == Some(Connection::Refused);
        if is_listening {
            access.reached.remove(&port);
        }
        access.blocked = Some(port);
        access.is_tested = true;
        self.record.is_stopped = !is_listening;
    }

    fn restart_test(&mut self) {
        self.record.access.is_tested = false;
        self.due_at = None;
        self.failures = 0;
        self.misses = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An address that was reached in an earlier tenure, after `FALL` tests with this result.
    fn tested(connection: Option<Connection>, is_listening: bool) -> Address {
        let mut address = Address::default();
        address.record.access.reached.insert(80);
        for _ in 0..FALL {
            address.count(Outcome { connection, port: 80 }, is_listening, Instant::now());
        }
        address
    }

    #[test]
    fn stopped_service_is_excused_when_it_listens() {
        let restarted = Address::from(tested(Some(Connection::Refused), false).record);
        assert_eq!(restarted.record.access, Access { reached: [80].into(), blocked: Some(80), is_tested: true });
        assert!(!restarted.is_excused(false, true));
        assert!(restarted.is_excused(true, false));
    }

    #[test]
    fn failing_check_excuses_no_dropped_connections() {
        assert!(!tested(Some(Connection::Unanswered), true).is_excused(true, true));
        let refused = tested(Some(Connection::Refused), true);
        assert!(!refused.is_excused(true, false));
        assert!(refused.is_excused(true, true));
    }

    #[test]
    fn port_that_no_member_tries_is_not_blocked() {
        let address = tested(None, true);
        assert!(address.is_untestable());
        assert_eq!(address.record.access.blocked, None);
    }
}
