//! `global/cluster.toml`: the nodes, their addresses, subclusters and groups.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::values::Host;
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::KeyPath;
use ec_wire::names;

/// On the header's line of every entry that a server has written. An operator who removes it takes the entry
/// over.
pub const ADDED_MARK: &str = "# added by eccluster";

/// `global/cluster.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawCluster {
    pub node: Option<BTreeMap<String, RawNode>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawNode {
    pub address: Option<Host>,
    pub subcluster: Option<String>,
    pub labels: Option<Vec<String>>,
    pub groups: Option<Vec<String>>,
    pub witness: Option<bool>,
    pub duravip: Option<bool>,
    pub ports: Option<RawPorts>,
    pub pool: Option<String>,
    pub ready: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawPorts {
    pub ecconfigd: Option<u16>,
    pub logd: Option<u16>,
    pub duravip: Option<u16>,
    pub cidr: Option<u16>,
}

/// The cluster's nodes by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    pub nodes: BTreeMap<String, Node>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// The address at which other nodes connect; a node may be defined before it is known.
    pub address: Option<Host>,
    pub subcluster: String,
    /// For selecting nodes.
    pub labels: BTreeSet<String>,
    /// Groups, whose directories are in its search path; the more specific first.
    pub groups: Vec<String>,
    /// Votes in DuraVIP and never owns an address.
    pub witness: bool,
    /// Takes part in DuraVIP at all: false for a node that neither votes nor owns addresses.
    pub duravip: bool,
    /// The ports at which other nodes reach its daemons.
    pub ports: Ports,
    /// The pool of which it is a member.
    pub pool: Option<String>,
    /// False until a pool's member has been healthy. The templates of other nodes do not see it before.
    pub ready: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub ecconfigd: u16,
    pub logd: u16,
    pub duravip: u16,
    pub cidr: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Self { ecconfigd: 2027, logd: 4802, duravip: 4803, cidr: 9000 }
    }
}

impl Cluster {
    /// The groups of a node; empty for an unknown node.
    pub fn groups_of(&self, node: &str) -> &[String] {
        self.nodes.get(node).map_or(&[], |node| &node.groups)
    }

    pub fn nodes_of<'a>(&'a self, subcluster: &'a str) -> impl Iterator<Item = &'a Node> {
        self.nodes.values().filter(move |node| node.subcluster == subcluster)
    }

    /// DuraVIP's members in a subcluster: its nodes, and the witnesses of all subclusters, except those that
    /// take no part.
    pub fn members_of<'a>(&'a self, subcluster: &'a str) -> impl Iterator<Item = &'a Node> {
        self.nodes.values().filter(move |node| node.duravip && (node.witness || node.subcluster == subcluster))
    }
}

impl Schema for Cluster {
    const KIND: DocumentKind = DocumentKind::Cluster;
    type Raw = RawCluster;

    fn resolve(raw: RawCluster, _: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let raw_nodes = raw.node.unwrap_or_default();
        let names: BTreeSet<String> = raw_nodes.keys().cloned().collect();
        let mut nodes = BTreeMap::new();
        for (name, raw) in raw_nodes {
            let path = KeyPath::keys(["node", &name]);
            let node = resolve_node(&name, raw, &path, &names, check);
            nodes.insert(name, node);
        }
        Self { nodes }
    }
}

fn resolve_node(name: &str, raw: RawNode, path: &KeyPath, names: &BTreeSet<String>, check: &mut Checker<'_>) -> Node {
    if let Some(reason) = names::node_name_error(name) {
        check.refuse(path, format!("a node cannot be called \"{}\": {reason}", crate::location::shortened(name)));
    }
    let subcluster = raw.subcluster.unwrap_or_else(|| "default".to_owned());
    if let Some(reason) = names::subcluster_name_error(&subcluster) {
        check.refuse(&path.key("subcluster"), reason);
    }
    let groups = raw.groups.unwrap_or_default();
    check_groups(&groups, &path.key("groups"), names, check);
    let (witness, duravip) = (raw.witness.unwrap_or(false), raw.duravip.unwrap_or(true));
    if witness && !duravip {
        check.refuse(&path.key("duravip"), "a witness votes in DuraVIP: remove witness = true or duravip = false");
    }
    if raw.pool.is_some() && duravip {
        check.refuse(&path.key("pool"), "a member of a pool takes no part in DuraVIP: set duravip = false");
    }
    if raw.pool.is_none() && raw.ready.is_some() {
        check.refuse(&path.key("ready"), "only a member of a pool has this key");
    }
    let labels = raw.labels.unwrap_or_default();
    for (index, label) in labels.iter().enumerate() {
        if let Some(reason) = names::item_name_error(label) {
            check.refuse(&path.key("labels").index(index), reason);
        }
    }
    Node {
        name: name.to_owned(),
        address: raw.address,
        subcluster,
        labels: labels.into_iter().collect(),
        groups,
        witness,
        duravip,
        ports: resolve_ports(raw.ports.unwrap_or_default(), &path.key("ports"), check),
        pool: raw.pool,
        ready: raw.ready.unwrap_or(true),
    }
}

fn check_groups(groups: &[String], path: &KeyPath, names: &BTreeSet<String>, check: &mut Checker<'_>) {
    for (index, group) in groups.iter().enumerate() {
        let path = path.index(index);
        if let Some(reason) = names::node_name_error(group) {
            check
                .refuse(&path, format!("a group cannot be called \"{}\": {reason}", crate::location::shortened(group)));
        } else if names.contains(group) {
            check.refuse_with_hint(
                &path,
                format!("the group \"{group}\" has the name of a node"),
                "groups and nodes have their directories at the same level",
            );
        } else if groups[..index].contains(group) {
            check.refuse(&path, format!("the group \"{group}\" is listed twice"));
        }
    }
}

fn resolve_ports(raw: RawPorts, path: &KeyPath, check: &mut Checker<'_>) -> Ports {
    let defaults = Ports::default();
    let mut port = |key: &str, written: Option<u16>, default: u16| match written {
        Some(0) => {
            check.refuse(&path.key(key), "0 is not a port");
            default
        }
        written => written.unwrap_or(default),
    };
    Ports {
        ecconfigd: port("ecconfigd", raw.ecconfigd, defaults.ecconfigd),
        logd: port("logd", raw.logd, defaults.logd),
        duravip: port("duravip", raw.duravip, defaults.duravip),
        cidr: port("cidr", raw.cidr, defaults.cidr),
    }
}
