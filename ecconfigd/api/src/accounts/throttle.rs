//! Throttles password guessing: failed logins per address are counted in a leaky bucket.
//!
//! [`BURST`] failures are free (a typing error, a script with an old password); after that one attempt is
//! allowed per [`LEAK`]. Only failures count, and only callers without cached credentials are checked, so
//! that one guesser behind a shared address does not lock out users who are logged in already. An IPv6 /64
//! network counts as one address. The table is bounded.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ec_wire::sync::locked;

use crate::limits::address_key;

/// Failures without a penalty.
const BURST: u32 = 10;
/// Time until one failure has leaked out of the bucket.
const LEAK: Duration = Duration::from_secs(6);
/// Bound of the table, at some 50 bytes an address. When it is full, the address whose bucket empties first
/// is dropped.
const MAX_ADDRESSES: usize = 10_000;

/// The buckets of all addresses with recent failures.
#[derive(Default)]
pub struct Throttle {
    /// By address: the time at which its bucket will be empty.
    empty_at: Mutex<HashMap<IpAddr, Instant>>,
}

impl Throttle {
    /// How long this address has to wait before its next attempt; `None` if it may try now.
    pub fn wait(&self, address: IpAddr, now: Instant) -> Option<Duration> {
        let table = locked(&self.empty_at);
        let level = table.get(&address_key(address))?.saturating_duration_since(now);
        let allowed = LEAK * (BURST - 1);
        (level > allowed).then(|| level - allowed)
    }

    pub fn record_failure(&self, address: IpAddr, now: Instant) {
        let mut table = locked(&self.empty_at);
        let address = address_key(address);
        if table.len() >= MAX_ADDRESSES && !table.contains_key(&address) {
            evict(&mut table, now);
        }
        let empty_at = table.entry(address).or_insert(now);
        *empty_at = (*empty_at).max(now) + LEAK;
        // The level is capped: after a million guesses, the owner of the address waits a minute and not a
        // year.
        *empty_at = (*empty_at).min(now + LEAK * BURST);
    }
}

fn evict(table: &mut HashMap<IpAddr, Instant>, now: Instant) {
    table.retain(|_, until| *until > now);
    if table.len() >= MAX_ADDRESSES
        && let Some(oldest) = table.iter().min_by_key(|(_, until)| **until).map(|(address, _)| *address)
    {
        table.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn failures_throttle_and_leak_out() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        let address: IpAddr = "192.0.2.1".parse().unwrap();
        for _ in 0..BURST {
            assert_eq!(throttle.wait(address, now), None);
            throttle.record_failure(address, now);
        }
        assert_eq!(throttle.wait(address, now), Some(LEAK));
        assert_eq!(throttle.wait("192.0.2.2".parse().unwrap(), now), None, "other addresses are unaffected");
        assert_eq!(throttle.wait(address, now + LEAK), None);
        for _ in 0..1000 {
            throttle.record_failure(address, now);
        }
        assert_eq!(throttle.wait(address, now), Some(LEAK), "the level is capped");
    }

    #[test]
    fn table_is_bounded() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        for number in 0..MAX_ADDRESSES as u32 + 5 {
            throttle.record_failure(IpAddr::from(number.to_be_bytes()), now);
        }
        assert_eq!(throttle.empty_at.lock().unwrap().len(), MAX_ADDRESSES);
    }
}
