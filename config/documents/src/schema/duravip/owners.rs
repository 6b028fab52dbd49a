//! Which addresses the documents leave without a possible owner. The gate, the diagnosis and `eccfg node remove` all
//! ask here.
//!
//! A member may own an address if its layers define the address, it has the address's labels, and it is no witness.
//!
//! Non-goals: validating the layers, and what only a running member knows, such as checks and interfaces.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::schema::cluster::Node;
use crate::{Document, DocumentKind, Effective, Item, SearchPath, Table, Value};

/// Existing layers of `duravip.toml`, by their paths in a working copy.
pub type Layers = BTreeMap<String, Arc<Document>>;

/// The paths at which a node reads `duravip.toml`, least specific first.
pub fn layer_paths(node: &Node) -> Vec<String> {
    SearchPath::of_node(&node.name, &node.groups).layers_of(DocumentKind::Duravip.file_name()).collect()
}

/// The addresses that a layer names.
pub fn addresses_in(layer: &Document) -> BTreeSet<IpAddr> {
    let keys = vips(&layer.root).into_iter().flat_map(|vips| vips.entries.keys());
    keys.filter_map(|key| key.parse().ok()).collect()
}

/// Returns those of the addresses that none of the members may own. `layers` must have all that the members read.
pub fn without_owner<'a>(
    mut addresses: BTreeSet<IpAddr>,
    members: impl IntoIterator<Item = &'a Node>,
    layers: &Layers,
) -> BTreeSet<IpAddr> {
    for member in members.into_iter().filter(|member| !member.witness) {
        if addresses.is_empty() {
            break;
        }
        // Only the remaining addresses are merged, so that thousands are not merged again for each member.
        let paths = layer_paths(member);
        let own: Vec<Document> =
            paths.iter().filter_map(|path| Some(narrowed(layers.get(path)?, &addresses))).collect();
        let merged = Effective::from_layers(DocumentKind::Duravip.file_name(), Vec::new(), &own);
        for (key, vip) in vips(merged.root()).into_iter().flat_map(|vips| &vips.entries) {
            if let Ok(address) = key.parse()
                && has_labels(member, vip)
            {
                addresses.remove(&address);
            }
        }
    }
    addresses
}

/// Names the first addresses and counts the others, for a message.
pub fn summary(addresses: &BTreeSet<IpAddr>) -> String {
    const NAMED: usize = 3;
    let named: Vec<String> = addresses.iter().take(NAMED).map(ToString::to_string).collect();
    match addresses.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

fn vips(root: &Table) -> Option<&Table> {
    match &root.entries.get("vip")?.value {
        Value::Table(vips) => Some(vips),
        _ => None,
    }
}

/// A layer with nothing but these addresses, and what it unsets.
fn narrowed(layer: &Document, addresses: &BTreeSet<IpAddr>) -> Document {
    let mut root = Table { unset: layer.root.unset.clone(), ..Table::default() };
    if let (Some(item), Some(all)) = (layer.root.entries.get("vip"), vips(&layer.root)) {
        let wanted = all.entries.iter().filter(|(key, _)| key.parse().is_ok_and(|key| addresses.contains(&key)));
        let entries = wanted.map(|(key, vip)| (key.clone(), vip.clone())).collect();
        let value = Value::Table(Table { entries, unset: all.unset.clone() });
        root.entries.insert("vip".into(), Item { file: item.file.clone(), key_at: item.key_at, at: item.at, value });
    }
    Document { file: layer.file.clone(), root }
}

fn has_labels(member: &Node, vip: &Item) -> bool {
    let Value::Table(keys) = &vip.value else { return true };
    let Some(Value::Array(labels)) = keys.entries.get("labels").map(|item| &item.value) else { return true };
    labels.iter().all(|label| matches!(&label.value, Value::String(label) if member.labels.contains(label)))
}
