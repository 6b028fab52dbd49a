//! The invariants of the protocol, one per file; `covered` and `minimal_moves` apply once the cluster has
//! settled.

mod committed;
mod covered;
mod exclusive;
mod minimal_moves;
mod never_dark;
mod one_table;
mod undisturbed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) use self::minimal_moves::Owners;
use crate::{Electorate, Member, MemberId, Table, Version};

/// Checks the invariants during a simulation.
#[derive(Default)]
pub(crate) struct Checker {
    pub(crate) violations: Vec<String>,
    /// Two owners are allowed (`no_quorum = "serve"`).
    pub(crate) overlap_allowed: bool,
    pub(crate) overlaps: u64,
    /// Total number of addresses added and removed.
    pub(crate) changes: u64,
    pub(crate) changed: BTreeSet<(usize, IpAddr)>,
    /// The owners that must not release their addresses during a change.
    pub(crate) undisturbed: Owners,
    contents: BTreeMap<Version, u64>,
    acted: BTreeMap<(IpAddr, Version), usize>,
    newest: BTreeMap<MemberId, Version>,
    electorates: BTreeMap<Version, Electorate>,
}

impl Checker {
    pub(crate) fn violated(&mut self, now_us: u64, what: String) {
        self.violations.push(format!("at {} ms: {what}", now_us / 1000));
    }

    pub(crate) fn table_received(&mut self, node: usize, table: &Table) {
        self.note_newest(node, table);
    }

    /// The member has survived the persist step with this table. A member that crashes there has sent its
    /// content to no other member.
    pub(crate) fn table_kept(&mut self, node: usize, table: &Table) {
        self.same_content(node, table);
    }

    pub(crate) fn acquiring(&mut self, now_us: u64, node: usize, core: &Member, addresses: &[IpAddr]) {
        self.one_actor(now_us, node, &core.cluster.table, addresses);
        self.acquired_after_commit(now_us, node, core, addresses);
    }
}
