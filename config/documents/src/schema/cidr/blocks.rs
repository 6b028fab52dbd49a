//! The keys of `cidr.toml` that block addresses: the alarms of series, and `[blocked]`.

use std::str::FromStr;

use ec_blocks::{Block, BlockError};
use serde::{Deserialize, Serialize};

use super::never::{Element, PRIVATE};
use crate::location::KeyPath;
use crate::schema::Checker;
use crate::schema::values::{ValueError, invalid, string_value};
use ec_wire::units::HumanDuration;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawAlarm {
    pub count: Option<u32>,
    pub below: Option<u32>,
    pub within: Option<HumanDuration>,
    pub across: Option<Across>,
    pub prefix: Option<u8>,
    pub prefix_v6: Option<u8>,
    pub block_for: Option<HumanDuration>,
    pub max_block_for: Option<HumanDuration>,
    pub report_only: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawBlocked {
    pub never: Option<Vec<Element>>,
    pub block_private: Option<bool>,
    pub max_blocks: Option<u32>,
    pub max_watched: Option<u32>,
    pub nftables: Option<String>,
    pub firewall: Option<bool>,
    pub ports: Option<Vec<u16>>,
    pub drop_open: Option<bool>,
    pub drop_forwarded: Option<bool>,
}

/// Whose events count together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Across {
    Node,
    Subcluster,
}

/// An address or a block: `192.0.2.7`, `192.0.2.0/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub struct AddressBlock(pub Block);

impl FromStr for AddressBlock {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        text.parse().map(Self).map_err(|error: BlockError| invalid(error.to_string()))
    }
}

string_value!(AddressBlock, "an address or a block such as \"192.0.2.0/24\"");

/// The list of blocks that alarms fill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    /// Never on the list, nor any block that contains one of them.
    pub never: Vec<AddressBlock>,
    /// The names of the lists whose addresses are protected in the same way.
    pub never_lists: Vec<String>,
    /// Alarms may block addresses of private networks.
    pub block_private: bool,
    pub max_blocks: u32,
    /// The number of addresses and networks whose recent events alarms remember.
    pub max_watched: u32,
    /// The table of the family `inet` that gets sets with the blocks.
    pub nftables: Option<String>,
    /// The daemon keeps a table of its own, which drops new connections.
    pub firewall: bool,
    /// The ports that this table closes; empty: all.
    pub ports: Vec<u16>,
    /// This table also drops the connections that an address opened before its block.
    pub drop_open: bool,
    /// This table also drops what the machine forwards, such as to containers.
    pub drop_forwarded: bool,
}

impl Default for Blocked {
    fn default() -> Self {
        Self {
            never: Vec::new(),
            never_lists: Vec::new(),
            block_private: false,
            max_blocks: 10_000,
            max_watched: 100_000,
            nftables: None,
            firewall: false,
            ports: Vec::new(),
            drop_open: false,
            drop_forwarded: false,
        }
    }
}

impl Blocked {
    /// The table of the family `inet` that `firewall` makes.
    pub const OWN_TABLE: &str = "eccluster_cidr";
}

/// Blocks the addresses with so many events within a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    pub count: u32,
    pub within: HumanDuration,
    pub across: Across,
    /// Events of a block of this length count together.
    pub prefix: u8,
    pub prefix_v6: u8,
    pub block_for: HumanDuration,
    /// Each further block of an offender lasts twice as long, up to this.
    pub max_block_for: Option<HumanDuration>,
    /// The alarm only reports what it would block.
    pub report_only: bool,
    /// The patterns of its series capture no address. All lines count together, and raise a finding.
    pub counts_lines: bool,
    /// `count` is the value of the key `below`: the finding is raised while fewer lines arrive.
    pub is_minimum: bool,
}

impl Default for Alarm {
    fn default() -> Self {
        Self {
            count: 5,
            within: HumanDuration::from_secs(600),
            across: Across::Node,
            prefix: 32,
            prefix_v6: 64,
            block_for: HumanDuration::from_secs(3_600),
            max_block_for: None,
            report_only: false,
            counts_lines: false,
            is_minimum: false,
        }
    }
}

pub(super) fn resolve_blocked(raw: RawBlocked, check: &mut Checker<'_>) -> Blocked {
    let path = KeyPath::keys(["blocked"]);
    let is_name = |name: &String| {
        name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.len() <= 64
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    if raw.nftables.as_ref().is_some_and(|table| !is_name(table)) {
        check.refuse_with_hint(&path.key("nftables"), "this is not the name of a table", "such as \"filter\"");
    }
    let firewall = raw.firewall.unwrap_or(false);
    if firewall && raw.nftables.as_deref() == Some(Blocked::OWN_TABLE) {
        check.refuse(&path.key("nftables"), "this is the table that firewall = true makes");
    }
    let default = Blocked::default();
    let max_blocks = raw.max_blocks.unwrap_or(default.max_blocks);
    if !(1..=100_000).contains(&max_blocks) {
        check.refuse(&path.key("max_blocks"), "max_blocks must be 1 to 100000");
    }
    let max_watched = raw.max_watched.unwrap_or(default.max_watched);
    if !(100..=2_000_000).contains(&max_watched) {
        check.refuse(&path.key("max_watched"), "max_watched must be 100 to 2000000");
    }
    match &raw.ports {
        Some(_) if raw.firewall.is_none() => {
            let message = "ports apply only to the table that cidr keeps itself";
            check.refuse_with_hint(&path.key("ports"), message, "set firewall = true");
        }
        Some(ports) if ports.is_empty() || ports.contains(&0) => {
            let hint = "without this key, all ports are closed to blocked addresses";
            check.refuse_with_hint(&path.key("ports"), "ports must list numbers from 1 to 65535", hint);
        }
        _ => {}
    }
    for (key, value) in [("drop_open", raw.drop_open), ("drop_forwarded", raw.drop_forwarded)] {
        if value.is_some() && raw.firewall.is_none() {
            let message = format!("{key} applies only to the table that cidr keeps itself");
            check.refuse_with_hint(&path.key(key), message, "set firewall = true");
        }
    }
    let mut never = Vec::new();
    let mut never_lists = Vec::new();
    for element in raw.never.into_iter().flatten() {
        match element {
            Element::Block(block) => never.push(block),
            Element::Name(name) if name == PRIVATE => never.extend(ec_blocks::private_networks().map(AddressBlock)),
            Element::Name(name) => never_lists.push(name),
        }
    }
    Blocked {
        never,
        never_lists,
        block_private: raw.block_private.unwrap_or_default(),
        max_blocks,
        max_watched,
        nftables: raw.nftables,
        firewall,
        ports: raw.ports.unwrap_or_default(),
        drop_open: raw.drop_open.unwrap_or_default(),
        drop_forwarded: raw.drop_forwarded.unwrap_or_default(),
    }
}

/// `across` applies unless the alarm has that key.
pub(super) fn resolve_alarm(raw: RawAlarm, across: Across, path: &KeyPath, check: &mut Checker<'_>) -> Alarm {
    let default = Alarm::default();
    let is_minimum = raw.below.is_some();
    if is_minimum {
        check_minimum(&raw, path, check);
    }
    let across = if is_minimum { Across::Subcluster } else { across };
    let alarm = Alarm {
        count: raw.below.or(raw.count).unwrap_or(default.count),
        within: raw.within.unwrap_or(default.within),
        across: raw.across.unwrap_or(across),
        prefix: raw.prefix.unwrap_or(default.prefix),
        prefix_v6: raw.prefix_v6.unwrap_or(default.prefix_v6),
        block_for: raw.block_for.unwrap_or(default.block_for),
        max_block_for: raw.max_block_for,
        report_only: raw.report_only.unwrap_or(is_minimum),
        counts_lines: false,
        is_minimum,
    };
    if !(1..=10_000).contains(&alarm.count) {
        let key = if is_minimum { "below" } else { "count" };
        check.refuse(&path.key(key), format!("{key} must be 1 to 10000"));
    }
    let year = HumanDuration::from_days(366);
    for (key, duration) in [("within", alarm.within), ("block_for", alarm.block_for)] {
        if duration < HumanDuration::from_secs(1) || duration > year {
            check.refuse(&path.key(key), format!("{key} must be between a second and a year"));
        }
    }
    if alarm.max_block_for.is_some_and(|longest| longest < alarm.block_for || longest > year) {
        let message = format!("max_block_for must be between block_for = \"{}\" and a year", alarm.block_for);
        check.refuse(&path.key("max_block_for"), message);
    }
    // A mistyped length would block a good part of the Internet.
    if !(16..=32).contains(&alarm.prefix) {
        check.refuse(&path.key("prefix"), "prefix must be 16 to 32");
    }
    if !(32..=128).contains(&alarm.prefix_v6) {
        check.refuse(&path.key("prefix_v6"), "prefix_v6 must be 32 to 128");
    }
    alarm
}

/// Refuses the keys that contradict `below`.
fn check_minimum(raw: &RawAlarm, path: &KeyPath, check: &mut Checker<'_>) {
    if raw.count.is_some() {
        let hint = "for both alerts, define two series with the same pattern";
        check.refuse_with_hint(&path.key("below"), "an alarm has either count or below", hint);
    }
    if raw.across == Some(Across::Node) {
        check.refuse(&path.key("across"), "an alarm with below always counts across the subcluster");
    }
    if raw.report_only == Some(false) {
        check.refuse(&path.key("report_only"), "an alarm with below blocks nothing, and always only reports");
    }
}
