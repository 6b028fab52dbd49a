//! The core's configuration, validated once: addresses and where they may be placed, members with their
//! weights, and the protocol's timing. The daemon translates `duravip.toml` and `cluster.toml` into it; the
//! core reads no files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::hook_spec::HookConfig;
use crate::ids::{ConfigId, MemberId};

/// Twice the number of members that one network segment is designed for. The assignment stores sets of
/// members in the bits of a word.
pub const MAX_MEMBERS: usize = 64;

/// A member's configuration.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    pub id: ConfigId,
    pub timing: Timing,
    /// The part that is replicated with the table.
    pub spec: Spec,
    /// This member is a witness from another subcluster. It knows who the members are, but neither their
    /// addresses nor their timing; it therefore reports no configuration, and leads only until a regular
    /// member can take over.
    pub external_witness: bool,
    /// Addresses that only the files of other members have. This member knows them, so that the table does
    /// not depend on who leads, and reports that it cannot serve them.
    pub remote_vips: BTreeSet<IpAddr>,
    pub hooks: Arc<HookConfig>,
    /// The checks whose failure ranks this member lower. Any other one excludes it.
    pub ranking_checks: BTreeMap<String, CheckRank>,
    /// Set if the configuration `id` no longer has this member: the members that it has. The other fields are then those
    /// of the last one with this member, which hands the lead to a successor.
    pub successors: Option<BTreeSet<MemberId>>,
}

/// What the failure of a check means, if it does not exclude the member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum CheckRank {
    /// The members whose failed soft checks weigh least get the address.
    Soft(u32),
    /// The service has failed while the member owned the address. It gets it only if no other one can.
    Owner,
}

/// The input of the assignment. It is replicated with the table, so that a leader or owner does not depend on
/// its own files.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Spec {
    /// Members, including witnesses.
    pub members: BTreeMap<MemberId, MemberSpec>,
    pub vips: BTreeMap<IpAddr, VipSpec>,
    pub no_quorum: NoQuorum,
    /// How long a member must have been alive before addresses are moved back to it.
    pub mature: Duration,
    /// Whether addresses move back automatically.
    pub rebalance: Rebalance,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct MemberSpec {
    pub name: String,
    /// Its share of the addresses, relative to the other members.
    pub weight: u32,
    pub labels: BTreeSet<String>,
    /// It votes and never owns an address.
    pub witness: bool,
}

/// A virtual address.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct VipSpec {
    pub name: Option<String>,
    pub placement: Placement,
    /// Labels that its owner must have, all of them.
    pub labels: BTreeSet<String>,
    /// Health checks that its owner must pass.
    pub checks: BTreeSet<String>,
    /// The services that use it.
    pub services: BTreeSet<String>,
}

/// What determines the owner of an address.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum Placement {
    /// Load balancing alone.
    #[default]
    Elected,
    /// This member whenever it is eligible, otherwise load balancing.
    Preferred(MemberId),
    /// The owner of this address, which must not follow another one itself.
    Follows(IpAddr),
}

impl Placement {
    pub(crate) fn differs_in_preference(self, other: Self) -> bool {
        matches!((self, other), (Self::Preferred(mine), Self::Preferred(theirs)) if mine != theirs)
    }
}

/// What a partition without a quorum does.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum NoQuorum {
    /// Only a quorum serves.
    #[default]
    Stop,
    /// Every partition serves; an address may have two owners.
    Serve,
    /// For two members: the one that still reaches the network takes over addresses that no other host
    /// answers for.
    Probe,
}

/// Whether addresses move back automatically.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum Rebalance {
    /// After `mature`, in batches.
    #[default]
    Auto,
    /// Only on an operator's command.
    Manual,
}

/// The protocol's timing parameters. The promise P is always half the lease L: with that fixed ratio, the
/// longer of two timings is longer in every respect, and a leader that does not know which of them was in
/// effect waits for the longer one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Timing {
    lease: Duration,
    heartbeat: Duration,
    removal: Duration,
}

/// Timing for which the protocol's guarantees do not hold.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum TimingError {
    /// Too few heartbeats fit into a promise: a single delayed packet would depose the leader.
    #[error("heartbeat {heartbeat:?} is not under a sixth of the lease {lease:?}")]
    HeartbeatTooLong { heartbeat: Duration, lease: Duration },
    /// Scheduling jitter alone would expire a shorter lease.
    #[error("a lease of {0:?} is not between 40ms and 60s")]
    Lease(Duration),
    /// A zero interval would send heartbeats without pause.
    #[error("a heartbeat of {0:?} is under 1ms")]
    HeartbeatTooShort(Duration),
}

impl Timing {
    /// Takes the lease L, the heartbeat interval h, and the time budget U for removing addresses from an
    /// interface.
    pub fn new(lease: Duration, heartbeat: Duration, removal: Duration) -> Result<Self, TimingError> {
        if lease < Duration::from_millis(40) || lease > Duration::from_secs(60) {
            return Err(TimingError::Lease(lease));
        }
        if heartbeat < Duration::from_millis(1) {
            return Err(TimingError::HeartbeatTooShort(heartbeat));
        }
        if heartbeat * 6 >= lease {
            return Err(TimingError::HeartbeatTooLong { heartbeat, lease });
        }
        Ok(Self { lease, heartbeat, removal })
    }

    /// L: how long an owner may use its addresses, counted from the sending of the acknowledgement that the
    /// lease is based on.
    pub fn lease(self) -> Duration {
        self.lease
    }

    /// P: how long a voter grants no vote to another candidate after it acknowledged a heartbeat.
    pub fn promise(self) -> Duration {
        self.lease / 2
    }

    /// h: the interval between heartbeats.
    pub fn heartbeat(self) -> Duration {
        self.heartbeat
    }

    /// Bound on the clock drift over a lease: the rates of two clocks are assumed to be within 0.1 % of each
    /// other; doubled for safety.
    pub fn clock_drift(self) -> Duration {
        self.lease / 500
    }

    /// U: how long the removal of addresses may take after the end of a lease.
    pub fn removal(self) -> Duration {
        self.removal
    }

    /// A member that has sent no acknowledgement for this long holds no address any more: its lease has
    /// expired and the removal has finished.
    pub fn release_bound(self) -> Duration {
        self.lease + self.clock_drift() + self.removal
    }

    /// The same bound for members that a new leader has not heard, counted from its election: leases of its
    /// predecessor run L − P beyond the promise that the election had to wait for.
    pub fn inherited_release_bound(self) -> Duration {
        self.lease - self.promise() + self.clock_drift() + self.removal
    }

    /// The larger value of each parameter: covers leases granted with either timing.
    pub fn elementwise_max(self, other: Self) -> Self {
        Self {
            lease: self.lease.max(other.lease),
            heartbeat: self.heartbeat.max(other.heartbeat),
            removal: self.removal.max(other.removal),
        }
    }
}

/// Why the core rejects a configuration.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum ConfigError {
    /// More members than the assignment's bit sets hold.
    #[error("{0} members are more than {MAX_MEMBERS}")]
    TooManyMembers(usize),
    /// The hashes of two names collide.
    #[error("the names {0} and {1} have the same member id; rename one of them")]
    IdCollision(String, String),
    /// The followed address is unknown or follows another one itself.
    #[error("{0} follows {1}, which is not an address that is placed by itself")]
    Follow(IpAddr, IpAddr),
    /// Probing tells a dead peer from a cut link only with two voters. The opposite check, that two members
    /// must choose a policy, is made where the file is read.
    #[error("no_quorum = \"probe\" is for two voters, and there are {0}")]
    Probe(usize),
}

impl Config {
    /// The configuration of a witness from another subcluster. `longest` is the longest timing allowed:
    /// without the members' own timing, the witness must stay quiet after a restart for as long as any
    /// promise of its previous incarnation can last.
    pub fn for_external_witness(
        id: ConfigId,
        longest: Timing,
        members: BTreeMap<MemberId, MemberSpec>,
    ) -> Result<Self, ConfigError> {
        let spec = Spec { members, ..Spec::default() };
        Ok(Self { external_witness: true, ..Self::new(id, longest, spec)? })
    }

    /// Validates what the document schema cannot express.
    pub fn new(id: ConfigId, timing: Timing, spec: Spec) -> Result<Self, ConfigError> {
        if spec.members.len() > MAX_MEMBERS {
            return Err(ConfigError::TooManyMembers(spec.members.len()));
        }
        if spec.no_quorum == NoQuorum::Probe && spec.members.len() > 2 {
            return Err(ConfigError::Probe(spec.members.len()));
        }
        for (address, vip) in &spec.vips {
            if let Placement::Follows(target) = vip.placement {
                let placed = spec.vips.get(&target).map(|target| target.placement);
                if placed.is_none() || matches!(placed, Some(Placement::Follows(_))) {
                    return Err(ConfigError::Follow(*address, target));
                }
            }
        }
        Ok(Self {
            id,
            timing,
            spec,
            external_witness: false,
            remote_vips: BTreeSet::new(),
            hooks: Arc::default(),
            ranking_checks: BTreeMap::new(),
            successors: None,
        })
    }

    /// Whether this member's own layers have the address.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.spec.vips.contains_key(&address) && !self.remote_vips.contains(&address)
    }

    /// Whether this member's own layers have the address, and it has the address's labels.
    pub(crate) fn allows(&self, me: MemberId, address: IpAddr) -> bool {
        let both = self.spec.members.get(&me).zip(self.spec.vips.get(&address));
        self.has_address(address) && both.is_some_and(|(member, vip)| vip.labels.is_subset(&member.labels))
    }

    /// The checks that this member's own addresses name.
    pub(crate) fn used_checks(&self) -> BTreeSet<String> {
        let own = self.spec.vips.iter().filter(|(address, _)| !self.remote_vips.contains(address));
        let names: BTreeSet<&String> = own.flat_map(|(_, vip)| &vip.checks).collect();
        names.into_iter().cloned().collect()
    }
}

/// Maps members to the ids derived from their names; fails if two names have the same id.
pub fn number_members(
    members: impl IntoIterator<Item = MemberSpec>,
) -> Result<BTreeMap<MemberId, MemberSpec>, ConfigError> {
    let mut numbered: BTreeMap<MemberId, MemberSpec> = BTreeMap::new();
    for member in members {
        let id = MemberId::from_name(&member.name);
        if let Some(other) = numbered.get(&id)
            && other.name != member.name
        {
            return Err(ConfigError::IdCollision(other.name.clone(), member.name));
        }
        numbered.insert(id, member);
    }
    Ok(numbered)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn unsafe_timings_are_rejected() {
        let ms = Duration::from_millis;
        let timing = |h, l| Timing::new(ms(l), ms(h), ms(20));
        for (h, l) in [(25, 200), (50, 303), (10, 80), (40, 300), (6, 40)] {
            assert!(timing(h, l).is_ok(), "{h} {l}");
        }
        assert!(matches!(timing(100, 300), Err(TimingError::HeartbeatTooLong { .. })));
        assert!(matches!(timing(50, 300), Err(TimingError::HeartbeatTooLong { .. })), "exactly a sixth");
        assert!(matches!(timing(5, 39), Err(TimingError::Lease(_))));
        assert!(matches!(timing(0, 300), Err(TimingError::HeartbeatTooShort(_))));
    }

    #[test]
    fn elementwise_max_covers_both_timings() {
        let a = Timing::new(Duration::from_millis(200), Duration::from_millis(25), Duration::from_millis(20)).unwrap();
        let b = Timing::new(Duration::from_millis(300), Duration::from_millis(20), Duration::from_millis(5)).unwrap();
        let both = a.elementwise_max(b);
        for one in [a, b] {
            assert!(both.release_bound() >= one.release_bound());
            assert!(both.inherited_release_bound() >= one.inherited_release_bound());
            assert!(both.promise() >= one.promise());
        }
    }

    #[test]
    fn following_a_follower_is_rejected() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let follows = |target| VipSpec { placement: Placement::Follows(target), ..VipSpec::default() };
        let timing = Timing::new(Duration::from_millis(300), Duration::from_millis(40), Duration::ZERO).unwrap();
        let mut spec = Spec::default();
        spec.vips.insert(address(1), VipSpec::default());
        spec.vips.insert(address(2), follows(address(1)));
        assert!(Config::new(ConfigId::NONE, timing, spec.clone()).is_ok());
        spec.vips.insert(address(3), follows(address(2)));
        assert_eq!(Config::new(ConfigId::NONE, timing, spec), Err(ConfigError::Follow(address(3), address(2))));
    }
}
