//! Addresses that have logged in: their passwords are checked in a lane of their own, so that wrong ones from
//! elsewhere do not delay them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ec_wire::sync::locked;

use crate::limits::address_key;

/// How long an address counts after its last login: over a holiday.
const KNOWN_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// Bound of the table, at some 50 bytes an address. When it is full, the one that was silent for longest is dropped.
const MAX_ADDRESSES: usize = 10_000;

/// The addresses with the time of their last login.
#[derive(Default)]
pub struct KnownAddresses(Mutex<HashMap<IpAddr, Instant>>);

impl KnownAddresses {
    pub fn contains(&self, address: IpAddr, now: Instant) -> bool {
        let known = locked(&self.0);
        known.get(&address_key(address)).is_some_and(|last| now.saturating_duration_since(*last) < KNOWN_FOR)
    }

    pub fn insert(&self, address: IpAddr, now: Instant) {
        let mut known = locked(&self.0);
        let address = address_key(address);
        if known.len() >= MAX_ADDRESSES
            && !known.contains_key(&address)
            && let Some(oldest) = known.iter().min_by_key(|(_, last)| **last).map(|(address, _)| *address)
        {
            known.remove(&oldest);
        }
        known.insert(address, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_address_is_forgotten_first() {
        let (known, now) = (KnownAddresses::default(), Instant::now());
        let address = |number: usize| IpAddr::from((number as u32).to_be_bytes());
        for number in 0..=MAX_ADDRESSES {
            known.insert(address(number), now + Duration::from_secs(number as u64));
        }
        assert!(!known.contains(address(0), now) && known.contains(address(1), now));
        assert!(!known.contains(address(1), now + KNOWN_FOR + Duration::from_secs(1)));
    }
}
