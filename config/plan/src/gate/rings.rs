//! Notes about names in `.rollout.toml` that select no node: a ring without nodes tests nothing.
//!
//! They are accepted, because the node may enrol later.

use std::collections::BTreeSet;

use super::{Collector, FilesError, GLOBAL, Mistake, Proposal};
use config_documents::conf::read_cluster;
use config_documents::hint::nearest;
use config_documents::schema::cluster::{Cluster, Node};
use config_documents::schema::rollout_policy::{FILE, RolloutPolicy};
use config_documents::{MemoryFiles, Mounted};

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    for (repo, proposed) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        if !proposed.changes.iter().any(|change| change.path == FILE.as_bytes()) {
            continue;
        }
        let Some(policy) = proposed.files.read(FILE)?.and_then(|data| RolloutPolicy::parse(&data).ok()) else {
            continue;
        };
        let cluster = cluster_of(proposal);
        let named: Vec<&Node> = cluster.nodes_of(repo).collect();
        let registered = proposal.nodes.iter().filter(|node| node.subcluster == *repo).map(|node| &node.name);
        let nodes: BTreeSet<&String> = named.iter().map(|node| &node.name).chain(registered).collect();
        let labels: BTreeSet<&String> = named.iter().flat_map(|node| &node.labels).collect();
        let groups: BTreeSet<&String> = named.iter().flat_map(|node| &node.groups).collect();
        for ring in &policy.rings {
            let kinds =
                [("node", &ring.nodes, &nodes), ("label", &ring.labels, &labels), ("group", &ring.groups, &groups)];
            for (kind, names, known) in kinds {
                for name in names.iter().filter(|name| !known.contains(name)) {
                    let message = format!("the ring {} names \"{name}\", which is no {kind} of {repo}", ring.name);
                    let hint = match nearest(name, known.iter().map(|known| known.as_str())) {
                        Some(near) => format!("did you mean \"{near}\"?"),
                        None => "`eccfg node list` shows the nodes".to_owned(),
                    };
                    collector.note(Mistake { repo: repo.clone(), ..Mistake::whole(FILE, message).with_hint(hint) });
                }
            }
        }
    }
    Ok(())
}

fn cluster_of(proposal: &Proposal<'_>) -> Cluster {
    let Some(global) = proposal.repos.get(GLOBAL) else { return Cluster::default() };
    read_cluster(&Mounted { subcluster: MemoryFiles::default(), global: global.files }).unwrap_or_default()
}
