//! A snapshot of what the servers know about the leaving node and its cluster.

use std::collections::BTreeSet;

use config_documents::schema::logd::Logd;
use config_documents::{DocumentKind, MemoryFiles, NodeConf, SearchPath};
use config_plan::CLUSTER_FILE;
use ec_wire::{ClientError, ClusterInfo};

use super::super::remove::read;
use crate::client::ConfigClient;

pub(super) struct Standing {
    pub(super) client: ConfigClient,
    pub(super) node: String,
    pub(super) cluster: ClusterInfo,
    /// The other nodes that have joined or enrolled.
    pub(super) others: BTreeSet<String>,
    /// Whether it is a member of a DuraVIP that has addresses.
    pub(super) needs_duravip: bool,
    /// Its newest `logd.toml`, unless that is invalid.
    pub(super) logd: Option<Logd>,
}

impl Standing {
    pub(super) async fn read(client: ConfigClient, node: &str) -> Result<Self, ClientError> {
        let cluster = client.cluster().await?;
        let own = client.node(node).await?;
        let registered = client.nodes().await?.into_iter().filter(|other| other.role.is_some());
        let others = registered.map(|other| other.name).filter(|name| name != node).collect();

        let mut paths = vec![CLUSTER_FILE.to_owned()];
        paths.extend(SearchPath::of_node(node, &own.groups).layers_of(DocumentKind::Logd.file_name()));
        let mut files = MemoryFiles::default();
        for path in paths {
            let data = read(&client, &own.subcluster, &path).await?;
            files.0.extend(data.map(|data| (path, data)));
        }
        let logd = NodeConf::read(&files, node, Some(&own.subcluster)).and_then(|conf| conf.load()).ok();
        let needs_duravip = own.needs.iter().any(|daemon| daemon == "duravip");
        Ok(Self { client, node: node.to_owned(), cluster, others, needs_duravip, logd })
    }

    pub(super) fn is_last(&self) -> bool {
        self.others.is_empty()
    }

    pub(super) fn is_server(&self) -> bool {
        self.cluster.members.iter().any(|member| member.node == self.node)
    }

    /// Documents may still name a node that was removed.
    pub(super) fn is_registered(&self, node: &str) -> bool {
        node == self.node || self.others.contains(node)
    }

    /// Returns their URLs.
    pub(super) fn other_servers(&self) -> Vec<String> {
        let others = self.cluster.members.iter().filter(|member| member.node != self.node);
        others.map(|member| format!("https://{}", member.address)).collect()
    }
}

/// Whether the servers say that this machine was removed or replaced.
pub(super) fn is_revoked(error: &ClientError) -> bool {
    error.api().is_some_and(|error| error.problem.certificate_revoked)
}
