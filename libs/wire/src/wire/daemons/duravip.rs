//! The answers of `duravip`. Members are named by their nodes, and addresses are text.

use std::collections::BTreeMap;
use std::fmt;

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};

use super::present;

/// The answer to `show`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    #[serde(flatten)]
    pub status: Status,
    #[serde(flatten)]
    pub ownership: Ownership,
}

/// The answer to `members`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    #[serde(flatten)]
    pub status: Status,
    pub members: Vec<Member>,
}

/// The state of the member that answers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub node: String,
    pub leader: Option<String>,
    pub term: Option<u64>,
    /// The version of its ownership table.
    pub version: String,
    /// The newest version that a majority has.
    pub committed: String,
    pub configuration: Configuration,
    /// What is left of its lease.
    pub lease_ms: Option<u64>,
    /// Whether the kernel drops traffic without a lease.
    pub fence: bool,
    /// Without a fence: how long addresses stay after their last renewal.
    pub lifetime_s: Option<u64>,
    /// The members that it should hear and does not.
    pub missing: Vec<String>,
    pub two_owners_possible: bool,
    /// The members with which it serves without a majority.
    pub serves_apart_with: Option<Vec<String>>,
    pub stable_s: Stability,
    /// Whether each check passes.
    pub checks: BTreeMap<String, bool>,
    pub warnings: Vec<String>,
    /// How long a sync of its disk takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_us: Option<u64>,
    /// To each member that has answered lately.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub round_trips_us: BTreeMap<String, u64>,
}

/// The configuration that the ownership table follows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    pub revision: u64,
    pub commit: String,
}

/// The seconds since the last change of each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stability {
    pub view: u64,
    pub configuration: u64,
    pub owners: u64,
}

/// All members and addresses. The leader sends this to the member that was asked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ownership {
    /// False while the leader does not answer.
    pub complete: bool,
    /// No address is moving or about to move. Only the leader knows.
    pub at_rest: Option<bool>,
    pub members: Vec<Member>,
    pub vips: Vec<Vip>,
    /// The hooks whose last run has failed on any member, for people.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_hooks: Vec<String>,
}

/// A node that takes part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Member {
    pub name: String,
    pub present: bool,
    pub leader: bool,
    pub voter: bool,
    pub witness: bool,
    pub drained: bool,
    pub weight: u32,
    pub labels: Vec<String>,
    pub departures: u32,
    /// How many it owns.
    pub addresses: u64,
    /// Its revision and commit, if the leader knows them.
    #[serde(deserialize_with = "present")]
    pub configuration: Option<Option<String>>,
    /// It is known only from the configuration, because there has never been a leader. Not part of the JSON.
    #[serde(skip)]
    pub is_only_configured: bool,
}

/// Not derived, because `present` has another position for a member that is only configured.
impl Serialize for Member {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("name", &self.name)?;
        if !self.is_only_configured {
            map.serialize_entry("present", &self.present)?;
        }
        map.serialize_entry("leader", &self.leader)?;
        map.serialize_entry("voter", &self.voter)?;
        map.serialize_entry("witness", &self.witness)?;
        map.serialize_entry("drained", &self.drained)?;
        map.serialize_entry("weight", &self.weight)?;
        map.serialize_entry("labels", &self.labels)?;
        map.serialize_entry("departures", &self.departures)?;
        if self.is_only_configured {
            map.serialize_entry("present", &self.present)?;
        }
        map.serialize_entry("addresses", &self.addresses)?;
        if let Some(configuration) = &self.configuration {
            map.serialize_entry("configuration", configuration)?;
        }
        map.end()
    }
}

impl Member {
    /// Its revision and commit, if they are known.
    pub fn configuration(&self) -> Option<&str> {
        self.configuration.as_ref()?.as_deref()
    }
}

/// A virtual address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vip {
    pub address: String,
    pub name: Option<String>,
    pub owner: Option<String>,
    pub state: AddressState,
    /// Why it has this owner, for people.
    pub why: Option<String>,
    pub pinned: bool,
    /// The members that can serve it without restriction.
    pub candidates: Vec<String>,
    /// The address whose owner it shares.
    pub follows: Option<String>,
    /// The member that is preferred.
    pub preference: Option<String>,
    /// The version of the table in which it got its owner.
    pub since: Option<String>,
    /// The member that answers has it.
    pub here: bool,
    /// Only while there is no leader.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub last_owner: Option<Option<String>>,
    /// Only in a conflict: the hardware address of the other host.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub claimed_by: Option<Option<String>>,
    /// Only in a conflict: the member that the other host is.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub claimed_by_node: Option<Option<String>>,
}

/// Whether clients reach an address, and if not, why.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub enum AddressState {
    Safe,
    /// The members disagree about its services.
    Unsafe,
    /// The members disagree about its name.
    Broken,
    /// Another host uses it, or the members prefer different nodes.
    Conflict,
    Unowned,
    /// Its owner does not reach the clients.
    Unreachable,
    /// The required hooks of its owner have not finished yet.
    Pending,
    /// A required hook or a check of the owner fails.
    Failing,
    /// Only the leader knows, and it does not answer.
    #[default]
    Unknown,
    /// A state of a later release.
    Other(String),
}

impl AddressState {
    /// The word in answers and for hooks.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Safe => "safe",
            Self::Unsafe => "UNSAFE",
            Self::Broken => "BROKEN",
            Self::Conflict => "conflict",
            Self::Unowned => "unowned",
            Self::Unreachable => "unreachable",
            Self::Pending => "pending",
            Self::Failing => "failing",
            Self::Unknown => "unknown",
            Self::Other(word) => word,
        }
    }
}

impl From<String> for AddressState {
    fn from(word: String) -> Self {
        let known = [
            Self::Safe,
            Self::Unsafe,
            Self::Broken,
            Self::Conflict,
            Self::Unowned,
            Self::Unreachable,
            Self::Pending,
            Self::Failing,
            Self::Unknown,
        ];
        known.into_iter().find(|state| state.as_str() == word).unwrap_or(Self::Other(word))
    }
}

impl Serialize for AddressState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl fmt::Display for AddressState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The answer to `explain`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Explanation {
    pub address: String,
    /// The address that it follows, or itself.
    pub lead: String,
    pub owner: Option<String>,
    /// Only if the leader does not answer.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub last_owner: Option<Option<String>>,
    /// The member that should own it.
    pub target: Option<String>,
    /// Only from the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<AddressState>,
    pub why: Option<String>,
    /// The verdict about each member, for people.
    pub members: BTreeMap<String, String>,
    /// What the members' configurations disagree about.
    pub difference: Option<String>,
    /// As in [`Vip`].
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub claimed_by: Option<Option<String>>,
    /// As in [`Vip`].
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub claimed_by_node: Option<Option<String>>,
    /// The members that may own it, also with restrictions. Only from the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eligible: Option<Vec<String>>,
    /// As in [`Ownership`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_hooks: Vec<String>,
}

impl Explanation {
    /// Whether a member may own the address.
    pub fn is_eligible(&self, member: &str) -> bool {
        self.eligible.iter().flatten().any(|name| name == member)
    }
}

/// The answer to `simulate`: what would move if a member failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Simulation {
    pub without: String,
    pub moves: Vec<Move>,
}

/// A change of an address's owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Move {
    pub address: String,
    pub from: Option<String>,
    pub to: Option<String>,
    pub why: String,
}

/// The answer to `history`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    pub node: String,
    /// The oldest first.
    pub entries: Vec<HistoryEntry>,
}

/// An event on a member. This is also a line of its file `history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub time: String,
    /// The kind of event, for filters.
    pub what: String,
    /// A description for people.
    pub detail: String,
}

/// The answer to `arp`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Neighbours {
    pub hosts: Vec<Host>,
}

/// An interface of a member, or of a host that has a virtual address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    pub node: Option<String>,
    /// The interface of the member that answers.
    pub interface: Option<String>,
    pub mac: Option<String>,
    pub addresses: Vec<String>,
}

/// The answer to `move`, `drain` and the other commands that the leader executes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Done {
    /// The version of the ownership table that has the change.
    pub version: Option<String>,
}

/// The answer to `debug`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Debugging {
    /// Whether every event is logged.
    pub debug: bool,
}
