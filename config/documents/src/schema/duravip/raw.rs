//! The raw form of `duravip.toml`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::values::{Address, HostPort, Network};
use ec_wire::units::HumanDuration;

/// `duravip.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawDuravip {
    pub no_quorum: Option<NoQuorum>,
    pub dead_after: Option<HumanDuration>,
    pub heartbeat: Option<HumanDuration>,
    pub plumb: Option<Plumb>,
    pub mature: Option<HumanDuration>,
    pub arp_all_hosts: Option<bool>,
    pub rebalance: Option<Rebalance>,
    pub retry_after: Option<HumanDuration>,
    pub topology: Option<BTreeMap<Network, RawTopology>>,
    pub vip: Option<BTreeMap<Address, RawVip>>,
    pub member: Option<BTreeMap<String, RawMember>>,
    pub check: Option<BTreeMap<String, RawCheck>>,
    pub hook: Option<RawHook>,
    pub hooks: Option<BTreeMap<String, RawHook>>,
}

/// What members without a quorum do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NoQuorum {
    /// Only a quorum owns addresses.
    #[default]
    Stop,
    /// Every partition owns addresses; an address may have two owners.
    Serve,
    /// With two members: the one that still has network connectivity takes the addresses that answer no
    /// probe.
    Probe,
}

/// How addresses are added to interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Plumb {
    /// Depends on the number of addresses.
    #[default]
    Auto,
    /// To the interface itself.
    Address,
    /// To several devices without ports, with 512 addresses each.
    Spread,
    /// As local host routes (IPv4 only).
    Route,
}

/// When nodes that rejoin get addresses again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rebalance {
    /// Automatically, in batches, after `mature`.
    #[default]
    Auto,
    /// Only on command.
    Manual,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawTopology {
    pub interface: Option<String>,
    pub prefix_length: Option<u8>,
    /// Hosts of which one must answer; absent: any neighbour or gateway.
    pub reach: Option<Vec<Address>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawVip {
    pub name: Option<String>,
    /// The node that owns the address whenever it is up.
    pub preference: Option<String>,
    /// The address, or the name of the address, that this one moves with.
    pub follow: Option<String>,
    pub services: Option<Vec<String>>,
    pub checks: Option<Vec<String>>,
    pub labels: Option<Vec<String>>,
    pub hooks: Option<Vec<String>>,
    pub ports: Option<Vec<u16>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawMember {
    pub weight: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawCheck {
    pub tcp: Option<HostPort>,
    pub exec: Option<Vec<String>>,
    pub http: Option<String>,
    pub ca: Option<String>,
    pub interval: Option<HumanDuration>,
    pub timeout: Option<HumanDuration>,
    pub rise: Option<u32>,
    pub fall: Option<u32>,
    pub service: Option<String>,
    pub soft: Option<bool>,
    pub weight: Option<u32>,
    pub owner_only: Option<bool>,
    pub grace: Option<HumanDuration>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawHook {
    pub acquired: Option<Vec<String>>,
    pub released: Option<Vec<String>>,
    pub state: Option<Vec<String>>,
    pub batch: Option<bool>,
    pub timeout: Option<HumanDuration>,
    pub before_release: Option<Vec<String>>,
    pub group: Option<bool>,
    pub required: Option<bool>,
    pub attempts: Option<u32>,
    pub backoff: Option<HumanDuration>,
}
