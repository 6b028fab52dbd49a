//! The core's input and output. The daemon's loop reads the clock once, passes one event, and executes the
//! returned actions in their order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::check_record::CheckResult;
use crate::config::{Config, Timing};
use crate::electorate::Electorate;
use crate::hook_spec::HookAction;
use crate::ids::{Incarnation, MemberId, Term, Version};
use crate::message::{Access, AdminCommand, AdminReply, Impairment, Message, Unservable};
use crate::table::AdminState;
use crate::time::Time;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub enum Event {
    /// The deadline returned by `wake_at` has passed.
    Tick,
    /// An authenticated message, with the sender and its incarnation.
    Message(MemberId, Incarnation, Message),
    Config(Arc<Config>),
    /// The addresses are on the network.
    Installed(Vec<IpAddr>),
    /// The addresses are off the network: this node no longer answers for them.
    Removed(Vec<IpAddr>),
    /// The kernel rejected the addresses; they are off the network.
    InstallFailed(Vec<IpAddr>),
    /// Another program removed the addresses from the interface.
    Lost(Vec<IpAddr>),
    /// For each address, whether another host answers for it. Results of one request come in one event: each
    /// event may cause a scan of the table.
    Probed(Vec<(IpAddr, bool)>),
    /// Another host has announced addresses that are installed here.
    Claimed(Vec<IpAddr>),
    /// The complete set of addresses that cannot be served here, with the reason.
    Unservable(BTreeMap<IpAddr, Unservable>),
    /// The complete set of addresses whose clients this node may not reach, with the reason.
    Impaired(BTreeMap<IpAddr, Impairment>),
    /// For all addresses with ports: whether other members got through to them on this node.
    Access(Arc<BTreeMap<IpAddr, Access>>),
    /// Whether a check passes here. Sent after every run, since the result of a check that the configuration lacks may
    /// be dropped.
    Checked(String, CheckResult),
    /// Whether a check of the owner has passed since this node got its address.
    CheckProven(String, bool),
    /// Another member addresses a later incarnation of this one. The clock was ahead then, and the disk with
    /// the number is lost. All members reject this incarnation until it has a higher number.
    KnownAs(Incarnation),
    /// Only with `no_quorum = "probe"`: the carrier is up, and another station has just answered.
    NetworkAlive,
    /// An operator's command, with a number that its reply repeats.
    AdminCommand(u64, AdminCommand),
    /// An operator's command to go on without the voters that the configuration lacks. `Recovered` answers it.
    Recover,
    /// The operator no longer waits for a recovery.
    AbandonRecovery,
    /// A member has shown that it runs, in another way than by a message. That ends a recovery without it.
    Answered(MemberId),
    /// The run of a hook has ended, with the reason if it has failed.
    HookEnded(u64, Result<(), String>),
    /// Planned shutdown: hand all addresses over.
    Leave,
    /// This state of a `Persist` is on disk.
    Persisted(Arc<HardState>),
}

/// What the daemon has to execute.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub enum Action {
    /// Write the state durably in the background, then report `Persisted`. Of several that wait, only the newest
    /// has to be written.
    Persist(Arc<HardState>),
    /// This member has a new incarnation number. All messages from now on must carry it.
    Incarnation(Incarnation),
    Send(MemberId, Message),
    /// The lease now ends at this time; the kernel's fence must close then.
    Lease(Time),
    /// Add the addresses, announce them, then report `Installed`.
    Install(Vec<IpAddr>),
    /// Remove the addresses, then report `Removed`.
    Remove(Vec<IpAddr>),
    /// Run duplicate address detection for the addresses, then report `Probed`.
    Probe(Vec<IpAddr>),
    /// Repeat the announcements of the addresses.
    Announce(Vec<IpAddr>),
    Hook(HookAction),
    AdminReply(u64, AdminReply),
    /// A recovery has begun a new generation, or has been refused.
    Recovered(Result<(), RecoveryRefusal>),
    /// For the history, metrics and the log.
    Notice(Notice),
    /// The shutdown is complete; the process may exit.
    Left,
}

/// Notable transitions.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Notice {
    Leading(Term),
    SteppedDown(Term),
    Following(Term),
    /// The lease expired without renewal.
    LeaseExpired,
    /// A partition without a quorum serves: an address may have two owners.
    ServingWithoutQuorum(BTreeSet<MemberId>),
    /// The cluster has a leader again, and the partition has dissolved.
    Rejoined,
    /// Two leaders in one term: a majority has lost its disks. Must never occur.
    TwoLeaders(Term),
    /// An operator wants this member tried again: what has failed while it was an owner no longer counts.
    Retrying,
    /// The same for ports that were blocked here.
    RetryingPorts,
    /// A recovery has replaced the voters, and this member is one of the new ones.
    NewGeneration,
    /// A recovery has replaced the voters without this member.
    Superseded,
}

/// The state that must survive a crash; Raft's persistent state without a log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct HardState {
    pub incarnation: Incarnation,
    /// The newest term that this voter has seen.
    pub term: u64,
    pub voted_for: Option<MemberId>,
    pub electorate: Electorate,
    /// The table version that set `electorate`.
    pub electorate_version: Version,
    pub admin: AdminState,
    /// The longest timing by which a promise that may still run was made.
    pub longest_timing: Option<Timing>,
    /// This voter may have voted in any term up to this one. Unknown to the first two releases; must stay the last field.
    #[serde(deserialize_with = "crate::message::or_default")]
    pub reserved_term: u64,
}

/// Why a member does not begin a new generation.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RecoveryRefusal {
    HasLeader(MemberId),
    /// This member has no vote, or is no longer configured.
    NotVoter,
    /// The configuration has all voters.
    NoneLost,
    /// The configuration is older than the table's, so a voter that it lacks may just be new.
    OutdatedConfig,
    /// This lost voter is alive.
    Answers(MemberId),
    Abandoned,
}
