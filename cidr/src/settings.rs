//! The configuration as the daemon uses it: `cidr.toml`, the addresses of the cluster's nodes, and the lists
//! of blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use cidr_engine::lists::List;
use cidr_engine::{Address, Block, RetentionPolicy, Timestamp};
use config_documents::ConfError;
use config_documents::schema::cidr::{Alarm, AsLogger, Blocked, Cidr, IncludeDefault, Maintain, Series};
use config_documents::schema::cluster::{Node, Ports};
use config_documents::schema::values::{Host, HostPort};
use config_documents::{Document, DocumentKind, KeyPath, Value};
use ec_daemon::subscription::{Snapshot, Wanted, WantedError};
use ec_wire::pools::pool_in_name;
use ec_wire::units::HumanDuration;

use crate::block_lists::BlockLists;
use crate::block_set::BlockSet;
use crate::lines::{Rule, UnknownZone};
use crate::working_copy;

/// The directory of the lists in each directory of the search path.
pub const LISTS: &str = "cidr/lists/";
/// The same for the lists that feed the firewall, and what their names begin with.
const FIREWALL_LISTS: &str = "cidr/firewall/";
const FIREWALL_NAME: &str = "firewall/";
/// The document with the virtual addresses.
const DURAVIP: &str = "duravip.toml";
const DAY_MS: u64 = 86_400_000;

/// The files that the daemon subscribes to.
pub fn wanted() -> Result<Wanted, WantedError> {
    // Lists of all directories: `cluster.toml` defines which of them are the node's groups, and may change.
    // The documents of other programs are read as files: their mistakes must not stop this one.
    let patterns =
        [format!("*/{LISTS}*"), format!("*/{FIREWALL_LISTS}*"), format!("*/{DURAVIP}"), "*/logd.toml".into()];
    Wanted::documents(["cidr.toml", "cluster.toml"]).files(patterns.iter().map(String::as_str))
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Conf(#[from] ConfError),
    #[error(transparent)]
    Zone(#[from] UnknownZone),
}

#[derive(Clone)]
pub struct Settings {
    pub cidr: Cidr,
    /// The effective `cidr.toml`, for `cidr test`.
    pub document: String,
    /// The patterns of the series that read logs.
    pub rules: Vec<Rule>,
    /// By log, the pattern of the files that logd follows.
    pub file_inputs: BTreeMap<String, String>,
    /// The logs of journald that have the key `container`.
    pub mixed_logs: BTreeSet<String>,
    /// All logs that have the key `container`, for `cidr test`.
    pub container_logs: BTreeSet<String>,
    /// The nodes that store windows and serve queries.
    pub servers: Vec<String>,
    /// The addresses of the other nodes of the subcluster, and of servers elsewhere.
    pub peers: BTreeMap<String, HostPort>,
    /// Those of them that belong to this node's subcluster.
    pub neighbours: Vec<String>,
    /// The ports at which other nodes reach the programs of this one.
    pub cluster_ports: Vec<u16>,
    pub lists: BlockLists,
    /// The protected addresses that documents name. [`Settings::protected`] adds those of lists.
    pub never: Vec<Block>,
    /// The addresses of all other nodes, also in other subclusters.
    pub others: BTreeMap<String, HostPort>,
    /// The other nodes for which `cluster.toml` has no address.
    pub without_address: Vec<String>,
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
    ) -> Result<Self, SettingsError> {
        let conf = snapshot.conf()?;
        let mut cidr: Cidr = conf.load()?;
        // Before the lists are read, which changes the saved ones.
        let sources = cidr.series.iter().filter_map(|(name, series)| Some((name, series.source.as_ref()?)));
        let rules = sources.map(|(name, source)| Rule::new(name, source)).collect::<Result<_, _>>()?;
        let literal_base_dir = cidr.as_logger.base_dir.take();
        cidr.as_logger.base_dir = literal_base_dir.as_deref().map(|dir| expanded(dir, node, conf.subcluster()));
        let servers = if cidr.servers.is_empty() { vec![node.to_owned()] } else { cidr.servers.clone() };
        let mut others = BTreeMap::new();
        let mut peers = BTreeMap::new();
        let mut without_address = Vec::new();
        for other in conf.cluster().nodes.values().filter(|other| other.name != node) {
            let Some(host) = other.address.clone() else {
                without_address.push(other.name.clone());
                continue;
            };
            let address = HostPort { host, port: other.ports.cidr };
            if other.subcluster == conf.subcluster() || servers.contains(&other.name) {
                peers.insert(other.name.clone(), address.clone());
            }
            others.insert(other.name.clone(), address);
        }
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
        let is_duravip = |path: &str| path.split_once('/').is_some_and(|(_, name)| name == DURAVIP);
        let duravip = snapshot.files("").filter(|(path, _)| is_duravip(path)).map(|(_, data)| data);
        let never = protected(&cidr, conf.cluster().nodes.values(), duravip);
        let document = conf.document(DocumentKind::Cidr)?;
        let logd_document = conf.document(DocumentKind::Logd).map(|document| document.to_json()).unwrap_or_default();
        let is_written = document.get(&KeyPath::keys(["maintain"])).is_some();
        let has_default_retention = cidr.maintain.retention.is_some() && !is_written;
        let neighbours = conf.cluster().nodes_of(conf.subcluster()).map(|node| node.name.clone());
        let Ports { ecconfigd, logd, duravip, cidr: own_port } = own.map(|own| own.ports).unwrap_or_default();
        Ok(Self {
            document: document.to_toml(false),
            rules,
            file_inputs: file_inputs(&logd_document),
            mixed_logs: mixed_logs(&logd_document),
            container_logs: container_logs(&logd_document),
            neighbours: neighbours.filter(|node| peers.contains_key(node)).collect(),
            cluster_ports: vec![ecconfigd, logd, duravip, own_port],
            cidr,
            servers,
            peers,
            lists,
            never,
            others,
            without_address,
            own_address,
            literal_base_dir,
            has_default_retention,
            version,
        })
    }

    /// Whether another node is named like a member of a pool, and has no entry in `cluster.toml`.
    pub fn is_former_member(&self, node: &str) -> bool {
        let has_entry = self.others.contains_key(node) || self.without_address.iter().any(|other| other == node);
        pool_in_name(node).is_some() && !has_entry
    }

    /// The addresses that the configuration protects.
    pub fn protected(&self) -> BlockSet {
        let mut blocks = self.never.clone();
        for list in self.cidr.blocked.never_lists.iter().filter_map(|name| self.lists.lists.get(name)) {
            blocks.extend_from_slice(BlockSet::of_list(list).blocks());
        }
        BlockSet::from_iter(blocks)
    }

    /// The lists of `blocked.never` that this node lacks, or that protect nothing.
    pub fn missing_lists(&self) -> Vec<&String> {
        self.cidr.blocked.never_lists.iter().filter(|name| !self.has_entries_in(name)).collect()
    }

    fn has_entries_in(&self, list: &str) -> bool {
        self.lists.lists.get(list).is_some_and(|list| list.blocks().any(|(_, is_exception)| !is_exception))
    }

    /// True if the node has an alarm for addresses, or feeds a firewall.
    pub fn may_block(&self) -> bool {
        let has_alarm = self.cidr.series.values().any(|series| series.alarm.is_some_and(|alarm| !alarm.counts_lines));
        has_alarm || self.cidr.blocked.firewall || self.cidr.blocked.nftables.is_some()
    }

    /// The lists that feed the firewall.
    pub fn firewall_lists(&self) -> impl Iterator<Item = &List> {
        let names = self.lists.names_in(FIREWALL_LISTS);
        names.filter_map(|name| self.lists.lists.get(name)).map(|list| &**list)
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
            document: String::new(),
            rules: Vec::new(),
            file_inputs: BTreeMap::new(),
            mixed_logs: BTreeSet::new(),
            container_logs: BTreeSet::new(),
            neighbours: Vec::new(),
            cluster_ports: Vec::new(),
            servers: Vec::new(),
            peers: BTreeMap::new(),
            lists: BlockLists::default(),
            never: Vec::new(),
            others: BTreeMap::new(),
            without_address: Vec::new(),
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

    /// The alarms by series. They only report while a list of protected addresses is missing.
    pub fn alarms(&self) -> BTreeMap<String, Alarm> {
        let series = self.cidr.series.iter();
        let mut alarms = BTreeMap::from_iter(series.filter_map(|(name, series)| Some((name.clone(), series.alarm?))));
        if !self.missing_lists().is_empty() {
            alarms.values_mut().for_each(|alarm| alarm.report_only = true);
        }
        alarms
    }

    pub fn retention_of(&self, series: &str) -> RetentionPolicy {
        let days = |duration: HumanDuration| (duration.as_millis() / DAY_MS).min(u64::from(u32::MAX)) as u32;
        let Maintain { retention, condense } = self.cidr.maintain_of(series);
        RetentionPolicy { retention_days: retention.map(days), condense_days: condense.map(days) }
    }
}

/// The machine itself, its neighbour discovery, and clients of DHCP.
pub fn local() -> [Block; 5] {
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "::/127", "fe80::/10"]
        .map(|block| block.parse().expect("the block is constant"))
}

/// The blocks that are never listed. They matter on nodes without alarms, too, which receive the blocks of
/// others; names are resolved only for alarms. `duravip` are the layers of that document.
pub fn protected<'a>(
    cidr: &Cidr,
    nodes: impl Iterator<Item = &'a Node>,
    duravip: impl Iterator<Item = impl AsRef<[u8]>>,
) -> Vec<Block> {
    let mut never: Vec<Block> = cidr.blocked.never.iter().map(|block| block.0).collect();
    never.extend(local());
    let has_alarms = cidr.series.values().any(|series| series.alarm.is_some()) || cidr.blocked.firewall;
    let mut protect = |ip: IpAddr| never.push(Address::from(ip).into());
    duravip.flat_map(|layer| virtual_addresses(layer.as_ref())).for_each(&mut protect);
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
    never
}

fn virtual_addresses(layer: &[u8]) -> Vec<IpAddr> {
    let Ok(document) = Document::parse(DURAVIP, layer) else {
        tracing::warn!("alarms may block virtual addresses: a layer of duravip.toml is not valid TOML");
        return Vec::new();
    };
    let Some(Value::Table(vips)) = document.root.entries.get("vip").map(|item| &item.value) else { return Vec::new() };
    vips.entries.keys().filter_map(|address| address.parse().ok()).collect()
}

pub(crate) fn container_logs(logd: &serde_json::Value) -> BTreeSet<String> {
    let logs = logd["log"].as_object().into_iter().flatten();
    logs.filter(|(_, log)| log["container"].is_string()).map(|(name, _)| name.clone()).collect()
}

fn mixed_logs(logd: &serde_json::Value) -> BTreeSet<String> {
    let logs = logd["log"].as_object().into_iter().flatten();
    let mixed = logs.filter(|(_, log)| log["input"] == "journald" && log["container"].is_string());
    mixed.map(|(name, _)| name.clone()).collect()
}

fn file_inputs(logd: &serde_json::Value) -> BTreeMap<String, String> {
    let files = |(name, log): (&String, &serde_json::Value)| {
        Some((name.clone(), log["input"].as_str()?.strip_prefix("file:")?.to_owned()))
    };
    logd["log"].as_object().into_iter().flatten().filter_map(files).collect()
}

/// Replaces `%{n}` by the node and `%{s}` by its subcluster, as in the paths of `logd.toml`.
fn expanded(dir: &Path, node: &str, subcluster: &str) -> PathBuf {
    dir.to_string_lossy().replace("%{n}", node).replace("%{s}", subcluster).into()
}

/// The name, path and content of every list. The most specific directory comes first: it wins, as for every
/// file along the search path.
fn list_files<'a>(snapshot: &'a Snapshot, directories: &[String]) -> Vec<(String, String, &'a [u8])> {
    let mut lists: Vec<(String, String, &[u8])> = Vec::new();
    let kinds = [(FIREWALL_LISTS, FIREWALL_NAME), (LISTS, "")];
    for ((below, kind), directory) in kinds.iter().flat_map(|kind| directories.iter().map(move |one| (kind, one))) {
        let prefix = format!("{directory}/{below}");
        for (path, content) in snapshot.files(&prefix) {
            let Some(name) = path.strip_prefix(&prefix).filter(|name| !name.starts_with('.')) else { continue };
            let name = format!("{kind}{name}");
            if !lists.iter().any(|(known, ..)| *known == name) {
                lists.push((name, path.to_owned(), content));
            }
        }
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_member_of_a_pool_is_refused_too() {
        let mut settings = Settings::none();
        assert!(settings.is_former_member("web-0123456789ab"));
        assert!(!settings.is_former_member("web-1"));
        settings.without_address.push("web-0123456789ab".into());
        assert!(!settings.is_former_member("web-0123456789ab"));
    }
}
