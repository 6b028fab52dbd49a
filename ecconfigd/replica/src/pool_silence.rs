//! For how long the members of pools have been silent.
//!
//! The time runs only while it is evidence that a machine is gone. So it begins anew under each leader, and after each
//! [`Outage`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::entry::{NodeName, PoolMemberRecord, PoolRecord};
use crate::state::View;
use crate::verdict::evidence::{Contacts, SILENT_AFTER};

/// After a longer gap between two rounds, this server has stalled, and could hear nothing.
const MAX_STEP: Duration = Duration::from_secs(15);

/// The time for a member whose address a later one has got. Until then, its entry sends requests to that other machine.
const REPLACED_AFTER: Duration = Duration::from_secs(10);

/// The time that agents get to connect again after an outage. They pause for up to ten seconds between two attempts.
const RECONNECT_TIME: Duration = Duration::from_secs(20);

/// After so long a silence, the machines behind an intermediary are more probably gone than cut off.
const LONGEST_OUTAGE: Duration = Duration::from_secs(24 * 60 * 60);

/// A sign that the way to the servers has failed, and not the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outage {
    /// Several members have enrolled through this address, and all of them are silent.
    Intermediary(IpAddr),
    /// Most nodes outside of the member's pool are silent.
    Network,
}

#[derive(Default)]
pub(crate) struct Silences {
    /// By member: no silence counts before this time.
    counted_from: BTreeMap<NodeName, Instant>,
    updated: Option<Instant>,
}

impl Silences {
    /// Returns the members whose time is over, by pool.
    pub(crate) fn expired(
        &mut self,
        view: &View,
        contacts: &Contacts,
        now: Instant,
    ) -> BTreeMap<String, Vec<NodeName>> {
        let step = self.updated.replace(now).map_or(Duration::ZERO, |last| now - last);
        self.counted_from.retain(|node, _| view.pool_members.contains_key(node));
        let outages = outages(view, contacts);

        let mut expired: BTreeMap<String, Vec<NodeName>> = BTreeMap::new();
        for pool in view.pools.values() {
            let limit = Duration::from_millis(pool.terms.silence_ms);
            for member in view.members_of_pool(&pool.name) {
                let counted_from = self.counted_from.entry(member.node.clone()).or_insert(now);
                if outages.contains_key(&member.node) {
                    *counted_from = now + RECONNECT_TIME;
                } else if step > MAX_STEP {
                    *counted_from += step;
                }
                let heard = contacts.ago.get(&member.node).and_then(|unheard| now.checked_sub(*unheard));
                *counted_from = heard.unwrap_or(*counted_from).max(*counted_from);
                let counted = now.saturating_duration_since(*counted_from);
                if counted >= limit || (counted >= REPLACED_AFTER && is_replaced(view, member)) {
                    expired.entry(pool.name.clone()).or_default().push(member.node.clone());
                }
            }
        }
        expired
    }
}

/// Returns the silent members whose silence is no evidence that they are gone.
pub(crate) fn outages(view: &View, contacts: &Contacts) -> BTreeMap<NodeName, Outage> {
    let mut outages = BTreeMap::new();
    for pool in view.pools.values() {
        let heard = heard_nodes(pool, contacts);
        let intermediaries = silent_intermediaries(view, &heard);
        let has_network_failed = are_most_others_silent(view, &pool.name, contacts, &heard);
        for member in view.members_of_pool(&pool.name).filter(|member| !heard.contains(&member.node)) {
            let is_recent = contacts.ago.get(&member.node).is_none_or(|unheard| *unheard < LONGEST_OUTAGE);
            if let Some(address) = member.intermediary.filter(|address| is_recent && intermediaries.contains(address)) {
                outages.insert(member.node.clone(), Outage::Intermediary(address));
            } else if has_network_failed {
                outages.insert(member.node.clone(), Outage::Network);
            }
        }
    }
    outages
}

/// An outage has to show before the pool's time is over.
fn heard_nodes<'a>(pool: &PoolRecord, contacts: &'a Contacts) -> BTreeSet<&'a NodeName> {
    let silent_after = SILENT_AFTER.min(Duration::from_millis(pool.terms.silence_ms) / 2);
    contacts.ago.iter().filter(|(_, unheard)| **unheard <= silent_after).map(|(node, _)| node).collect()
}

/// Returns the intermediaries with several members, of any pools, that are all silent.
fn silent_intermediaries(view: &View, heard: &BTreeSet<&NodeName>) -> BTreeSet<IpAddr> {
    let mut behind: BTreeMap<IpAddr, Vec<&NodeName>> = BTreeMap::new();
    for member in view.pool_members.values() {
        if let Some(address) = member.intermediary {
            behind.entry(address).or_default().push(&member.node);
        }
    }
    behind.retain(|_, members| members.len() > 1 && !members.iter().any(|node| heard.contains(node)));
    behind.into_keys().collect()
}

/// Whether a later member has the same address. Any number of nodes may share the loopback address.
fn is_replaced(view: &View, member: &PoolMemberRecord) -> bool {
    let joined = |node: &NodeName| view.nodes.get(node).map(|record| record.joined_time_ms);
    let mut sharing = view.pool_members.values().filter(|other| other.address == member.address);
    !member.address.is_loopback() && sharing.any(|other| joined(&other.node) > joined(&member.node))
}

/// Only nodes count whose agents are known. The silent members of another pool count only if none of its members is heard.
/// Otherwise two pools that shrink together would keep each other's members for ever.
fn are_most_others_silent(view: &View, pool: &str, contacts: &Contacts, heard_nodes: &BTreeSet<&NodeName>) -> bool {
    let heard_members = view.pool_members.values().filter(|member| heard_nodes.contains(&member.node));
    let heard_pools: BTreeSet<&str> = heard_members.map(|member| member.pool.as_str()).collect();
    let mut heard = 0;
    let mut silent = 0;
    for node in view.nodes.keys() {
        let own_pool = view.pool_members.get(node).map(|member| member.pool.as_str());
        let is_known = contacts.ago.contains_key(node) || view.declarations.contains_key(node);
        if own_pool == Some(pool) || !is_known {
            continue;
        }
        if heard_nodes.contains(node) {
            heard += 1;
        } else if own_pool.is_none_or(|other| !heard_pools.contains(other)) {
            silent += 1;
        }
    }
    silent > heard
}
