//! What the daemon can ask a member.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::Member;
use crate::assign::{ClusterState, Eligibility};
use crate::config::Placement;
use crate::explain::{self, Change, Explanation, Problem};
use crate::ids::{ConfigId, Incarnation, MemberId, Term, Version};
use crate::message::Report;
use crate::table::Table;
use crate::time::Time;

/// The table's version, and the report numbers of the leader and of the other members.
pub type KnownVersions = (Version, u64, Vec<(MemberId, u64)>);

/// Queries that evaluate the assignment return `None` unless this member leads.
impl Member {
    pub fn id(&self) -> MemberId {
        self.me
    }

    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The table in use.
    pub fn table(&self) -> &Table {
        &self.active().table
    }

    /// The newest version known to be committed.
    pub fn commit(&self) -> Version {
        self.active().commit
    }

    pub fn leadership(&self) -> Option<Term> {
        self.active().leadership()
    }

    /// The end of the lease, unless it has expired.
    pub fn lease(&self) -> Option<Time> {
        (!self.lease_expired && self.lease != Time::ZERO).then_some(self.lease)
    }

    /// The members of the partition in which it serves without a quorum. An address may then have two owners.
    pub fn partition(&self) -> Option<&BTreeSet<MemberId>> {
        self.partition.group().map(|group| &group.table.header.electorate.voters)
    }

    /// All addresses that it holds, including those being added or removed.
    pub fn held(&self) -> impl ExactSizeIterator<Item = IpAddr> {
        self.held.addresses()
    }

    pub fn explain(&self, now: Time, address: IpAddr) -> Option<Explanation> {
        let (state, units) = self.cluster_state(now)?;
        explain::explain(&state, &units, address)
    }

    pub fn explain_all(&self, now: Time) -> Option<Vec<Explanation>> {
        let (state, units) = self.cluster_state(now)?;
        Some(explain::explain_all(&state, &units))
    }

    /// The configuration that each member has reported.
    pub fn configurations(&self) -> Option<BTreeMap<MemberId, ConfigId>> {
        let mut reported = self.active().leader()?.configurations();
        reported.insert(self.me, self.config.id);
        Some(reported)
    }

    /// Members that acknowledge heartbeats and do not get tables: long messages do not reach them.
    pub fn deaf_members(&self) -> Vec<MemberId> {
        self.active().leader().map(|leader| leader.deaf_members()).unwrap_or_default()
    }

    pub fn problems(&self, now: Time) -> Option<BTreeMap<IpAddr, Problem>> {
        let (state, _) = self.cluster_state(now)?;
        Some(explain::problems(&state))
    }

    /// The versions behind [`Member::problems`]: while they do not change, no new problem arises.
    pub fn known_versions(&self) -> Option<KnownVersions> {
        let group = self.active();
        Some((group.table.version, self.report.number, group.leader()?.reports()))
    }

    /// Whether every address has its target owner, the table is committed, and nothing is in transit.
    pub fn is_converged(&self, now: Time) -> Option<bool> {
        let group = self.active();
        let (state, units) = self.cluster_state(now)?;
        let leader = group.leader()?;
        let busy = leader.has_pending_work(group.commit, &group.table);
        Some(!busy && explain::is_converged(&state, &units, leader.is_rebalancing(&group.table)))
    }

    /// How well a member can serve an address; if it can serve that well, the unit that the address leads.
    pub fn eligibility(&self, now: Time, member: MemberId, address: IpAddr) -> Option<Eligibility> {
        let (state, units) = self.cluster_state(now)?;
        let status = state.members.iter().find(|status| status.id == member)?;
        Some(match (state.eligibility(status, address), units.binary_search_by_key(&address, |unit| unit.primary)) {
            (Eligibility::Eligible, Ok(unit)) => state.weakest(status, &units[unit]).1,
            (own, _) => own,
        })
    }

    /// Whether this member has installed the address, or is acquiring it.
    pub fn holds(&self, address: IpAddr) -> bool {
        self.held.is_kept(address)
    }

    /// The addresses that only a check could keep this member from serving. Addresses that share an owner move together,
    /// so none of them counts if clients would not reach one of them here.
    pub fn servable(&self) -> BTreeSet<IpAddr> {
        let vips = &self.config.spec.vips;
        let primary = |address: &IpAddr| match vips[address].placement {
            Placement::Follows(primary) => primary,
            _ => *address,
        };
        let ownable: Vec<IpAddr> = vips.keys().copied().filter(|address| self.may_own(*address)).collect();
        let is_dark = |address: IpAddr| self.report.blocked_port(address).is_some() || self.report.is_cut_off(address);
        let dark: BTreeSet<IpAddr> = ownable.iter().filter(|address| is_dark(**address)).map(primary).collect();
        ownable.into_iter().filter(|address| !dark.contains(&primary(address))).collect()
    }

    /// Whether nothing but a check could exclude this member from the address.
    fn may_own(&self, address: IpAddr) -> bool {
        let is_draining = self.leaving || self.table().header.admin.drained.contains(&self.me);
        let is_servable = self.config.allows(self.me, address) && !self.report.unservable.contains_key(&address);
        is_servable && !is_draining && self.lease().is_some()
    }

    /// The current report, sent or not.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Which addresses would move if a member were lost.
    pub fn simulate_loss(&self, now: Time, lost: MemberId) -> Option<Vec<Change>> {
        let (state, units) = self.cluster_state(now)?;
        Some(explain::after_loss(&state, &units, lost))
    }

    pub(super) fn cluster_state(&self, now: Time) -> Option<(ClusterState<'_>, Arc<Vec<crate::assign::Unit>>)> {
        let group = self.active();
        group.leader()?.cluster_state(now, self.me, &group.table)
    }
}
