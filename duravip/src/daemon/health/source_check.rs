//! Whether the network carries frames from virtual addresses. Clouds, hypervisors and switches drop those of
//! addresses that they do not know (port security, ARP inspection, allowed address pairs): the node's own
//! address works, and no client of a virtual one gets an answer.
//!
//! A host that has just answered the node itself is asked from one virtual address at a time. Only the owner
//! finds out, and no other member could do better, so an address that fails stays where it is. One host proves
//! nothing: a dead member that still has the address ignores questions from it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Bound;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use crate::daemon::addresses::announcer::Announcer;
use crate::daemon::addresses::installer::InstalledAddresses;
use crate::effects::interfaces::{Interface, share_network};
use crate::effects::probe::ClaimListener;

/// Interval between questions while all are answered.
const INTERVAL: Duration = Duration::from_secs(1);
/// After this many questions without an answer the address counts as filtered.
const ATTEMPTS: u32 = 3;

#[derive(Debug)]
pub struct SourceCheck {
    announcer: Announcer,
    installed: InstalledAddresses,
    /// By the index of the interface: the last address that was asked from, and when to ask again.
    asked: BTreeMap<u32, (Option<IpAddr>, Instant)>,
    /// Questions without an answer in a row. Bounded by the installed addresses.
    unanswered: BTreeMap<IpAddr, u32>,
}

impl SourceCheck {
    pub fn new(announcer: Announcer, installed: InstalledAddresses) -> Self {
        Self { announcer, installed, asked: BTreeMap::new(), unanswered: BTreeMap::new() }
    }

    /// The addresses whose frames the network drops.
    pub fn filtered(&self) -> BTreeSet<IpAddr> {
        self.unanswered.iter().filter(|(_, count)| **count >= ATTEMPTS).map(|(address, _)| *address).collect()
    }

    /// Asks a host from the next address on this interface, if it is time. True if it was asked and did not answer.
    pub fn is_ignored_by(&mut self, interface: &Interface, host: IpAddr, timeout: Duration) -> io::Result<bool> {
        let IpAddr::V4(host) = host else { return Ok(false) };
        let asked = self.asked.get(&interface.index).copied();
        if asked.is_some_and(|(_, due_at)| Instant::now() < due_at) {
            return Ok(false);
        }
        let last = asked.and_then(|(last, _)| last);
        let Some(from) = self.next(interface, host, last) else {
            self.asked.insert(interface.index, (last, Instant::now() + INTERVAL));
            return Ok(false);
        };
        let mut listener = ClaimListener::open_for_arp(interface)?;
        self.announcer.ask(from, host);
        let mut answered = false;
        listener.listen(Instant::now() + timeout, |claim| {
            answered = claim.address == IpAddr::V4(host);
            !answered
        })?;
        let from = IpAddr::V4(from);
        if answered {
            self.unanswered.remove(&from);
        } else {
            let count = self.unanswered.entry(from).or_default();
            *count = ATTEMPTS.min(*count + 1);
        }
        let pause = if self.unanswered.is_empty() { INTERVAL } else { Duration::ZERO };
        self.asked.insert(interface.index, (Some(from), Instant::now() + pause));
        Ok(!answered)
    }

    /// An address that may be filtered, or else the one after the last. Hosts answer addresses
    /// of their own network; of others they may not know where they are.
    fn next(&mut self, interface: &Interface, host: Ipv4Addr, last: Option<IpAddr>) -> Option<Ipv4Addr> {
        let installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
        self.unanswered.retain(|address, _| installed.contains_key(address));
        let is_near = |address: IpAddr| {
            let near = |(own, length): &(IpAddr, u8)| {
                share_network(*own, address, *length) && share_network(*own, host.into(), *length)
            };
            address.is_ipv4() && interface.own.iter().any(near)
        };
        let is_here = |address: &&IpAddr| {
            installed.get(*address).is_some_and(|at| at.lan == interface.index) && is_near(**address)
        };
        let doubtful = self.unanswered.iter().filter(|(_, count)| **count < ATTEMPTS).map(|(address, _)| address);
        let after = last.map_or(Bound::Unbounded, Bound::Excluded);
        let later = installed.range((after, Bound::Unbounded)).chain(installed.iter()).map(|(address, _)| address);
        match doubtful.chain(later).find(is_here) {
            Some(IpAddr::V4(address)) => Some(*address),
            _ => None,
        }
    }
}
