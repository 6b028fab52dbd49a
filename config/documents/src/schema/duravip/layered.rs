//! Validates `duravip.toml` for many nodes whose layers differ in little.
//!
//! A shared layer may have thousands of addresses, and every node a layer of its own with its interfaces or
//! services. Validated whole, each node's document would take the time of all addresses. So the addresses of
//! shared layers are merged and resolved once, and a node takes the time of its own layer.
//!
//! Invariant: the result is that of the merged document. Where the parts of a document depend on each other in
//! another way than this module knows, the document is merged and validated whole.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use super::addresses::{self, References};
use super::follow::Follows;
use super::raw::{RawDuravip, RawVip};
use crate::schema::{Checker, Context, DocumentKind, Examined};
use crate::tree::{Item, Table, Value};
use crate::{Document, Effective, KeyPath, LayerFile, Mistake, Mistakes, layers};

/// The key of the addresses.
const VIP: &str = "vip";

/// Validates one document after the other.
#[derive(Default)]
pub struct Examiner {
    /// Those of the last document. More are not kept, since each may have tens of megabytes: callers examine
    /// documents with the same shared layers in succession.
    shared: Option<SharedAddresses>,
}

/// The addresses of layers that several nodes read.
struct SharedAddresses {
    subcluster: String,
    layers: Vec<Arc<str>>,
    merged: Effective,
    vips: Result<BTreeMap<IpAddr, RawVip>, Mistakes>,
    /// By what they refer to and, because a document may name its own node, a node that `cluster.toml` lacks.
    examined: HashMap<(References, Option<String>), Examined>,
}

/// Shared addresses that a node's own layer changes.
struct ChangedAddresses {
    merged: Effective,
    keys: Vec<String>,
}

impl Examiner {
    /// Validates the document that `layers` result in, least specific first. `files` are all paths at which a
    /// layer may exist.
    pub fn examine(&mut self, files: &[LayerFile], layers: &[Arc<Document>], context: &Context<'_>) -> Examined {
        let whole = || DocumentKind::Duravip.examine(&merged(files, layers.iter().map(Arc::as_ref)), context);
        let with_addresses: Vec<&Document> =
            layers.iter().map(Arc::as_ref).filter(|layer: &&Document| has_addresses(layer)).collect();
        let (own, shared) = match with_addresses.split_last() {
            Some((own, shared)) if !shared.is_empty() => (Some(*own), shared),
            _ => (None, &with_addresses[..]),
        };
        let shared = self.shared(context.subcluster, shared);
        let changed = own.map(|own| shared.changed_by(own));
        if matches!(changed, Some(None)) {
            return whole();
        }
        let settings: Vec<Document> = layers.iter().map(|layer| without_addresses(layer)).collect();
        shared.examine_document(&merged(files, &settings), changed.flatten().as_ref(), context).unwrap_or_else(whole)
    }

    /// The merged addresses of these layers of a subcluster.
    fn shared(&mut self, subcluster: &str, layers: &[&Document]) -> &mut SharedAddresses {
        let is_last = |last: &SharedAddresses| {
            last.subcluster == subcluster && last.layers.iter().eq(layers.iter().map(|layer| &layer.file))
        };
        if !self.shared.as_ref().is_some_and(is_last) {
            // The old ones are dropped first: both may be large.
            self.shared = None;
        }
        self.shared.get_or_insert_with(|| SharedAddresses::merge(subcluster, layers))
    }
}

impl SharedAddresses {
    fn merge(subcluster: &str, layers: &[&Document]) -> Self {
        let parts: Vec<Document> = layers.iter().map(|layer| only_addresses(layer)).collect();
        let merged = merged(&[], &parts);
        Self {
            subcluster: subcluster.to_owned(),
            layers: layers.iter().map(|layer| layer.file.clone()).collect(),
            vips: vips_of(&merged),
            merged,
            examined: HashMap::new(),
        }
    }

    /// Validates a document with these addresses. `None` if they cannot be used, but may be valid with the
    /// changes of the own layer.
    fn examine_document(
        &mut self,
        settings: &Effective,
        changed: Option<&ChangedAddresses>,
        context: &Context<'_>,
    ) -> Option<Examined> {
        let is_unchanged = |mistake: &Mistake| changed.is_none_or(|changed| !changed.is_subject_of(mistake));
        let mut errors: Vec<Mistake> = Vec::new();
        errors.extend(self.vips.as_ref().err().into_iter().flatten().filter(|error| is_unchanged(error)).cloned());
        let raw = settings.decode::<RawDuravip>().map_err(|found| errors.extend(found)).ok();
        let own = changed.map_or(Ok(BTreeMap::new()), |changed| vips_of(&changed.merged));
        let own = own.map_err(|found| errors.extend(found)).ok();
        if !errors.is_empty() {
            return Some(Examined { mistakes: Mistakes::from(errors).sorted(), ..Examined::default() });
        }
        let (raw, own, has_vips) = (raw?, own?, !self.vips.as_ref().ok()?.is_empty());

        let mut checker = Checker::new(settings);
        let references = References::of(&super::resolve_settings(raw, has_vips, context, &mut checker));
        let mut all = vec![checker.examined()];
        let Examined { mistakes, unknown_nodes } = self.examine_shared(references.clone(), context);
        let unchanged = |found: Mistakes| Mistakes::from(found.into_iter().filter(is_unchanged).collect::<Vec<_>>());
        all.push(Examined { mistakes: unchanged(mistakes), unknown_nodes: unchanged(unknown_nodes) });
        if let (Some(changed), Ok(vips)) = (changed, &self.vips) {
            let mut checker = Checker::new(&changed.merged);
            drop(addresses::resolve(&own, &Follows::new(vips), &references, context, &mut checker));
            all.push(checker.examined());
        }
        let (mut mistakes, mut unknown_nodes) = (Mistakes::new(), Mistakes::new());
        for examined in all {
            mistakes.extend(examined.mistakes);
            unknown_nodes.extend(examined.unknown_nodes);
        }
        Some(Examined { mistakes: mistakes.sorted(), unknown_nodes: unknown_nodes.sorted() })
    }

    fn examine_shared(&mut self, references: References, context: &Context<'_>) -> Examined {
        let Ok(vips) = &self.vips else { return Examined::default() };
        let of_references = self.examined.entry((references, context.node.map(str::to_owned)));
        let result = of_references.or_insert_with_key(|(references, _)| {
            let mut checker = Checker::new(&self.merged);
            drop(addresses::resolve(vips, &Follows::new(vips), references, context, &mut checker));
            checker.examined()
        });
        result.clone()
    }

    /// The addresses that a more specific layer changes. `None` if it adds or removes some, or changes what
    /// other addresses refer to.
    fn changed_by(&self, own: &Document) -> Option<ChangedAddresses> {
        let (below, item) = (table_at(self.merged.root())?, own.root.entries.get(VIP)?);
        let above = table_at(&own.root)?;
        if own.root.unset.iter().any(|(key, _)| key == VIP) || !above.unset.is_empty() {
            return None;
        }
        let mut changed = Table::default();
        for (address, change) in &above.entries {
            let existing = below.entries.get(address)?;
            let (Value::Table(_), Value::Table(change)) = (&existing.value, &change.value) else { return None };
            let is_reference = |key: &str| matches!(key, "name" | "follow");
            if change.entries.keys().any(|key| is_reference(key)) || !change.unset.is_empty() {
                return None;
            }
            changed.entries.insert(address.clone(), existing.clone());
        }
        let merged = with_value(item, layers::merged([&changed, above]));
        let root = Table { entries: [(VIP.to_owned(), merged)].into(), unset: Vec::new() };
        let keys = above.entries.keys().map(|address| KeyPath::keys([VIP, address]).to_string()).collect();
        Some(ChangedAddresses { merged: Effective::from_document(Document { file: own.file.clone(), root }), keys })
    }
}

impl ChangedAddresses {
    fn is_subject_of(&self, mistake: &Mistake) -> bool {
        let rest = |key: &String| mistake.key.strip_prefix(key.as_str());
        self.keys.iter().filter_map(rest).any(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

fn merged<'a>(files: &[LayerFile], layers: impl IntoIterator<Item = &'a Document>) -> Effective {
    Effective::from_layers(DocumentKind::Duravip.file_name(), files.to_vec(), layers)
}

fn vips_of(effective: &Effective) -> Result<BTreeMap<IpAddr, RawVip>, Mistakes> {
    effective.decode::<RawDuravip>().map(|raw| addresses::by_address(raw.vip))
}

fn table_at(root: &Table) -> Option<&Table> {
    match &root.entries.get(VIP)?.value {
        Value::Table(table) => Some(table),
        _ => None,
    }
}

/// Whether a layer sets or removes addresses.
fn has_addresses(layer: &Document) -> bool {
    layer.root.entries.contains_key(VIP) || layer.root.unset.iter().any(|(key, _)| key == VIP)
}

fn only_addresses(layer: &Document) -> Document {
    let entries = layer.root.entries.get_key_value(VIP).map(|(key, item)| (key.clone(), item.clone()));
    let unset = layer.root.unset.iter().filter(|(key, _)| key == VIP).cloned();
    Document {
        file: layer.file.clone(),
        root: Table { entries: entries.into_iter().collect(), unset: unset.collect() },
    }
}

/// The layer with an empty table of addresses, because some mistakes are located there.
fn without_addresses(layer: &Document) -> Document {
    let entry = |(key, item): (&String, &Item)| {
        let item = if key == VIP { with_value(item, Table::default()) } else { item.clone() };
        (key.clone(), item)
    };
    let entries = layer.root.entries.iter().map(entry).collect();
    Document { file: layer.file.clone(), root: Table { entries, unset: layer.root.unset.clone() } }
}

fn with_value(item: &Item, table: Table) -> Item {
    Item { file: item.file.clone(), key_at: item.key_at, at: item.at, value: Value::Table(table) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::schema::cluster::Cluster;
    use crate::schema::resolve;

    const SETTINGS: &[&str] = &[
        "",
        "",
        "mature = \"6s\"",
        "no_quorum = \"stop\"",
        "wrong = 1",
        "unset = [\"vip\"]",
        "unset = [\"topology\"]",
    ];
    const REFERENCES: &[&str] = &[
        "",
        "topology.\"10.1.0.0/16\".interface = \"eth0\"",
        "topology.\"10.1.0.0/16\".prefix_length = 99",
        "topology.\"10.0.0.0/8\".interface = \"eth1\"\ncheck.smtp.tcp = \"127.0.0.1:25\"",
    ];
    const ADDRESS: &[&str] = &[
        "",
        "",
        "name = \"a\"",
        "services = [\"smtp\"]",
        "services = [\"smtp\", \"imap\"]",
        "checks = [\"smtp\"]",
        "checks = 3",
        "checks = []",
        "preference = \"n2\"",
        "preference = \"n9\"",
        "follow = \"a\"",
        "follow = \"10.1.0.1\"",
        "unset = [\"follow\"]",
    ];

    prop_compose! {
        fn layer()(
            settings in select(SETTINGS),
            references in select(REFERENCES),
            vips in prop::collection::vec(select(ADDRESS), 3),
        ) -> String {
            let mut text = format!("{settings}\n{references}\n");
            for (number, vip) in vips.iter().enumerate().filter(|(_, vip)| !vip.is_empty()) {
                text += &format!("[vip.\"10.1.0.{}\"]\n{vip}\n", number + 1);
            }
            text
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

        #[test]
        fn mistakes_are_those_of_merged_documents(texts in prop::collection::vec(layer(), 4)) {
            let parse = |(number, text): (usize, &String)| {
                Arc::new(Document::parse(&format!("l{number}/duravip.toml"), text.as_bytes()).unwrap())
            };
            let layers: Vec<Arc<Document>> = texts.iter().enumerate().map(parse).collect();
            let text = "[node.n1]\naddress = \"10.1.0.3\"\n[node.n2]\naddress = \"10.9.0.2\"\n";
            let nodes = Effective::from_document(Document::parse("global/cluster.toml", text.as_bytes()).unwrap());
            let none = Cluster::default();
            let cluster: Cluster =
                resolve(&nodes, &Context { cluster: &none, subcluster: "default", node: None }).unwrap();
            let mut examiner = Examiner::default();
            let cases: [(&[usize], Option<&str>); 5] =
                [(&[0, 1], None), (&[0, 2], None), (&[0, 2], Some("n9")), (&[0, 1, 3], None), (&[3], None)];
            for (path, node) in cases {
                let own: Vec<Arc<Document>> = path.iter().map(|layer| layers[*layer].clone()).collect();
                let files: Vec<LayerFile> =
                    own.iter().map(|layer| LayerFile { path: layer.file.to_string(), exists: true }).collect();
                let context = Context { cluster: &cluster, subcluster: "default", node };
                let whole = DocumentKind::Duravip.examine(&merged(&files, own.iter().map(Arc::as_ref)), &context);
                let sorted = |found: Examined| (found.mistakes.sorted(), found.unknown_nodes.sorted());
                prop_assert_eq!(sorted(examiner.examine(&files, &own, &context)), sorted(whole), "layers {:?}", path);
            }
        }
    }
}
