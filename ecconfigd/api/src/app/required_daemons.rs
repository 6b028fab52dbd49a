//! The daemons that the nodes' documents ask for.
//!
//! A daemon that does not run reports nothing, so its silence alone looks like that of a cluster without addresses,
//! logs and counts. The documents make the difference.
//!
//! They are read once for each state of the repositories; nodes with the same layers cost as much as one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use config_documents::{ConfError, Document, DocumentKind, Effective, Files, NodeConf, Value};
use config_plan::daemons::{DAEMONS, Tasks};
use ec_wire::sync::locked;
use ecconfigd_replica::entry::{Head, NodeName, RepoName};

use super::App;
use super::node_repos::NodeRepos;
use crate::problem::ApiError;

/// The daemons that each node needs.
pub(crate) type RequiredDaemons = BTreeMap<NodeName, Vec<String>>;

/// What they follow from: the nodes with their subclusters, and the heads of these and of `global`.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    nodes: BTreeMap<RepoName, Vec<NodeName>>,
    heads: Vec<Head>,
}

/// The newest result.
#[derive(Debug, Default)]
pub(crate) struct RequiredDaemonsCache {
    known: Mutex<Option<(Inputs, Arc<RequiredDaemons>)>>,
    /// Concurrent requests wait for one reading, whose cost grows with the number of nodes.
    turn: tokio::sync::Mutex<()>,
}

impl RequiredDaemonsCache {
    /// As they were last read. Every round of the diagnosis reads them.
    pub(crate) fn last(&self) -> Arc<RequiredDaemons> {
        locked(&self.known).as_ref().map(|(_, needs)| needs.clone()).unwrap_or_default()
    }
}

impl App {
    /// The daemons that the registered nodes need; none for a document that cannot be read, which its daemon reports.
    pub(crate) async fn required_daemons(&self) -> Arc<RequiredDaemons> {
        self.read_required_daemons().await.unwrap_or_else(|error| {
            tracing::debug!("it is not known which daemons the nodes need: {}", error.problem().detail);
            self.required_daemons.last()
        })
    }

    async fn read_required_daemons(&self) -> Result<Arc<RequiredDaemons>, ApiError> {
        let _turn = self.required_daemons.turn.lock().await;
        let mut nodes: BTreeMap<RepoName, Vec<NodeName>> = BTreeMap::new();
        for record in self.core.nodes().all() {
            nodes.entry(record.subcluster.clone()).or_default().push(record.name.clone());
        }
        let global = RepoName::global();
        let heads = self.core.repos().heads(&nodes.keys().chain([&global]).collect::<Vec<_>>())?;
        let inputs = Inputs { nodes, heads };
        let known = locked(&self.required_daemons.known)
            .as_ref()
            .filter(|(known, _)| *known == inputs)
            .map(|(_, needs)| needs.clone());
        if let Some(needs) = known {
            return Ok(needs);
        }
        let views =
            inputs.nodes.iter().map(|(subcluster, nodes)| (NodeRepos::current(self, subcluster), nodes.clone()));
        let views: Vec<_> = views.filter_map(|(view, nodes)| Some((view.ok()?, nodes))).collect();
        let work = move || {
            let mut needs = RequiredDaemons::new();
            for (view, nodes) in views {
                match required_by(&view.open()?, &nodes) {
                    Ok(found) => needs.extend(found),
                    Err(error) => tracing::debug!(%error, "it is not known which daemons the nodes need"),
                }
            }
            Ok(Arc::new(needs))
        };
        let needs = self.blocking(work).await?;
        *locked(&self.required_daemons.known) = Some((inputs, needs.clone()));
        Ok(needs)
    }
}

fn required_by(files: &dyn Files, nodes: &[NodeName]) -> Result<RequiredDaemons, ConfError> {
    let Some(first) = nodes.first() else { return Ok(RequiredDaemons::new()) };
    let first = NodeConf::read(files, first.as_str(), None)?;
    let mut layers: BTreeMap<String, Option<Document>> = BTreeMap::new();
    let mut merged: BTreeMap<Vec<String>, Tasks> = BTreeMap::new();
    let mut needs = RequiredDaemons::new();
    for node in nodes {
        let conf = first.for_node(node.as_str());
        let mut daemons = Vec::new();
        for kind in DAEMONS {
            let mut existing = Vec::new();
            for path in conf.search_path().layers_of(kind.file_name()) {
                if !layers.contains_key(&path) {
                    layers.insert(path.clone(), read_layer(files, &path)?);
                }
                if layers[&path].is_some() {
                    existing.push(path);
                }
            }
            let tasks = merged.entry(existing).or_insert_with_key(|existing| {
                let documents = existing.iter().filter_map(|path| layers[path].as_ref());
                Tasks::of(kind, Effective::from_layers(kind.file_name(), Vec::new(), documents).root())
            });
            let takes_part = kind != DocumentKind::Duravip
                || conf.cluster().nodes.get(node.as_str()).is_none_or(|node| node.duravip);
            if takes_part && tasks.concern(node.as_str()) {
                daemons.push(kind.file_name().trim_end_matches(".toml").to_owned());
            }
        }
        needs.insert(node.clone(), daemons);
    }
    Ok(needs)
}

/// Reads a layer without what is below the second level of its keys, which decides nothing: a layer may have
/// thousands of addresses, and is merged with those of many nodes.
fn read_layer(files: &dyn Files, path: &str) -> Result<Option<Document>, ConfError> {
    let Some(data) = files.read(path)? else { return Ok(None) };
    let mut layer = Document::parse(path, &data)?;
    for item in layer.root.entries.values_mut() {
        if let Value::Table(table) = &mut item.value {
            table.entries.values_mut().for_each(|entry| entry.value = Value::Boolean(true));
        }
    }
    Ok(Some(layer))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use config_documents::MemoryFiles;

    use super::*;

    #[test]
    fn documents_decide_which_daemons_run() {
        let files = MemoryFiles::from_texts([
            ("global/cluster.toml", "[node.a]\n[node.b]\nduravip = false\n[node.c]\ngroups = [\"relays\"]\n[node.d]\n"),
            ("default/duravip.toml", "[topology.\"10.0.0.0/24\"]\ninterface = \"eth0\"\n[vip.\"10.0.0.9\"]\n"),
            ("default/logd.toml", "[managers.a]\nlogfile = \"/var/log/%{l}\"\n"),
            ("relays/logd.toml", "[log.mail]\n"),
            ("d/duravip.toml", "unset = [\"vip\"]\n"),
            ("d/cidr.toml", "[maintain]\nretention = \"30d\"\n"),
        ]);
        let nodes = ["a", "b", "c", "d", "unnamed"].map(|name| name.parse().unwrap());
        let needs = required_by(&files, &nodes).unwrap();
        let of = |node: &str| needs[&node.parse::<NodeName>().unwrap()].join(" ");
        assert_eq!(["a", "b", "c", "d", "unnamed"].map(of), ["duravip logd", "", "duravip logd", "cidr", "duravip"]);
    }
}
