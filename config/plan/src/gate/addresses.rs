//! Notes a change that leaves a virtual address without a possible owner, that replaces half of the members, or that
//! DuraVIP uses only after a restart.
//!
//! The change is accepted, because the next one may add the member. An address that had no possible owner before is
//! not noted again: the diagnosis reports it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::layers::{Parsed, View};
use super::nodes::{in_repo, layer_of};
use super::{Collector, FilesError, GLOBAL, Mistake};
use config_documents::schema::cluster::Cluster;
use config_documents::schema::duravip::owners::{self, Layers};
use config_documents::{ConfError, DocumentKind, MemoryFiles, Mounted, conf};

/// `after` is `cluster.toml` with the change.
pub(super) fn check(view: &View<'_>, after: &Cluster, collector: &mut Collector) -> Result<(), FilesError> {
    let changes_global = changes_owners(view, GLOBAL);
    let subclusters = view.proposal.repos.keys().filter(|repo| *repo != GLOBAL);
    let affected: Vec<&String> = subclusters.filter(|repo| changes_global || changes_owners(view, repo)).collect();
    if affected.is_empty() {
        return Ok(());
    }
    let Some(before) = former_cluster(view, after)? else { return Ok(()) };
    note_witnesses(&before, after, collector);
    for subcluster in affected {
        check_subcluster(view, subcluster, &before, after, collector)?;
    }
    Ok(())
}

fn note_witnesses(before: &Cluster, after: &Cluster, collector: &mut Collector) {
    for node in after.nodes.values().filter(|node| node.duravip) {
        if before.nodes.get(&node.name).is_some_and(|former| former.duravip && former.witness != node.witness) {
            let message = format!("a running duravip on {} refuses the change of witness", node.name);
            let hint = "once the node has the commit, run `systemctl restart duravip` there";
            collector.note(in_repo(GLOBAL, Mistake::whole("cluster.toml", message).with_hint(hint)));
        }
    }
}

/// Whether the members that stay are no majority of the members afterwards.
fn has_new_majority(before: &Cluster, after: &Cluster, subcluster: &str) -> bool {
    let former: BTreeSet<&String> = before.members_of(subcluster).map(|node| &node.name).collect();
    let members: BTreeSet<&String> = after.members_of(subcluster).map(|node| &node.name).collect();
    let staying = former.intersection(&members).count();
    // One of two members can do nothing without the other.
    let is_second_member = staying == 1 && members.len() == 2 && former.len() <= 2;
    !former.is_empty() && !members.is_empty() && staying * 2 <= members.len() && !is_second_member
}

fn note_new_majority(subcluster: &str, collector: &mut Collector) {
    let message = format!("the members of DuraVIP that stay in {subcluster} are no majority of the new ones");
    let hint = "until the new members run and reach the old ones, an address may have no owner, or two; add or \
                replace one member at a time";
    collector.note(in_repo(GLOBAL, Mistake::whole("cluster.toml", message).with_hint(hint)));
}

fn changes_owners(view: &View<'_>, repo: &str) -> bool {
    let changes = view.proposal.repos.get(repo).into_iter().flat_map(|proposed| &proposed.changes);
    let mut layers = changes.filter_map(|change| layer_of(repo, std::str::from_utf8(&change.path).ok()?));
    layers.any(|(kind, _)| matches!(kind, DocumentKind::Cluster | DocumentKind::Duravip))
}

/// `None` if it is not known, or was invalid.
fn former_cluster(view: &View<'_>, after: &Cluster) -> Result<Option<Cluster>, FilesError> {
    let Some(global) = view.proposal.repos.get(GLOBAL) else { return Ok(Some(Cluster::default())) };
    let is_changed = global.changes.iter().any(|change| change.path == DocumentKind::Cluster.file_name().as_bytes());
    if !is_changed {
        return Ok(Some(after.clone()));
    }
    let Some(former) = global.before else { return Ok(None) };
    match conf::read_cluster(&Mounted { subcluster: MemoryFiles::default(), global: former }) {
        Err(ConfError::Files(error)) => Err(error),
        cluster => Ok(cluster.ok()),
    }
}

fn check_subcluster(
    view: &View<'_>,
    subcluster: &str,
    before: &Cluster,
    after: &Cluster,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    // Read the layers of all nodes, as they were and as they will be.
    let nodes = before.nodes_of(subcluster).chain(after.nodes_of(subcluster));
    let paths: BTreeSet<String> = nodes.flat_map(owners::layer_paths).collect();
    let (mut former_layers, mut layers) = (Layers::new(), Layers::new());
    for path in &paths {
        if let Parsed::Document(layer) = view.read_layer(subcluster, path)?.parsed {
            layers.insert(path.clone(), layer);
        }
    }
    let dark = dark_addresses(after, subcluster, &layers);
    let has_new_majority = has_new_majority(before, after, subcluster);
    if dark.is_empty() && !has_new_majority {
        return Ok(());
    }
    for path in &paths {
        if let Some(Parsed::Document(layer)) = view.former_layer(subcluster, path)? {
            former_layers.insert(path.clone(), layer);
        }
    }

    if has_new_majority && former_layers.values().any(|layer| !owners::addresses_in(layer).is_empty()) {
        note_new_majority(subcluster, collector);
    }

    // Note each address once, at a layer that names it. Clients get only the notes of repositories that they change.
    let is_changed = changes_owners(view, subcluster);
    let mut unnoted = &dark - &dark_addresses(before, subcluster, &former_layers);
    for (path, layer) in &layers {
        let named = &unnoted & &owners::addresses_in(layer);
        if named.is_empty() {
            continue;
        }
        unnoted = &unnoted - &named;
        // The author of a change of `global` may not be allowed to read the subcluster's addresses.
        let addresses = if is_changed {
            format!("the virtual address {}", owners::summary(&named))
        } else {
            "some of its virtual addresses".to_owned()
        };
        let message = format!("no member of DuraVIP in {subcluster} may own {addresses}");
        let hint = "an owner reads the layer with the address, has its labels, and has neither duravip = false nor \
                    witness = true in global/cluster.toml";
        let path = if is_changed { path } else { "global/cluster.toml" };
        collector.note(in_repo(subcluster, Mistake::whole(path, message).with_hint(hint)));
    }
    Ok(())
}

fn dark_addresses(cluster: &Cluster, subcluster: &str, layers: &Layers) -> BTreeSet<IpAddr> {
    let addresses = layers.values().flat_map(|layer| owners::addresses_in(layer)).collect();
    owners::without_owner(addresses, cluster.members_of(subcluster), layers)
}
