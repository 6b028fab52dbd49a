//! The virtual addresses in all layers of all repositories, whether or not a node reads the layer, and the members that
//! could have them.
//!
//! An address should exist in a subcluster if one of its nodes reads it. Subclusters often have the same files, so other
//! layers count only for an address that the subcluster had before, and that no subcluster has now.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::schema::cluster::Node;
use config_documents::schema::duravip::owners;
use config_documents::{ConfError, Document, Files, conf};
use ec_wire::sync::locked;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::RepoName;
use repos::{Mode, Oid, Reader};

use super::App;
use super::former_addresses::FormerAddresses;
use super::node_repos::NodeRepos;
use crate::problem::ApiError;

pub(super) const FILE: &str = "duravip.toml";

/// The addresses that should exist in a subcluster.
pub(crate) struct AddressGroup {
    pub subcluster: RepoName,
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses of its repositories that no member may own.
    pub without_owner: BTreeSet<IpAddr>,
    /// Those of them that are only in layers which no node reads.
    unread: BTreeSet<IpAddr>,
    /// The members of DuraVIP, without witnesses.
    pub members: Vec<String>,
    /// The members with the witnesses.
    pub voters: Vec<String>,
}

/// The commit of each repository that has one.
type Heads = BTreeMap<RepoName, Oid>;

#[derive(Default)]
pub(super) struct Cache {
    layers: Mutex<HashMap<RepoName, Layers>>,
    groups: Mutex<(Heads, Arc<Vec<AddressGroup>>)>,
    former: Mutex<HashMap<RepoName, FormerAddresses>>,
}

/// The documents of one repository.
#[derive(Default)]
struct Layers {
    commit: Option<Oid>,
    /// By the content of the file, which may have thousands and rarely changes.
    addresses: HashMap<Oid, BTreeSet<IpAddr>>,
}

impl App {
    /// Those of these names that are virtual addresses.
    pub(super) async fn virtual_among(&self, names: &[String]) -> Result<Vec<String>, ApiError> {
        let asked: BTreeSet<IpAddr> = names.iter().filter_map(|name| name.parse().ok()).collect();
        if asked.is_empty() {
            return Ok(Vec::new());
        }
        let (core, cache) = (self.core.clone(), self.virtual_addresses.clone());
        self.blocking(move || cache.among(&core, &asked)).await
    }

    /// The subclusters that have addresses. Blocks.
    pub(crate) fn address_groups(&self) -> Result<Arc<Vec<AddressGroup>>, ApiError> {
        let heads = heads(&self.core);
        let mut known = locked(&self.virtual_addresses.groups);
        if known.0 != heads {
            let groups = self.read_address_groups(&heads)?;
            *known = (heads, Arc::new(groups));
        }
        Ok(known.1.clone())
    }

    fn read_address_groups(&self, heads: &Heads) -> Result<Vec<AddressGroup>, ApiError> {
        let mut by_repo = self.virtual_addresses.by_repo(&self.core, heads)?;
        let shared = by_repo.remove(&RepoName::global()).unwrap_or_default();
        let mut groups = Vec::new();
        for (subcluster, own) in by_repo.into_iter().filter(|(_, own)| !own.is_empty() || !shared.is_empty()) {
            let files = NodeRepos::current(self, &subcluster)?.open()?;
            let group = AddressGroup::read(&files, subcluster, &own | &shared);
            groups.push(group.map_err(|error| ApiError::internal(&error))?);
        }
        let ownable: BTreeSet<IpAddr> =
            groups.iter().flat_map(|group| &group.addresses - &group.without_owner).collect();
        for group in &mut groups {
            // An address of `global` exists if any subcluster may have it.
            let elsewhere = &(&group.without_owner & &shared) & &ownable;
            let lost = self.formerly_ownable(&group.subcluster, &group.unread - &ownable)?;
            group.addresses.retain(|address| !elsewhere.contains(address) && !group.unread.contains(address));
            group.addresses.extend(lost);
        }
        Ok(groups)
    }

    /// Returns those of the addresses that a member of the subcluster could own before.
    fn formerly_ownable(
        &self,
        subcluster: &RepoName,
        addresses: BTreeSet<IpAddr>,
    ) -> Result<BTreeSet<IpAddr>, ApiError> {
        if addresses.is_empty() {
            return Ok(addresses);
        }
        let mut known = locked(&self.virtual_addresses.former);
        let former = known.entry(subcluster.clone()).or_default();
        former.update(&self.core, subcluster, &NodeRepos::current(self, subcluster)?)?;
        Ok(&addresses & &former.ownable)
    }
}

impl AddressGroup {
    fn read(files: &dyn Files, subcluster: RepoName, addresses: BTreeSet<IpAddr>) -> Result<Self, ConfError> {
        let layers = SubclusterLayers::read(files, &subcluster)?;
        let without_owner = layers.without_owner(addresses.clone());
        let unread = &without_owner - &layers.addresses();
        let members =
            layers.members.iter().filter(|member| !member.witness).map(|member| member.name.clone()).collect();
        let voters = layers.members.iter().map(|member| member.name.clone()).collect();
        Ok(Self { subcluster, addresses, without_owner, unread, members, voters })
    }
}

/// The layers of `duravip.toml` that the nodes of a subcluster read, and its members of DuraVIP.
pub(super) struct SubclusterLayers {
    layers: owners::Layers,
    /// With the witnesses.
    members: Vec<Node>,
}

impl SubclusterLayers {
    pub(super) fn read(files: &dyn Files, subcluster: &RepoName) -> Result<Self, ConfError> {
        let cluster = conf::read_cluster(files)?;
        let mut layers = owners::Layers::new();
        for path in cluster.nodes_of(subcluster.as_str()).flat_map(owners::layer_paths).collect::<BTreeSet<_>>() {
            // A layer that no daemon can read gives no member an address.
            if let Some(layer) = files.read(&path)?.and_then(|data| Document::parse(&path, &data).ok()) {
                layers.insert(path, Arc::new(layer));
            }
        }
        Ok(Self { layers, members: cluster.members_of(subcluster.as_str()).cloned().collect() })
    }

    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        self.layers.values().flat_map(|layer| owners::addresses_in(layer)).collect()
    }

    pub(super) fn without_owner(&self, addresses: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        owners::without_owner(addresses, &self.members, &self.layers)
    }
}

fn heads(core: &Core) -> Heads {
    let all = core.repos().all().into_iter().map(|(repo, record)| (repo, record.head.commit));
    all.filter(|(_, commit)| !commit.is_null()).collect()
}

impl Cache {
    fn among(&self, core: &Core, asked: &BTreeSet<IpAddr>) -> Result<Vec<String>, ApiError> {
        let by_repo = self.by_repo(core, &heads(core))?;
        Ok(by_repo.values().flat_map(|all| all.intersection(asked)).map(ToString::to_string).collect())
    }

    fn by_repo(&self, core: &Core, heads: &Heads) -> Result<BTreeMap<RepoName, BTreeSet<IpAddr>>, ApiError> {
        let mut known = locked(&self.layers);
        let mut by_repo = BTreeMap::new();
        for (repo, commit) in heads {
            let layers = known.entry(repo.clone()).or_default();
            if layers.commit != Some(*commit) {
                layers.read(&core.repos().store(repo)?.reader()?, *commit)?;
            }
            by_repo.insert(repo.clone(), layers.addresses.values().flatten().copied().collect());
        }
        Ok(by_repo)
    }
}

impl Layers {
    fn read(&mut self, reader: &Reader, commit: Oid) -> repos::Result<()> {
        let root = reader.tree_of(commit)?;
        let path = FILE.parse().expect("the name of a file is a path");
        let directories = reader.list(root, None, false)?.into_iter().filter(|entry| entry.mode == Mode::Dir);
        let mut files = BTreeSet::new();
        for layer in directories.map(|entry| entry.id).chain([root]) {
            files.extend(reader.entry(layer, &path)?.filter(|file| file.mode.is_file()).map(|file| file.id));
        }
        self.addresses.retain(|id, _| files.remove(id));
        for id in files {
            match reader.blob(id, MAX_DOCUMENT_BYTES) {
                Err(repos::Error::TooLarge { .. }) => {}
                data => drop(self.addresses.insert(id, addresses_in(&data?))),
            }
        }
        self.commit = Some(commit);
        Ok(())
    }
}

/// A document that no daemon can read has none.
fn addresses_in(data: &[u8]) -> BTreeSet<IpAddr> {
    Document::parse(FILE, data).map(|layer| owners::addresses_in(&layer)).unwrap_or_default()
}
