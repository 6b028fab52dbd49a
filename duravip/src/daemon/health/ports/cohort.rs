//! Tests many similar addresses by a sample. Connecting to thousands would flood the service, and overflow the
//! neighbour table of the connecting member, which has 1,024 entries by default.
//!
//! A *cohort* is the addresses of this owner with the same ports, checks, interface and family. They take turns in the
//! sample. Those outside it get its best result, so they are blocked only if the whole sample is. An *outlier* has
//! failed while others were reached, and only its own results count.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use super::address::{Address, Addresses, INTERVAL, Outcome};
use crate::daemon::health::connect::Connections;
use crate::daemon::node_config::NodeConfig;

/// A turn lasts an `INTERVAL`, so a cohort keeps about 300 entries of a neighbour table in use.
const SAMPLE: usize = 32;

pub(super) struct Cohort {
    sample: BTreeSet<IpAddr>,
    others: Vec<IpAddr>,
}

/// Returns the addresses of each cohort.
pub(super) fn group(ips: impl Iterator<Item = IpAddr>, config: &NodeConfig) -> Vec<Vec<IpAddr>> {
    let mut cohorts: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
    for ip in ips {
        let checks = config.core.spec.vips.get(&ip).map(|vip| &vip.checks);
        let interface = config.attachments.get(&ip).map(|attachment| &attachment.interface);
        cohorts.entry((config.ports.get(&ip), checks, interface, ip.is_ipv4())).or_default().push(ip);
    }
    cohorts.into_values().collect()
}

impl Cohort {
    /// Chooses the sample. Outliers have precedence for half of it.
    pub(super) fn draw(mut ips: Vec<IpAddr>, addresses: &mut Addresses, now: Instant) -> Self {
        ips.sort_by_cached_key(|ip| (!has_turn(&addresses[ip], now), addresses[ip].sampled_at, scatter(*ip)));
        let outliers = ips.iter().filter(|ip| addresses[*ip].is_outlier);
        let mut sample: BTreeSet<IpAddr> = outliers.take(SAMPLE / 2).copied().collect();
        let mut others = Vec::new();
        for ip in ips {
            if sample.len() < SAMPLE || sample.contains(&ip) {
                sample.insert(ip);
                begin_turn(addresses.entry(ip).or_default(), now);
            } else {
                others.push(ip);
            }
        }
        Self { sample, others }
    }

    pub(super) fn endpoints(&self, addresses: &Addresses) -> Vec<SocketAddr> {
        self.sample.iter().flat_map(|ip| endpoints(*ip, &addresses[ip])).collect()
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&IpAddr) -> bool) {
        self.sample.retain(&keeps);
        self.others.retain(&keeps);
    }

    /// Returns what counts for each address, and marks the outliers.
    pub(super) fn outcomes(&self, connections: &Connections, addresses: &mut Addresses) -> Vec<(IpAddr, Outcome)> {
        let own = self.sample.iter().filter_map(|ip| Some((*ip, worst(*ip, &addresses[ip], connections)?)));
        let mut outcomes: Vec<(IpAddr, Outcome)> = own.collect();
        let Some(best) = outcomes.iter().map(|(_, outcome)| *outcome).max() else { return outcomes };
        if best.is_reached() {
            for (ip, outcome) in &outcomes {
                addresses.entry(*ip).or_default().is_outlier = !outcome.is_reached();
            }
        }
        outcomes.extend(self.others.iter().filter(|ip| !addresses[*ip].is_outlier).map(|ip| (*ip, best)));
        outcomes
    }
}

fn has_turn(address: &Address, now: Instant) -> bool {
    address.sampled_at.is_some_and(|begun| now < begun + INTERVAL)
}

fn begin_turn(address: &mut Address, now: Instant) {
    if !has_turn(address, now) {
        address.sampled_at = Some(now);
    }
}

/// A rule of a firewall often covers a range of addresses, so a sample must not be one.
fn scatter(ip: IpAddr) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(ip)
}

fn endpoints(ip: IpAddr, address: &Address) -> impl Iterator<Item = SocketAddr> {
    address.ports.iter().map(move |port| SocketAddr::new(ip, *port))
}

fn worst(ip: IpAddr, address: &Address, connections: &Connections) -> Option<Outcome> {
    endpoints(ip, address).map(|to| Outcome { connection: connections.get(&to).copied(), port: to.port() }).min()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use super::*;
    use crate::daemon::health::connect::Connection;

    struct Seen {
        blocked: Vec<IpAddr>,
        tried: BTreeSet<IpAddr>,
    }

    fn ips(count: u32) -> Vec<IpAddr> {
        (0..count).map(|number| Ipv4Addr::from(0x0A00_0000 + number).into()).collect()
    }

    /// Runs a round each second, behind a firewall that drops these addresses.
    fn run(count: u32, dropped: &[IpAddr], seconds: u64) -> Seen {
        let start = Instant::now();
        let mut addresses = Addresses::new();
        for ip in ips(count) {
            addresses.entry(ip).or_default().follow(&[80].into(), Some(start));
        }
        let mut tried = BTreeSet::new();
        for now in (0..seconds).map(|second| start + Duration::from_secs(second)) {
            let cohort = Cohort::draw(ips(count), &mut addresses, now);
            let mut connections = Connections::new();
            for to in cohort.endpoints(&addresses) {
                tried.insert(to.ip());
                let is_dropped = dropped.contains(&to.ip());
                connections.insert(to, if is_dropped { Connection::Unanswered } else { Connection::Accepted });
            }
            for (ip, outcome) in cohort.outcomes(&connections, &mut addresses) {
                addresses.entry(ip).or_default().count(outcome, true, now);
            }
        }
        assert!(addresses.values().all(|address| address.record.access.is_tested));
        addresses.retain(|_, address| address.record.access.blocked.is_some());
        Seen { blocked: addresses.into_keys().collect(), tried }
    }

    #[test]
    fn one_sample_decides_about_thousands() {
        assert!(run(10_240, &[], 1).blocked.is_empty());
        let seen = run(10_240, &ips(10_240), 5);
        assert_eq!(seen.blocked.len(), 10_240);
        assert_eq!(seen.tried.len(), SAMPLE);
    }

    #[test]
    fn blocked_range_takes_no_other_address_along() {
        let seen = run(200, &ips(40), 90);
        assert_eq!(seen.blocked, ips(40));
        assert_eq!(seen.tried.len(), 200);
    }
}
