//! A node's configuration, translated from the documents: the input of the core, and what the daemon needs
//! around it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::cluster::Node;
use config_documents::schema::duravip::{self as schema, Duravip, Plumb};
use config_documents::schema::values::{Host, HostPort, Network};
use config_documents::{ConfError, NodeConf};
use duravip_core::{
    CheckRank, Config, ConfigError, ConfigId, MemberId, MemberSpec, NoQuorum, Placement, Rebalance, Spec, Timing,
    TimingError, VipSpec,
};
use ec_daemon::subscription::Version;
use ec_wire::epoch;

use crate::daemon::addresses::hooks::config as hooks;
use crate::effects::address_manager::{Attachment, Mode};
use crate::effects::spread;

/// Time budget for removing addresses beyond the lease, with the kernel's fence: the resolution of its timer
/// and the clock drift.
const REMOVAL_BUDGET: Duration = Duration::from_millis(20);
/// With more IPv4 addresses than this, `auto` installs routes, because the cost of an interface address grows
/// with their number.
const MAX_INTERFACE_ADDRESSES: usize = 256;

/// With more addresses than this they have no lifetime: renewing them continuously would cost more than it is
/// worth.
const MAX_RENEWED: usize = 1024;

/// The document that defines the addresses.
pub const DOCUMENT: &str = "duravip.toml";

#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub core: Arc<Config>,
    /// This node.
    pub me: MemberId,
    /// The members' names.
    pub names: BTreeMap<MemberId, String>,
    /// Endpoints of the other members.
    pub peers: BTreeMap<MemberId, HostPort>,
    /// This node's own endpoint.
    pub listen: HostPort,
    /// How to install each address that this node can serve.
    pub attachments: BTreeMap<IpAddr, Attachment>,
    /// The LAN interfaces in use.
    pub interfaces: BTreeSet<String>,
    /// The networks that these addresses belong to.
    pub segments: Vec<Segment>,
    /// Whether the mode of installation follows the number of addresses.
    pub chooses_mode: bool,
    /// Whether announcements are broadcast.
    pub broadcast: bool,
    /// Health checks by name; only those that an address requires.
    pub checks: BTreeMap<String, schema::Check>,
    /// The addresses that have `ports`.
    pub ports: BTreeMap<IpAddr, BTreeSet<u16>>,
    pub hook: schema::Hook,
}

/// A network with managed addresses, on the interface that carries them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub network: Network,
    pub interface: String,
    /// A route to the network comes with the addresses.
    pub has_route: bool,
    /// Of these hosts one must answer; if there are none, any host.
    pub reach: Vec<IpAddr>,
    pub addresses: Vec<IpAddr>,
}

impl NodeConfig {
    /// The same configuration for another version that changes nothing for this node; `None` if it already
    /// has that version. Versions must advance nevertheless: a leader adopts a configuration only when most
    /// members report it.
    pub fn at(&self, version: &Version) -> Option<Self> {
        let id = if self.core.external_witness { self.core.id } else { config_id(version) };
        // The version may be the revert of the one that has deleted this node.
        let changed = self.core.id != id || self.core.successors.is_some();
        changed
            .then(|| Self { core: Arc::new(Config { id, successors: None, ..(*self.core).clone() }), ..self.clone() })
    }

    /// The same configuration for a version that has only these members, of which this node is none.
    pub fn retired<'a>(&self, version: &Version, members: impl Iterator<Item = &'a Node>) -> Self {
        let id = if self.core.external_witness { self.core.id } else { config_id(version) };
        let successors = Some(members.map(|node| MemberId::from_name(&node.name)).collect());
        Self { core: Arc::new(Config { id, successors, ..(*self.core).clone() }), ..self.clone() }
    }

    /// The lifetime of an address on an interface where a routing daemon looks for it. The fence does not end its
    /// route, so the kernel has to remove the address if daemon and guard are killed together. The margin is for a busy
    /// machine, and for the renewal of many addresses.
    pub fn routed_lifetime(&self) -> Duration {
        let seconds = self.core.timing.lease().as_millis().div_ceil(1000) as u64;
        Duration::from_secs(seconds + 2 + self.attachments.len() as u64 / 200)
    }

    /// Without a fence: the lifetime of an address in the kernel, in whole seconds. `None` if there are too
    /// many addresses to renew.
    pub fn lifetime(&self) -> Option<Duration> {
        let seconds = self.core.timing.lease().as_millis().div_ceil(1000) as u64;
        (self.attachments.len() <= MAX_RENEWED).then_some(Duration::from_secs(seconds))
    }
}

/// Why a configuration is rejected.
#[derive(Debug, thiserror::Error)]
pub enum NodeConfigError {
    #[error(transparent)]
    Documents(#[from] ConfError),
    #[error(transparent)]
    Core(#[from] ConfigError),
    #[error(transparent)]
    Timing(#[from] TimingError),
    #[error("the node {0} is not a member: global/cluster.toml does not name it in this subcluster")]
    NotMember(String),
    #[error("the node {0} is not a member: it has duravip = false in global/cluster.toml")]
    Excluded(String),
    #[error("the member {0} has no address in global/cluster.toml")]
    NoAddress(String),
}

/// Translates a configuration. A witness may vote in another subcluster, whose documents it does not have.
pub fn read(conf: &NodeConf<'_>, version: &Version, votes_in: Option<&str>) -> Result<NodeConfig, NodeConfigError> {
    let subcluster = votes_in.unwrap_or(conf.subcluster());
    let nodes: Vec<&Node> = conf.cluster().members_of(subcluster).collect();
    let Some(own) = nodes.iter().find(|node| node.name == conf.node()) else {
        let is_excluded = conf.cluster().nodes.get(conf.node()).is_some_and(|node| !node.duravip);
        let error = if is_excluded { NodeConfigError::Excluded } else { NodeConfigError::NotMember };
        return Err(error(conf.node().into()));
    };
    if subcluster == conf.subcluster() {
        let duravip: Duravip = conf.load()?;
        let others = other_layers(conf, &duravip, &nodes)?;
        member_config(duravip, others, version, own, &nodes)
    } else {
        external_witness_config(own, &nodes)
    }
}

/// The longest timing allowed. The members' own timing is in a document that an external witness does not
/// have.
fn longest() -> Result<Timing, TimingError> {
    Timing::new(Duration::from_secs(60), Duration::from_secs(60) / 8, REMOVAL_BUDGET)
}

fn external_witness_config(own: &Node, nodes: &[&Node]) -> Result<NodeConfig, NodeConfigError> {
    let member = |node: &&Node| MemberSpec {
        name: node.name.clone(),
        weight: 1,
        labels: node.labels.clone(),
        witness: node.witness,
    };
    let members = duravip_core::number_members(nodes.iter().map(member))?;
    Ok(NodeConfig {
        core: Arc::new(Config::for_external_witness(ConfigId::NONE, longest()?, members)?),
        me: MemberId::from_name(&own.name),
        names: names(nodes),
        peers: peers(own, nodes)?,
        listen: listen(own),
        attachments: BTreeMap::new(),
        interfaces: BTreeSet::new(),
        segments: Vec::new(),
        chooses_mode: false,
        broadcast: true,
        checks: BTreeMap::new(),
        ports: BTreeMap::new(),
        hook: schema::Hook::default(),
    })
}

fn names(nodes: &[&Node]) -> BTreeMap<MemberId, String> {
    nodes.iter().map(|node| (MemberId::from_name(&node.name), node.name.clone())).collect()
}

fn listen(own: &Node) -> HostPort {
    endpoint(own).unwrap_or(HostPort { host: Host::Ip(IpAddr::from([0, 0, 0, 0])), port: own.ports.duravip })
}

fn peers(own: &Node, nodes: &[&Node]) -> Result<BTreeMap<MemberId, HostPort>, NodeConfigError> {
    let mut peers = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.name != own.name) {
        let peer = endpoint(node).ok_or_else(|| NodeConfigError::NoAddress(node.name.clone()))?;
        peers.insert(MemberId::from_name(&node.name), peer);
    }
    Ok(peers)
}

/// What this member has to know of the other members' layers.
struct OtherLayers {
    /// The addresses that only they define, as the first of these members defines them.
    remote_vips: BTreeMap<IpAddr, VipSpec>,
    /// The longest timeout of their required hooks.
    hook_timeout: Duration,
}

/// Documents are parsed once per distinct set of layers. Errors in another member's document are for that
/// member to report.
fn other_layers(conf: &NodeConf<'_>, own: &Duravip, nodes: &[&Node]) -> Result<OtherLayers, NodeConfigError> {
    let mut seen = BTreeSet::from([conf.layers(DOCUMENT)?]);
    let mut remote_vips = BTreeMap::new();
    let mut hook_timeout = Duration::ZERO;
    for node in nodes.iter().filter(|node| !node.witness && node.name != conf.node()) {
        let other = conf.for_node(&node.name);
        if !seen.insert(other.layers(DOCUMENT)?) {
            continue;
        }
        let Ok(duravip) = other.load::<Duravip>() else { continue };
        hook_timeout = hook_timeout.max(hooks::longest_timeout(&duravip));
        for (address, vip) in duravip.vips.iter().filter(|(address, _)| !own.vips.contains_key(*address)) {
            remote_vips.entry(*address).or_insert_with(|| vip_spec(vip));
        }
    }
    // In the combined table, an address may follow one that itself follows another, or that does not exist.
    let is_primary =
        |address: &IpAddr| match own.vips.get(address).map(vip_spec).or_else(|| remote_vips.get(address).cloned()) {
            Some(vip) => !matches!(vip.placement, Placement::Follows(_)),
            None => false,
        };
    let has_no_primary = |vip: &VipSpec| matches!(vip.placement, Placement::Follows(primary) if !is_primary(&primary));
    let unattached: Vec<IpAddr> =
        remote_vips.iter().filter(|(_, vip)| has_no_primary(vip)).map(|(address, _)| *address).collect();
    for (_, vip) in remote_vips.iter_mut().filter(|(address, _)| unattached.contains(address)) {
        vip.placement = Placement::Elected;
    }
    Ok(OtherLayers { remote_vips, hook_timeout })
}

fn member_config(
    duravip: Duravip,
    OtherLayers { remote_vips, hook_timeout }: OtherLayers,
    version: &Version,
    own: &Node,
    nodes: &[&Node],
) -> Result<NodeConfig, NodeConfigError> {
    let members = duravip_core::number_members(nodes.iter().map(|node| member(node, &duravip)))?;
    let remote_addresses = remote_vips.keys().copied().collect();
    let mut vips: BTreeMap<IpAddr, VipSpec> =
        duravip.vips.iter().map(|(address, vip)| (*address, vip_spec(vip))).collect();
    vips.extend(remote_vips);
    let spec = Spec {
        vips,
        no_quorum: match duravip.no_quorum {
            schema::NoQuorum::Stop => NoQuorum::Stop,
            schema::NoQuorum::Serve => NoQuorum::Serve,
            schema::NoQuorum::Probe => NoQuorum::Probe,
        },
        mature: duravip.mature.get(),
        rebalance: match duravip.rebalance {
            schema::Rebalance::Auto => Rebalance::Auto,
            schema::Rebalance::Manual => Rebalance::Manual,
        },
        members,
    };
    let timing = Timing::new(duravip.dead_after.get(), duravip.heartbeat.get(), REMOVAL_BUDGET)?;
    let attachments = if own.witness { BTreeMap::new() } else { attachments(&duravip) };
    let used: BTreeSet<&String> = duravip.vips.values().flat_map(|vip| &vip.checks).collect();
    let with_ports = duravip.vips.values().filter(|vip| !vip.ports.is_empty());
    let checks = if own.witness { BTreeMap::new() } else { duravip.checks.clone() };
    Ok(NodeConfig {
        core: Arc::new(Config {
            remote_vips: remote_addresses,
            hooks: if own.witness { Arc::default() } else { Arc::new(hooks::translate(&duravip, hook_timeout)) },
            ranking_checks: checks.iter().filter_map(|(name, check)| Some((name.clone(), rank(check)?))).collect(),
            ..Config::new(config_id(version), timing, spec)?
        }),
        me: MemberId::from_name(&own.name),
        names: names(nodes),
        peers: peers(own, nodes)?,
        listen: listen(own),
        interfaces: attachments.values().map(|attachment| attachment.interface.clone()).collect(),
        segments: if own.witness { Vec::new() } else { segments(&duravip) },
        chooses_mode: duravip.plumb == Plumb::Auto,
        attachments,
        broadcast: duravip.arp_all_hosts,
        checks: checks.into_iter().filter(|(name, _)| used.contains(name)).collect(),
        ports: with_ports.map(|vip| (vip.address, vip.ports.clone())).collect(),
        hook: duravip.hook.clone(),
    })
}

pub(super) fn rank(check: &schema::Check) -> Option<CheckRank> {
    check.soft_weight.map(CheckRank::Soft).or(check.owner_grace.map(|_| CheckRank::Owner))
}

fn endpoint(node: &Node) -> Option<HostPort> {
    node.address.clone().map(|host| HostPort { host, port: node.ports.duravip })
}

/// Targets have a serial per node, so the configuration's revision is the sum of the repositories' revisions,
/// which increases for all members alike, after the epoch: a restored cluster begins at older revisions. A
/// plain directory has neither; there, different content counts as a newer configuration.
fn config_id(version: &Version) -> ConfigId {
    let mut commit = [0; 32];
    let bytes = hex::decode(&version.commit).unwrap_or_default();
    let length = bytes.len().min(commit.len());
    commit[..length].copy_from_slice(&bytes[..length]);
    let revisions: u64 = version.repos.values().map(|head| head.revision).sum();
    ConfigId { revision: epoch::ordered(epoch::of_serial(version.serial.unwrap_or(0)), revisions), commit }
}

fn member(node: &Node, duravip: &Duravip) -> MemberSpec {
    MemberSpec {
        name: node.name.clone(),
        weight: duravip.weight_of(&node.name),
        labels: node.labels.clone(),
        witness: node.witness,
    }
}

fn vip_spec(vip: &schema::Vip) -> VipSpec {
    VipSpec {
        name: vip.name.clone(),
        placement: match &vip.placement {
            schema::Placement::Elected => Placement::Elected,
            schema::Placement::Preferred(node) => Placement::Preferred(MemberId::from_name(node)),
            schema::Placement::Follows(address) => Placement::Follows(*address),
        },
        labels: vip.labels.clone(),
        checks: vip.checks.clone(),
        services: vip.services.clone(),
    }
}

fn segments(duravip: &Duravip) -> Vec<Segment> {
    let mut addresses: BTreeMap<Network, Vec<IpAddr>> = BTreeMap::new();
    for vip in duravip.vips.values() {
        addresses.entry(vip.topology).or_default().push(vip.address);
    }
    let segment = |(network, addresses): (Network, Vec<IpAddr>)| {
        let topology = duravip.topologies.get(&network)?;
        Some(Segment {
            network,
            interface: topology.interface.clone(),
            has_route: topology.prefix_length < network.longest_prefix(),
            reach: topology.reach.clone(),
            addresses,
        })
    };
    addresses.into_iter().filter_map(segment).collect()
}

fn attachments(duravip: &Duravip) -> BTreeMap<IpAddr, Attachment> {
    let mode = match duravip.plumb {
        Plumb::Address => Mode::Address,
        Plumb::Spread => Mode::Spread,
        Plumb::Route => Mode::Route,
        Plumb::Auto if duravip.vips.keys().filter(|address| address.is_ipv4()).count() > MAX_INTERFACE_ADDRESSES => {
            Mode::RouteOnSegment
        }
        Plumb::Auto => Mode::Address,
    };
    let attachment = |(number, vip): (usize, &schema::Vip)| {
        let topology = duravip.topologies.get(&vip.topology)?;
        let attachment = Attachment {
            interface: topology.interface.clone(),
            prefix_length: topology.prefix_length,
            mode,
            device: number / spread::PER_DEVICE,
        };
        Some((vip.address, attachment))
    };
    duravip.vips.values().enumerate().filter_map(attachment).collect()
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use config_documents::MemoryFiles;

    /// The configuration of a node, from the text of `duravip.toml`.
    pub(crate) fn node_config_for(node: &str, duravip: &str) -> Result<NodeConfig, NodeConfigError> {
        let cluster = "[node.n1]\naddress = \"10.0.0.1\"\n[node.n2]\naddress = \"n2.example\"\nports = { duravip = 9 }\n\
                       [node.n3]\naddress = \"10.0.0.3\"\nwitness = true\n[node.elsewhere]\nsubcluster = \"east\"\n";
        let files = MemoryFiles::from_texts([("global/cluster.toml", cluster), ("default/duravip.toml", duravip)]);
        let conf = NodeConf::read(&files, node, None).unwrap();
        read(&conf, &Version::of_directory("ab".repeat(20)), None)
    }

    #[test]
    fn the_documented_example_is_valid() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/daemons/addresses.md");
        let page = std::fs::read_to_string(page).unwrap();
        let (_, rest) = page.split_once("cat > default/duravip.toml <<'END'\n").unwrap();
        let (duravip, _) = rest.split_once("    END\n").unwrap();
        let cluster = "[node.n1]\naddress = '10.78.0.1'\nwitness = true\n\
                       [node.lb1]\naddress = '10.78.0.2'\n[node.lb2]\naddress = '10.78.0.3'\n";
        let files = MemoryFiles::from_texts([("global/cluster.toml", cluster), ("default/duravip.toml", duravip)]);
        let conf = NodeConf::read(&files, "lb2", None).unwrap();
        let config = read(&conf, &Version::of_directory("ab".repeat(20)), None).unwrap();
        assert_eq!((config.names.len(), config.attachments.len(), config.checks.len()), (3, 1, 1));
    }

    const TOPOLOGY: &str = "[topology.\"10.1.0.0/16\"]\ninterface = \"eth1\"\nprefix_length = 24\n";

    #[test]
    fn documents_determine_members_and_attachments() {
        let text = format!(
            "{TOPOLOGY}[vip.\"10.1.1.1\"]\nname = \"mx\"\npreference = \"n2\"\n[vip.\"10.1.1.2\"]\nfollow = \"mx\"\nchecks = [\"a\"]\n\
             [check.a]\ntcp = \"127.0.0.1:25\"\n[check.unused]\ntcp = \"127.0.0.1:26\"\n"
        );
        let config = node_config_for("n1", &text).unwrap();
        assert_eq!(config.names.values().collect::<Vec<_>>().len(), 3);
        assert_eq!(config.peers[&MemberId::from_name("n2")].to_string(), "n2.example:9");
        assert_eq!(config.listen.to_string(), "10.0.0.1:4803");
        let attachment = &config.attachments[&"10.1.1.1".parse().unwrap()];
        assert_eq!((&*attachment.interface, attachment.prefix_length, attachment.mode), ("eth1", 24, Mode::Address));
        let vips = &config.core.spec.vips;
        assert_eq!(vips[&"10.1.1.1".parse().unwrap()].placement, Placement::Preferred(MemberId::from_name("n2")));
        assert_eq!(vips[&"10.1.1.2".parse().unwrap()].placement, Placement::Follows("10.1.1.1".parse().unwrap()));
        assert_eq!(config.checks.keys().collect::<Vec<_>>(), ["a"], "what no address asks for is not run");
        assert_eq!((config.core.id.revision, config.core.id.commit[0]), (0, 0xAB));
        assert!(config.at(&Version::of_directory("ab".repeat(20))).is_none(), "the version it is of");
        let later = config.at(&Version::of_directory("cd".repeat(20))).unwrap();
        assert_eq!((later.core.id.commit[0], &later.core.spec), (0xCD, &config.core.spec));
        let witness = node_config_for("n3", &text).unwrap();
        assert!(witness.attachments.is_empty() && witness.checks.is_empty() && witness.core.spec.vips.len() == 2);
        assert!(matches!(
            node_config_for("elsewhere", &text),
            Err(NodeConfigError::Documents(_) | NodeConfigError::NoAddress(_))
        ));
    }

    #[test]
    fn only_witnesses_may_vote_in_another_subcluster() {
        let cluster = "[node.n1]\naddress = \"10.0.0.1\"\n[node.n2]\naddress = \"10.0.0.2\"\n\
                       [node.w]\naddress = \"10.0.0.9\"\nwitness = true\nsubcluster = \"east\"\n[node.e1]\nsubcluster = \"east\"\n";
        let files = MemoryFiles::from_texts([("global/cluster.toml", cluster)]);
        let node_config_for = |node: &str, votes_in| {
            let conf = NodeConf::read(&files, node, None).unwrap();
            read(&conf, &Version::of_directory("ab".repeat(20)), votes_in)
        };
        let config = node_config_for("w", Some("default")).unwrap();
        assert_eq!(config.names.values().collect::<Vec<_>>().len(), 3);
        assert!(
            config.core.external_witness
                && config.core.spec.members[&config.me].witness
                && config.attachments.is_empty()
        );
        assert!(config.at(&Version::of_directory("cd".repeat(20))).is_none(), "it says nothing about configurations");
        assert!(matches!(node_config_for("e1", Some("default")), Err(NodeConfigError::NotMember(_))));
    }

    #[test]
    fn excluded_nodes_neither_vote_nor_own_addresses() {
        let cluster = "[node.n1]\naddress = \"10.0.0.1\"\n[node.n2]\naddress = \"10.0.0.2\"\n\
                       [node.n3]\naddress = \"10.0.0.3\"\n[node.web]\nduravip = false\n";
        let files = MemoryFiles::from_texts([("global/cluster.toml", cluster)]);
        let node_config_for = |node: &str| {
            let conf = NodeConf::read(&files, node, None).unwrap();
            read(&conf, &Version::of_directory("ab".repeat(20)), None)
        };
        // The excluded node needs no address either.
        let config = node_config_for("n1").unwrap();
        assert_eq!((config.core.spec.members.len(), config.peers.len()), (3, 2));
        assert!(matches!(node_config_for("web"), Err(NodeConfigError::Excluded(_))));
    }

    #[test]
    fn all_members_derive_the_same_addresses() {
        let cluster = "[node.n1]\naddress = \"10.0.0.1\"\ngroups = [\"mail\"]\n[node.n2]\naddress = \"10.0.0.2\"\n\
                       groups = [\"mail\"]\n[node.n3]\naddress = \"10.0.0.3\"\n";
        let usual = format!("{TOPOLOGY}[vip.\"10.1.1.1\"]\n");
        let files = MemoryFiles::from_texts([
            ("global/cluster.toml", cluster),
            ("default/duravip.toml", &usual),
            ("mail/duravip.toml", "[vip.\"10.1.1.2\"]\nname = \"mx\"\n[vip.\"10.1.1.3\"]\nfollow = \"mx\"\n"),
            ("n3/duravip.toml", "unset = [\"vip\"]\n[vip.\"10.1.1.4\"]\n"),
        ]);
        let node_config_for = |node: &str| {
            let conf = NodeConf::read(&files, node, None).unwrap();
            read(&conf, &Version::of_directory("ab".repeat(20)), None).unwrap()
        };
        let configs: Vec<NodeConfig> = ["n1", "n2", "n3"].map(node_config_for).into();
        for config in &configs {
            assert_eq!(config.core.spec, configs[0].core.spec, "the same table whichever member leads");
            assert_eq!(config.core.spec.vips.len(), 4);
            let served: BTreeSet<IpAddr> = config.attachments.keys().copied().collect();
            assert!(served.is_disjoint(&config.core.remote_vips) && served.len() + config.core.remote_vips.len() == 4);
        }
        assert_eq!(configs[2].attachments.keys().map(IpAddr::to_string).collect::<Vec<_>>(), ["10.1.1.4"]);
        let mx = configs[2].core.spec.vips[&"10.1.1.3".parse().unwrap()].placement;
        assert_eq!(mx, Placement::Follows("10.1.1.2".parse().unwrap()));
    }

    #[test]
    fn revisions_are_independent_of_target_serials() {
        let id = |serial: u64, revision: u64| {
            let head = |revision| ec_wire::Head { revision, commit: format!("{revision:040}") };
            let heads = [("default".to_owned(), head(revision)), ("global".to_owned(), head(3))];
            config_id(&Version::of_target(serial, heads.into()))
        };
        assert_eq!(id(5, 7), id(900, 7));
        assert!(id(5, 8).can_replace(id(900, 7)) && !id(900, 7).can_replace(id(5, 8)));
        let restored = epoch::first_serial(514_040) + 1;
        assert!(id(restored, 2).can_replace(id(900, 7)) && !id(900, 7).can_replace(id(restored, 2)));
    }

    #[test]
    fn auto_installs_many_ipv4_addresses_as_routes() {
        let vips = |count: usize| {
            (0..count).map(|n| format!("[vip.\"10.1.{}.{}\"]\n", n / 250, n % 250 + 1)).collect::<String>()
        };
        let modes = |head: &str, count: usize| -> BTreeSet<String> {
            let config = node_config_for("n1", &format!("{head}{TOPOLOGY}{}", vips(count))).unwrap();
            config
                .attachments
                .values()
                .map(|attachment| format!("{:?} {}", attachment.mode, attachment.device))
                .collect()
        };
        assert_eq!(modes("", MAX_INTERFACE_ADDRESSES), BTreeSet::from(["Address 0".to_owned()]));
        assert_eq!(modes("plumb = \"spread\"\n", 600), BTreeSet::from(["Spread 0".to_owned(), "Spread 1".to_owned()]));
        assert!(modes("", MAX_INTERFACE_ADDRESSES + 1).iter().all(|mode| mode.starts_with("Route")));
    }
}
