//! The configuration as the daemon uses it: `cidr.toml`, the addresses of the cluster's nodes, and the lists
//! of blocks.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use cidr_engine::{Address, Block, RetentionPolicy, Timestamp};
use cluster::documents::ConfError;
use cluster::documents::schema::cidr::{Alarm, AsLogger, Blocked, Cidr, IncludeDefault, Maintain, Series};
use cluster::documents::schema::cluster::Node;
use cluster::documents::schema::values::{Host, HostPort};
use cluster::documents::{DocumentKind, KeyPath};
use cluster::subscription::{Snapshot, Wanted, WantedError};
use cluster::units::HumanDuration;

use crate::block_lists::BlockLists;
use crate::working_copy;

/// The directory of the lists in each directory of the search path.
const LISTS: &str = "cidr/lists/";
const DAY_MS: u64 = 86_400_000;

/// The files that the daemon subscribes to.
pub fn wanted() -> Result<Wanted, WantedError> {
    // Lists of all directories: `cluster.toml` defines which of them are the node's groups, and may change.
    let pattern = format!("*/{LISTS}*");
    Wanted::documents(["cidr.toml", "cluster.toml"]).files([pattern.as_str()])
}

#[derive(Clone)]
pub struct Settings {
    pub cidr: Cidr,
    /// The nodes that store windows and serve queries.
    pub servers: Vec<String>,
    /// The addresses of the other nodes of the subcluster, and of servers elsewhere.
    pub peers: BTreeMap<String, HostPort>,
    pub lists: BlockLists,
    /// Addresses that alarms never block: those of the configuration, of all nodes and of this machine.
    pub never: Vec<Block>,
    /// Where other nodes reach this one.
    pub own_address: Option<HostPort>,
    /// `as_logger.base_dir` as written: the first release did not expand it.
    pub literal_base_dir: Option<PathBuf>,
    /// No document says how long counts are kept, and the retention of `cidr` is a default.
    pub has_default_retention: bool,
    /// The version of the configuration, for display.
    pub version: String,
}

impl Settings {
    /// Reads a snapshot, which comes from the directory `conf_dir` or from the servers. Unchanged lists are
    /// shared with the `previous` settings. `data` is the daemon's directory.
    pub fn read(
        snapshot: &Snapshot,
        conf_dir: Option<&Path>,
        node: &str,
        previous: &Self,
        data: &Path,
        now: Timestamp,
    ) -> Result<Self, ConfError> {
        let conf = snapshot.conf()?;
        let mut cidr: Cidr = conf.load()?;
        let literal_base_dir = cidr.as_logger.base_dir.take();
        cidr.as_logger.base_dir = literal_base_dir.as_deref().map(|dir| expanded(dir, node, conf.subcluster()));
        let servers = if cidr.servers.is_empty() { vec![node.to_owned()] } else { cidr.servers.clone() };
        let is_peer =
            |peer: &&Node| peer.name != node && (peer.subcluster == conf.subcluster() || servers.contains(&peer.name));
        let peers = conf.cluster().nodes.values().filter(is_peer).filter_map(|peer| {
            let host = peer.address.clone()?;
            Some((peer.name.clone(), HostPort { host, port: peer.ports.cidr }))
        });
        let peers: BTreeMap<String, HostPort> = peers.collect();
        for server in servers.iter().filter(|server| *server != node && !peers.contains_key(*server)) {
            tracing::warn!(server, "cluster.toml has no address for this CIDR server: its windows wait in the outbox");
        }
        let own = conf.cluster().nodes.get(node);
        let own_address = own.and_then(|own| Some(HostPort { host: own.address.clone()?, port: own.ports.cidr }));
        let lists = list_files(snapshot, conf.search_path().directories());
        let is_committed = |path: &str, content: &[u8]| {
            snapshot.version().serial.is_some()
                || conf_dir.is_some_and(|dir| working_copy::is_committed(dir, path, content))
        };
        let lists = BlockLists::read(lists, &is_committed, &previous.lists, data, now);
        let version = snapshot.version().to_string();
        let never = protected(&cidr, conf.cluster().nodes.values());
        let is_written = conf.document(DocumentKind::Cidr)?.get(&KeyPath::keys(["maintain"])).is_some();
        let has_default_retention = cidr.maintain.retention.is_some() && !is_written;
        Ok(Self { cidr, servers, peers, lists, never, own_address, literal_base_dir, has_default_retention, version })
    }

    /// The settings before the first configuration: no servers, no peers.
    pub fn none() -> Self {
        let cidr = Cidr {
            servers: Vec::new(),
            as_logger: AsLogger {
                log_interval: HumanDuration::from_secs(60),
                base_dir: None,
                include_default: IncludeDefault::All,
                include: Vec::new(),
                exclude: Vec::new(),
            },
            maintain: Maintain { retention: None, condense: None },
            maintain_series: BTreeMap::new(),
            series: BTreeMap::new(),
            blocked: Blocked::default(),
        };
        Self {
            cidr,
            servers: Vec::new(),
            peers: BTreeMap::new(),
            lists: BlockLists::default(),
            never: Vec::new(),
            own_address: None,
            literal_base_dir: None,
            has_default_retention: false,
            version: String::new(),
        }
    }

    /// The length of a window.
    pub fn interval_s(&self) -> u32 {
        // The schema limits it to a day.
        (self.cidr.as_logger.log_interval.as_millis() / 1_000).clamp(1, 86_400) as u32
    }

    /// Seconds per window and number of windows of each configured monitor.
    pub fn monitor_shapes(&self) -> BTreeMap<String, (u32, u32)> {
        let shape = |series: &Series| (series.monitor.window_s, series.monitor.windows);
        self.cidr.series.iter().map(|(name, series)| (name.clone(), shape(series))).collect()
    }

    /// The alarms by series.
    pub fn alarms(&self) -> BTreeMap<String, Alarm> {
        let series = self.cidr.series.iter();
        series.filter_map(|(name, series)| Some((name.clone(), series.alarm?))).collect()
    }

    pub fn retention_of(&self, series: &str) -> RetentionPolicy {
        let days = |duration: HumanDuration| (duration.as_millis() / DAY_MS).min(u64::from(u32::MAX)) as u32;
        let Maintain { retention, condense } = self.cidr.maintain_of(series);
        RetentionPolicy { retention_days: retention.map(days), condense_days: condense.map(days) }
    }
}

/// The blocks that are never listed. They matter on nodes without alarms, too, which receive the blocks of
/// others; names are resolved only for alarms.
fn protected<'a>(cidr: &Cidr, nodes: impl Iterator<Item = &'a Node>) -> Vec<Block> {
    let mut never: Vec<Block> = cidr.blocked.never.iter().map(|block| block.0).collect();
    let has_alarms = cidr.series.values().any(|series| series.alarm.is_some());
    let mut protect = |ip: IpAddr| never.push(Address::from(ip).into());
    for host in nodes.filter_map(|node| node.address.as_ref()) {
        match host {
            Host::Ip(ip) => protect(*ip),
            Host::Name(_) if !has_alarms => {}
            Host::Name(name) => match (name.as_str(), 0).to_socket_addrs() {
                Ok(addresses) => addresses.for_each(|address| protect(address.ip())),
                Err(error) => tracing::warn!(name, %error, "alarms may block this node: its name has no address"),
            },
        }
    }
    for interface in nix::ifaddrs::getifaddrs().into_iter().flatten() {
        let Some(address) = interface.address else { continue };
        if let Some(v4) = address.as_sockaddr_in() {
            protect(v4.ip().into());
        } else if let Some(v6) = address.as_sockaddr_in6() {
            protect(v6.ip().into());
        }
    }
    never
}

/// Replaces `%{n}` by the node and `%{s}` by its subcluster, as in the paths of `logd.toml`.
fn expanded(dir: &Path, node: &str, subcluster: &str) -> PathBuf {
    dir.to_string_lossy().replace("%{n}", node).replace("%{s}", subcluster).into()
}

/// The name, path and content of every list. The most specific directory comes first: it wins, as for every
/// file along the search path.
fn list_files<'a>(snapshot: &'a Snapshot, directories: &[String]) -> Vec<(String, String, &'a [u8])> {
    let mut lists: Vec<(String, String, &[u8])> = Vec::new();
    for directory in directories {
        let prefix = format!("{directory}/{LISTS}");
        for (path, content) in snapshot.files(&prefix) {
            let Some(name) = path.strip_prefix(&prefix) else { continue };
            if !name.starts_with('.') && !lists.iter().any(|(known, ..)| known == name) {
                lists.push((name.to_owned(), path.to_owned(), content));
            }
        }
    }
    lists
}
