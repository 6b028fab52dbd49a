//! For how long the members of pools have been silent.
//!
//! The time runs only while it is evidence that a machine is gone. So it begins anew under each leader, and stands still
//! while most nodes outside of the pool are silent too: then the network has probably failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::applied::{Contacts, SILENT_AFTER};
use crate::entry::{NodeName, PoolMemberRecord};
use crate::state::View;

/// The most time that one round adds. After a longer gap this server has stalled, and could hear nothing.
const MAX_STEP: Duration = Duration::from_secs(15);

/// The time for a member whose address a later one has got. Until then, its entry sends requests to that other machine.
const REPLACED_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Silences {
    counted: BTreeMap<NodeName, Duration>,
    updated: Option<Instant>,
}

impl Silences {
    /// Counts the time since the last call. Returns the members whose time is over, by pool.
    pub(super) fn expired(
        &mut self,
        view: &View,
        contacts: &Contacts,
        now: Instant,
    ) -> BTreeMap<String, Vec<NodeName>> {
        let step = self.updated.replace(now).map_or(Duration::ZERO, |last| now - last);
        self.counted.retain(|node, _| view.pool_members.contains_key(node));

        let mut expired: BTreeMap<String, Vec<NodeName>> = BTreeMap::new();
        for pool in view.pools.values() {
            let limit = Duration::from_millis(pool.terms.silence_ms);
            let runs =
                step <= MAX_STEP && !are_most_others_silent(view, &pool.name, contacts, SILENT_AFTER.min(limit / 2));
            for member in view.members_of_pool(&pool.name) {
                let unheard = contacts.ago.get(&member.node).copied().unwrap_or(Duration::MAX);
                let counted = self.counted.entry(member.node.clone()).or_default();
                *counted = unheard.min(if runs { *counted + step } else { *counted });
                if *counted >= limit || (*counted >= REPLACED_AFTER && is_replaced(view, member)) {
                    expired.entry(pool.name.clone()).or_default().push(member.node.clone());
                }
            }
        }
        expired
    }
}

/// Whether a later member has the same address. Any number of nodes may share the loopback address.
fn is_replaced(view: &View, member: &PoolMemberRecord) -> bool {
    let joined = |node: &NodeName| view.nodes.get(node).map(|record| record.joined_time_ms);
    let mut sharing = view.pool_members.values().filter(|other| other.address == member.address);
    !member.address.is_loopback() && sharing.any(|other| joined(&other.node) > joined(&member.node))
}

/// Only nodes count whose agents are known. The silent members of another pool count only if none of its members is heard.
/// Otherwise two pools that shrink together would keep each other's members for ever.
fn are_most_others_silent(view: &View, pool: &str, contacts: &Contacts, silent_after: Duration) -> bool {
    let is_heard = |node: &NodeName| contacts.ago.get(node).is_some_and(|unheard| *unheard <= silent_after);
    let heard_members = view.pool_members.values().filter(|member| is_heard(&member.node));
    let heard_pools: BTreeSet<&str> = heard_members.map(|member| member.pool.as_str()).collect();
    let mut heard = 0;
    let mut silent = 0;
    for node in view.nodes.keys() {
        let own_pool = view.pool_members.get(node).map(|member| member.pool.as_str());
        let is_known = contacts.ago.contains_key(node) || view.declarations.contains_key(node);
        if own_pool == Some(pool) || !is_known {
            continue;
        }
        if is_heard(node) {
            heard += 1;
        } else if own_pool.is_none_or(|other| !heard_pools.contains(other)) {
            silent += 1;
        }
    }
    silent > heard
}
