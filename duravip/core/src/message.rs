//! The protocol's messages. Heartbeats and acknowledgements carry only versions, so their size does not
//! depend on the number of addresses; tables and reports are sent only to members that lack them.
//!
//! Wire format: postcard, which identifies fields and variants by their order. New variants go to the end,
//! with a new version of the envelope. A new field goes to the end of a message's last structure: earlier
//! releases ignore what follows the fields that they know, and [`or_default`] reads their shorter messages.
//! Times are durations, never points in time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::config::CheckRank;
use crate::electorate::Electorate;
use crate::ids::{ConfigId, FencingNumber, Incarnation, MemberId, Term, Version};
use crate::table::TableUpdate;

/// The group that a message belongs to: the whole cluster, or a partition of it that serves without a quorum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum GroupId {
    /// All voters of the cluster.
    Cluster,
    /// The partition with this number, a hash of its members.
    Partition(u64),
}

/// A message. Sender and authentication are in the envelope.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub enum Message {
    Group(GroupId, GroupMessage),
    /// The named incarnation of the sender has ended, and its addresses are off the network. Sent by the
    /// member itself on a planned shutdown, and by its guard after a crash.
    Departed(Incarnation),
    /// The members that the sender hears, as in OSPF's hello. Sent while the cluster has no leader and
    /// partitions may serve.
    Hello(BTreeSet<MemberId>),
    /// An operator's command, forwarded to the leader, with a number that the reply repeats.
    AdminCommand(u64, AdminCommand),
    AdminReply(u64, AdminReply),
    /// Unknown to the first two releases. Only keys of the configuration that they refuse cause it, or a report that
    /// they do not send.
    Hook(HookMessage),
}

/// The messages about hooks.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum HookMessage {
    /// From the leader: before this version assigned the addresses, all hooks of former owners had ended. If it is
    /// lost, the owner only repeats its hooks once more than necessary.
    HandedOver(Version, Vec<IpAddr>),
    /// From a former owner: its required hooks for the addresses have just ended. The reply repeats the serial.
    RanLate(u64, Vec<IpAddr>),
    /// The sender holds these of the addresses, and runs its required hooks again.
    Repeats(u64, Vec<IpAddr>),
    /// From the leader, after an operator's command: forget what has failed.
    Retry,
    /// The same for blocked ports. Sent only to a member that reports some.
    RetryPorts,
}

/// The messages of a group: Raft's elections with a pre-vote phase, heartbeats that grant leases, and table
/// replication.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub enum GroupMessage {
    /// Asks whether the receiver would grant its vote. A candidate needs a quorum of such replies before it
    /// increases the term, so a member that cannot receive does not disturb the others.
    PreVote(Candidacy),
    PreVoteReply {
        round: u64,
        term: u64,
        /// `None`: the vote would be granted.
        rejection: Option<VoteRejection>,
    },
    RequestVote {
        term: u64,
        candidacy: Candidacy,
    },
    /// Grants the vote, and promises not to vote for another candidate for the requested time.
    Vote {
        term: u64,
        table_version: Version,
        /// Leases may run longer than the new leader would assume by default: the voter was released from a
        /// promise to a departed leader, or has served in a partition.
        outstanding_leases: bool,
        /// How long the voter had been free to vote. All leaderships that it has supported ended before.
        /// Unknown to the first release; must stay the last field.
        #[serde(skip_serializing_if = "Duration::is_zero", deserialize_with = "or_default")]
        free_for: Duration,
    },
    Heartbeat(Heartbeat),
    Ack(Ack),
    Table(Term, TableUpdate),
    Report(Term, Arc<Report>),
    /// Reply to a heartbeat of a term that the receiver has left behind: the leader has to run for election
    /// in a higher term.
    StaleTerm {
        term: u64,
    },
}

/// The candidate's part of a vote request.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Candidacy {
    /// Matches replies to requests.
    pub round: u64,
    pub table_version: Version,
    /// The voters that the candidate counts (durable, unlike the table). A voter with an older electorate
    /// adopts this one.
    pub electorate: Electorate,
    pub electorate_version: Version,
    /// Duration of the promise that it asks for.
    pub promise: Duration,
}

/// Why a voter rejects a candidate.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub enum VoteRejection {
    /// The voter is bound by a promise, or quiet after a restart, for this long.
    Wait(Duration),
    /// The candidate's table is older than the voter's.
    StaleTable,
    /// The voter knows a newer electorate, set by this version. A crash may lose tables but not electorates;
    /// the candidate adopts it, as it would have from the leader that created that version.
    NewerElectorate(Electorate, Version),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    pub term: Term,
    /// Counts the leader's heartbeats.
    pub number: u64,
    pub table_version: Version,
    /// The newest version that a quorum has.
    pub commit: Version,
    /// The last acknowledgement that the leader received from this member. The lease runs from the time at
    /// which the member sent it.
    pub last_ack: Option<u64>,
    /// Duration of the lease.
    pub lease: Duration,
    /// Duration of the promise that the member makes by acknowledging, if it is a voter.
    pub promise: Duration,
    /// The newest report of the member that the leader has.
    pub report: u64,
}

/// Acknowledges a heartbeat.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Ack {
    pub term: Term,
    /// The newest heartbeat received.
    pub heartbeat: u64,
    /// Counts the acknowledgements of this incarnation.
    pub number: u64,
    pub progress: Progress,
}

/// How far a member has followed the ownership table.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Progress {
    /// The newest version whose voters and timing are on its disk. `applied` may be ahead of it.
    pub table_version: Version,
    /// The newest version to which it conforms: every address that it holds is its own in this version, all
    /// others are removed from the interfaces.
    pub applied: Version,
    /// The newest version whose assignments are complete here: every address that it owns in this version is
    /// on the network, or reported as unservable.
    pub installed: Version,
    pub report: u64,
    /// It is shutting down.
    pub leaving: bool,
}

impl Progress {
    pub const NONE: Self = Self {
        table_version: Version::ZERO,
        applied: Version::ZERO,
        installed: Version::ZERO,
        report: 0,
        leaving: false,
    };
}

/// What a member can serve. Sent when it changes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Deserialize)]
pub struct Report {
    /// Counts the reports of this incarnation; 0 means none.
    pub number: u64,
    pub config: ConfigId,
    /// Addresses of the table that the member cannot serve.
    pub unservable: BTreeMap<IpAddr, Unservable>,
    pub failed_checks: BTreeSet<String>,
    /// Addresses of the table that the member's own configuration describes differently.
    pub differences: BTreeMap<IpAddr, Difference>,
    /// Addresses that the member can hold, but whose clients it may not reach. Unknown to the first release.
    #[serde(deserialize_with = "or_default")]
    pub impaired: BTreeMap<IpAddr, Impairment>,
    /// Failed checks that do not exclude the member. From here on unknown to the second release.
    #[serde(deserialize_with = "or_default")]
    pub ranking_checks: BTreeMap<String, CheckRank>,
    #[serde(deserialize_with = "or_default")]
    pub hooks: Arc<HookReport>,
    /// Checks of the owner that have not passed since the member got their address, or that do not run there.
    #[serde(deserialize_with = "or_default")]
    pub unproven_checks: BTreeSet<String>,
    /// New checks that have no result yet. From here on unknown to the third release, which takes them for passed.
    #[serde(deserialize_with = "or_default")]
    pub untested_checks: BTreeSet<String>,
    /// All soft checks of the member's addresses, failed or not.
    #[serde(deserialize_with = "or_default")]
    pub soft_weights: BTreeMap<String, u32>,
    /// Addresses whose required hooks have used all attempts here, and have not succeeded since.
    #[serde(deserialize_with = "or_default")]
    pub setbacks: BTreeMap<IpAddr, Setback>,
    /// The differences are those between two configurations, and not between the layers of one.
    #[serde(deserialize_with = "or_default")]
    pub has_other_config: bool,
    /// The checks above that decide only about some addresses. From here on unknown to the fourth release.
    #[serde(deserialize_with = "or_default")]
    pub check_scopes: BTreeMap<String, Arc<BTreeSet<IpAddr>>>,
    /// Every address that has ports, whether the member holds it or not.
    #[serde(deserialize_with = "or_default")]
    pub access: Arc<BTreeMap<IpAddr, Access>>,
}

/// Whether other members got through to the ports of an address when this member last owned it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Access {
    pub reached: BTreeSet<u16>,
    /// A port to which no member got through.
    pub blocked: Option<u16>,
    /// The member holds the address, and the test of this tenure has ended.
    pub is_tested: bool,
}

/// The last tenure in which a member has given an address up. Unlike [`HookStatus::gave_up`], time does not end it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Setback {
    pub failed: FencingNumber,
    /// As in [`Outcome`](crate::Outcome).
    pub is_released: bool,
    /// Nothing on the member can have undone its last success: no restart, and no hook of a release.
    pub is_intact: bool,
}

impl Report {
    /// The number of its entries about single addresses.
    pub fn count_entries(&self) -> usize {
        let of_network = self.unservable.len() + self.impaired.len() + self.access.len();
        let of_checks: usize = self.check_scopes.values().map(|scope| scope.len()).sum();
        of_network + of_checks + self.differences.len() + self.hooks.required.len() + self.setbacks.len()
    }

    /// Whether a check that an address names decides about that address.
    pub fn check_counts(&self, check: &str, address: IpAddr) -> bool {
        self.check_scopes.get(check).is_none_or(|scope| scope.contains(&address))
    }

    /// Whether a check of the owner has yet to pass for an address with these checks.
    pub fn is_unproven(&self, checks: &BTreeSet<String>, address: IpAddr) -> bool {
        checks.intersection(&self.unproven_checks).any(|check| self.check_counts(check, address))
    }

    /// Whether the member lacks the network of an address, or has another fault with it.
    pub fn is_cut_off(&self, address: IpAddr) -> bool {
        matches!(self.impaired.get(&address), Some(Impairment::Silent | Impairment::NoRoute))
            || self.unservable.get(&address).is_some_and(|why| *why != Unservable::Unknown)
    }

    /// Whether the member's agent stops a service of the address, or its interface has only just returned.
    pub fn gives_way(&self, address: IpAddr) -> bool {
        self.impaired.get(&address) == Some(&Impairment::Returned)
    }

    pub(crate) fn blocked_port(&self, address: IpAddr) -> Option<u16> {
        self.access.get(&address)?.blocked
    }

    pub(crate) fn has_blocked_ports(&self) -> bool {
        self.access.values().any(|access| access.blocked.is_some())
    }

    /// Whether it says anything about hooks, or about checks that do not exclude.
    pub(crate) fn has_conditions(&self) -> bool {
        !self.ranking_checks.is_empty() || !self.unproven_checks.is_empty() || *self.hooks != HookReport::default()
    }

    /// Whether it has any of the fields that the third release lacks.
    fn has_changes(&self) -> bool {
        let is_empty = self.untested_checks.is_empty() && self.soft_weights.is_empty() && self.setbacks.is_empty();
        !is_empty || self.has_other_config
    }
}

/// Not derived: the fields of a later release are left out only if all that follow are empty, too.
impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let first = (self.number, self.config, &self.unservable, &self.failed_checks, &self.differences);
        let third = (first, &self.impaired, &self.ranking_checks, &self.hooks, &self.unproven_checks);
        let fourth = (third, &self.untested_checks, &self.soft_weights, &self.setbacks, self.has_other_config);
        if !self.check_scopes.is_empty() || !self.access.is_empty() {
            (fourth, &self.check_scopes, &self.access).serialize(serializer)
        } else if self.has_changes() {
            fourth.serialize(serializer)
        } else if self.has_conditions() {
            third.serialize(serializer)
        } else if !self.impaired.is_empty() {
            (first, &self.impaired).serialize(serializer)
        } else {
            first.serialize(serializer)
        }
    }
}

/// The state of a member's hooks.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct HookReport {
    /// Every address that has required hooks, whether the member holds it or not.
    pub required: BTreeMap<IpAddr, HookStatus>,
    /// Hooks of any kind whose last run has failed, for people.
    pub failures: Vec<(IpAddr, String)>,
}

/// The required hooks of one address on one member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct HookStatus {
    pub stage: HookStage,
    /// All attempts of `acquired` have failed, so another member should try.
    pub gave_up: bool,
    /// The last tenure in which `acquired` has succeeded.
    pub succeeded: FencingNumber,
}

impl HookStatus {
    /// Adds another table of hooks of the same address.
    pub(crate) fn merge(&mut self, other: Self) {
        self.stage = self.stage.max(other.stage);
        self.gave_up |= other.gave_up;
        self.succeeded = self.succeeded.min(other.succeeded);
    }
}

/// Of the stages of several hooks, the last in this order counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum HookStage {
    /// A planned release is complete, and no call of this or an earlier owner can still land.
    HandedOver,
    /// There is nothing to wait for.
    Idle,
    Ready,
    Starting,
    Failing,
    /// The hooks of a planned release run.
    Ending,
}

impl HookStage {
    /// Whether the next owner has to wait. The member reports such a stage from the acquisition on, so that no
    /// acknowledgement of the release can overtake it.
    pub(crate) fn delays_successor(self) -> bool {
        self > Self::Idle
    }
}

/// Reads the last field of a message, which messages of earlier releases lack.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// Why a member that can hold an address may not reach its clients. A member without an impairment gets the
/// address; if there is none, the one with the least does. In the order of severity; the last two
/// concern only the owner, and no other member could do better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, derive_more::Display)]
pub enum Impairment {
    /// Its interface has come back, and has not been up for `mature` yet. Or its agent stops a service.
    #[display("its interface has been up only for a moment, or its agent stops a service")]
    Returned,
    /// It may not send announcements, so clients keep the previous owner's hardware address for a while.
    #[display("it may not send announcements (CAP_NET_RAW)")]
    Unannounced,
    /// No host answers on the interface.
    #[display("no host answers on its interface")]
    Silent,
    /// The node has neither an address nor a route in the network of the address, so replies do not arrive.
    #[display("it has no address in that network, and no route to it")]
    NoRoute,
    /// The network drops frames from the address, and carries those of the node's own.
    #[display("the network drops what it sends from there (port security, ARP inspection)")]
    Filtered,
    /// Another host answers for the address, too.
    #[display("another host answers for the address, too")]
    Shared,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, derive_more::Display)]
pub enum Unservable {
    /// Its configuration lacks the address.
    #[display("its configuration does not have it")]
    Unknown,
    #[display("the interface is missing or down")]
    NoInterface,
    /// The interface has no address of the same family.
    #[display("the interface has no address of that family")]
    NoSubnet,
    /// It is a primary address of the node itself.
    #[display("it is the node's own address")]
    OwnAddress,
    /// The kernel rejected it.
    #[display("its kernel refused it")]
    Refused,
    /// A host outside the cluster answers for it.
    #[display("another host answers for it")]
    Conflict,
}

/// How two members' configurations differ on an address.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Difference {
    /// In its services: UNSAFE, still managed.
    Services,
    /// In its name: BROKEN, and not assigned if the layers of one configuration differ.
    Name,
    /// In the preferred member: assigned as if there were no preference.
    Preference,
}

/// An operator's command.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum AdminCommand {
    /// Moves an address and pins it.
    Move(IpAddr, MemberId),
    /// Removes the pin of an address.
    Unpin(IpAddr),
    /// Moves all addresses away from a member.
    Drain(MemberId),
    /// Makes a drained member eligible again.
    Undrain(MemberId),
    /// Rebalances now.
    Rebalance,
    /// Assigns an address although a host outside the cluster answers for it.
    Take(IpAddr),
    /// Makes all owners announce their addresses.
    Announce,
}

/// The result of a command.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum AdminReply {
    /// The command takes effect with this version of the table.
    Done(Version),
    Refused(String),
    NoLeader,
}
