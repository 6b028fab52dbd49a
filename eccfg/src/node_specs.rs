//! The nodes for which the command line makes plans from a working copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config_documents::conf::read_cluster;
use config_documents::{Checkout, ConfError, Files, services};
use config_plan::templates::rendered_name;
use ec_wire::NodeInfo;
use ec_wire::report::Partial;
use ec_wire::spec::{Declarations, DeclaredService, NodeSpec};
use repos::worktree::WorkingCopy;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;

/// A command that can do without a server does not wait longer for one.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for `eccfg render`, which scripts call for one file after another.
const RENDER_TIMEOUT: Duration = Duration::from_secs(2);
/// The operating system of a node that no server has described.
const ASSUMED_SYSTEM: &str = "debian";

/// What a server knows about the nodes of a subcluster.
#[derive(Clone)]
pub struct Reported {
    pub nodes: Vec<NodeSpec>,
    /// The servers have revisions that the working copy lacks.
    pub is_behind: bool,
    /// The files that were edited by hand, by node. It has only nodes with such files, whose reports the caller may read.
    pub hand_edits: BTreeMap<String, Vec<String>>,
    /// The revisions that the services run, by node. It lacks the nodes that run only the newest ones.
    pub runs: BTreeMap<String, Partial>,
    /// The service that the failure of a node is blamed on, by node.
    pub failed_services: BTreeMap<String, String>,
}

impl Context<'_> {
    /// Asks a server about the nodes of a subcluster. `None` if none answers soon. Asks nothing on a terminal.
    pub async fn nodes_if_reachable(&mut self, wc: &WorkingCopy, subcluster: &str) -> Option<Reported> {
        let client = self.connect(Some(wc), Access::Unprompted).await.ok()?;
        let is_behind = tokio::time::timeout(SERVER_TIMEOUT, is_behind(wc, &client)).await.ok()?;
        let specs = tokio::time::timeout(SERVER_TIMEOUT, client.node_specs_with_runs(subcluster)).await.ok()?.ok()?;
        let nodes = tokio::time::timeout(SERVER_TIMEOUT, client.nodes()).await.ok().and_then(Result::ok);
        let hand_edits = hand_edits_of(nodes.as_deref().unwrap_or_default());
        let failed_services = failed_services_of(nodes.as_deref().unwrap_or_default());
        Some(Reported { nodes: specs.nodes, is_behind, hand_edits, runs: specs.runs, failed_services })
    }

    /// Asks a server about one node. `None` if none answers soon, or if the node's agent has reported no service.
    pub async fn node_if_reachable(&mut self, wc: &WorkingCopy, subcluster: &str, node: &str) -> Option<NodeSpec> {
        let client = self.connect(Some(wc), Access::Unprompted).await.ok()?;
        let specs = tokio::time::timeout(RENDER_TIMEOUT, client.node_specs(subcluster)).await.ok()?.ok()?;
        specs.nodes.into_iter().find(|spec| spec.name == node && !spec.declarations.is_empty())
    }

    /// Says what a commit of the local edits does that plans from this working copy cannot show.
    pub fn note_blind_spots(
        &mut self,
        wc: &WorkingCopy,
        edited: &BTreeSet<String>,
        subcluster: &str,
        reported: Option<&Reported>,
    ) {
        if !edited.is_empty() && reported.is_some_and(|reported| reported.is_behind) {
            self.ui.note("the servers have newer revisions, which a commit is merged with; `eccfg pull` gets them");
        }
        // A mistake in that document is reported with the plans.
        let cluster = read_cluster(&Checkout::new(wc.root())).unwrap_or_default();
        let mut others: BTreeSet<&str> = cluster.nodes.values().map(|node| node.subcluster.as_str()).collect();
        others.remove(subcluster);
        if !others.is_empty() && edited.iter().any(|path| path.starts_with("global/")) {
            let others = Vec::from_iter(others).join(", ");
            self.ui.note(format!(
                "the edits of global/ also reach the nodes of {others}, which are left out here; the gate checks them"
            ));
        }
    }
}

async fn is_behind(wc: &WorkingCopy, client: &ConfigClient) -> bool {
    for (repo, base) in crate::update::bases(wc).unwrap_or_default() {
        if client.head(&repo).await.is_ok_and(|head| head.revision > base.revision) {
            return true;
        }
    }
    false
}

fn hand_edits_of(nodes: &[NodeInfo]) -> BTreeMap<String, Vec<String>> {
    let edited = nodes.iter().filter(|node| !node.edited.is_empty());
    edited.map(|node| (node.name.clone(), node.edited.clone())).collect()
}

fn failed_services_of(nodes: &[NodeInfo]) -> BTreeMap<String, String> {
    nodes.iter().filter_map(|node| Some((node.name.clone(), node.failure.as_ref()?.service.clone()?))).collect()
}

/// Returns a node that no server has described. It is assumed to have the services that the tree declares for Debian.
pub fn assumed_managed(node: &str, subcluster: &str) -> NodeSpec {
    let systems = Some(vec![ASSUMED_SYSTEM.to_owned()]);
    NodeSpec::new(node, subcluster, Declarations { services: Vec::new(), systems })
}

/// Returns the nodes of `cluster.toml`, for a preview without a server. Each is assumed to install every directory with
/// templates, and to be a managed Debian machine if the tree declares services.
pub fn assumed(files: &dyn Files, subcluster: &str) -> Result<Vec<NodeSpec>, ConfError> {
    let mut directories = BTreeSet::new();
    let mut declarations = Declarations::default();
    for path in files.list("")? {
        let Some((_, name)) = path.split_once('/') else { continue };
        if name == services::FILE {
            declarations.systems = Some(vec![ASSUMED_SYSTEM.to_owned()]);
        }
        if let Some((directory, _)) = rendered_name(name).and_then(|name| name.split_once('/')) {
            directories.insert(directory.to_owned());
        }
    }
    declarations.services = directories.iter().map(|from| DeclaredService::of_directory(from)).collect();
    let cluster = read_cluster(files)?;
    Ok(cluster.nodes_of(subcluster).map(|node| NodeSpec::new(&node.name, subcluster, declarations.clone())).collect())
}

#[cfg(test)]
mod tests {
    use config_documents::MemoryFiles;

    use super::*;

    #[test]
    fn assumed_nodes_install_directories_with_templates() {
        let files = MemoryFiles::from_texts([
            ("global/cluster.toml", "[node.n1]\n[node.n2]\nsubcluster = \"east\"\n"),
            ("default/nginx/a.conf.j2", ""),
            ("default/plain/a.conf", ""),
        ]);
        let nodes = assumed(&files, "default").unwrap();
        assert_eq!(nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>(), ["n1"]);
        assert_eq!(nodes[0].declarations.directories(), BTreeSet::from(["nginx"]));
    }
}
