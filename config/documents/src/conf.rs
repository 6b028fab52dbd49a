//! A node's configuration as its daemons read it.
//!
//! ```
//! # use config_documents::{MemoryFiles, NodeConf, schema::duravip::Duravip};
//! let files = MemoryFiles::from_texts([
//!     ("global/cluster.toml", "[node.n1]\naddress = \"10.0.0.11\"\ngroups = [\"relays\"]"),
//!     ("default/duravip.toml", "dead_after = \"300ms\""),
//!     ("relays/duravip.toml", "dead_after = \"500ms\""),
//! ]);
//! let conf = NodeConf::read(&files, "n1", None)?;
//! assert_eq!(conf.search_path().to_string(), "n1:relays:default:global");
//! let duravip: Duravip = conf.load()?;
//! assert_eq!(duravip.dead_after.to_string(), "500ms");
//! # Ok::<(), config_documents::ConfError>(())
//! ```

mod cluster_cache;

use std::sync::Arc;

use sha2::{Digest, Sha256};

use self::cluster_cache::ClusterCache;
use super::effective::{self, Effective, EffectiveError, EffectiveFile};
use super::files::{Files, FilesError};
use super::location::KeyPath;
use super::mistake::{Mistake, Mistakes};
use super::schema::cluster::Cluster;
use super::schema::{self, Context, DocumentKind, Schema, misplaced};
use super::search_path::{SearchPath, SearchPathError};

static CLUSTERS: ClusterCache = ClusterCache::new();

/// A node's configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfError {
    #[error(transparent)]
    Files(FilesError),
    /// The documents are invalid. One mistake per line.
    #[error("{0}")]
    Refused(Mistakes),
    /// `EC_CONF_SEARCH_PATH` is invalid.
    #[error("EC_CONF_SEARCH_PATH: {0}")]
    SearchPath(#[from] SearchPathError),
}

impl From<FilesError> for ConfError {
    fn from(error: FilesError) -> Self {
        if error.is_too_large() {
            return Self::Refused(Mistake::whole(&error.path, error.source.to_string()).into());
        }
        Self::Files(error)
    }
}

impl From<EffectiveError> for ConfError {
    fn from(error: EffectiveError) -> Self {
        match error {
            EffectiveError::Files(error) => error.into(),
            EffectiveError::Refused(mistakes) => Self::Refused(mistakes),
        }
    }
}

impl From<Mistakes> for ConfError {
    fn from(mistakes: Mistakes) -> Self {
        Self::Refused(mistakes)
    }
}

/// A node's view of a tree of files.
pub struct NodeConf<'a> {
    files: &'a dyn Files,
    node: String,
    subcluster: String,
    search_path: SearchPath,
    /// Shared with the views of other nodes.
    cluster: Arc<Cluster>,
}

impl<'a> NodeConf<'a> {
    /// Reads `global/cluster.toml`, which defines the node's groups. `subcluster` is the one in the node's
    /// certificate; without a certificate it comes from `cluster.toml`, else it is `default`. A
    /// `cluster.toml` that contradicts the certificate is refused.
    pub fn read(files: &'a dyn Files, node: &str, subcluster: Option<&str>) -> Result<Self, ConfError> {
        let cluster = CLUSTERS.read(files)?;
        let named = cluster.nodes.get(node).map(|node| node.subcluster.as_str());
        if let (Some(named), Some(certified)) = (named, subcluster)
            && named != certified
        {
            let document = effective::document(files, &SearchPath::shared(), DocumentKind::Cluster.file_name())?;
            return Err(ConfError::Refused(subcluster_mismatch(&document, node, named, certified).into()));
        }
        let subcluster = subcluster.or(named).unwrap_or("default").to_owned();
        let search_path = SearchPath::of_node(node, cluster.groups_of(node));
        Ok(Self { files, node: node.to_owned(), subcluster, search_path, cluster })
    }

    /// Replaces the search path.
    pub fn with_search_path(mut self, search_path: SearchPath) -> Self {
        self.search_path = search_path;
        self
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    pub fn subcluster(&self) -> &str {
        &self.subcluster
    }

    /// Another node's view of the same files. The result is only as complete as the files: a subscription
    /// holds no more than what it asked for.
    pub fn for_node(&self, node: &str) -> NodeConf<'a> {
        let subcluster = self.cluster.nodes.get(node).map_or("default", |node| node.subcluster.as_str()).to_owned();
        let search_path = SearchPath::of_node(node, self.cluster.groups_of(node));
        NodeConf { files: self.files, node: node.to_owned(), subcluster, search_path, cluster: self.cluster.clone() }
    }

    /// Sets the subcluster of a node that `cluster.toml` does not name.
    #[must_use]
    pub fn or_subcluster(mut self, subcluster: &str) -> Self {
        if !self.cluster.nodes.contains_key(&self.node) {
            subcluster.clone_into(&mut self.subcluster);
        }
        self
    }

    /// The existing layers of a document of this node, least specific first.
    pub fn layers(&self, name: &str) -> Result<Vec<String>, ConfError> {
        let mut existing = Vec::new();
        for path in self.search_path.layers_of(name) {
            if self.files.read(&path)?.is_some() {
                existing.push(path);
            }
        }
        Ok(existing)
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The directories in which the node looks files up.
    pub fn search_path(&self) -> &SearchPath {
        &self.search_path
    }

    /// The effective file of any name.
    pub fn file(&self, name: &str) -> Result<EffectiveFile, ConfError> {
        Ok(effective::effective(self.files, &self.search_path, name)?)
    }

    /// The effective document of a kind; empty when no layer exists.
    pub fn document(&self, kind: DocumentKind) -> Result<Effective, ConfError> {
        // All nodes must agree on the members, so a node's own search path does not apply to `cluster.toml`.
        let shared = SearchPath::shared();
        let search_path = if kind == DocumentKind::Cluster { &shared } else { &self.search_path };
        Ok(effective::document(self.files, search_path, kind.file_name())?)
    }

    /// A document, resolved and validated. When no layer exists, all values are defaults.
    pub fn load<S: Schema>(&self) -> Result<S, ConfError> {
        Ok(schema::resolve(&self.document(S::KIND)?, &self.context())?)
    }

    /// What references in the node's documents are validated against.
    pub fn context(&self) -> Context<'_> {
        Context { cluster: &self.cluster, subcluster: &self.subcluster, node: Some(&self.node) }
    }
}

/// Reads `global/cluster.toml`; when it does not exist, there are no nodes.
pub fn read_cluster(files: &dyn Files) -> Result<Cluster, ConfError> {
    CLUSTERS.read(files).map(Arc::unwrap_or_clone)
}

/// Like [`read_cluster`], without the cache.
fn parse_cluster(files: &dyn Files) -> Result<Cluster, ConfError> {
    let document = effective::document(files, &SearchPath::shared(), DocumentKind::Cluster.file_name())?;
    if let Some(mistake) = document
        .layers()
        .iter()
        .filter(|layer| layer.exists)
        .find_map(|layer| misplaced(DocumentKind::Cluster, &layer.path))
    {
        return Err(ConfError::Refused(mistake.into()));
    }
    let no_nodes = Cluster::default();
    Ok(schema::resolve(&document, &Context { cluster: &no_nodes, subcluster: "default", node: None })?)
}

/// The mistake for a `cluster.toml` that defines another subcluster for a node than its certificate. The
/// node's daemons use that of the certificate, so they would disagree with the server.
pub fn subcluster_mismatch(document: &Effective, node: &str, defined: &str, certified: &str) -> Mistake {
    let path = KeyPath::keys(["node", node, "subcluster"]);
    let message = format!("the node {node} belongs to the subcluster \"{certified}\", not \"{defined}\"");
    let hint = match document.get(&path) {
        None => format!("set subcluster = \"{certified}\""),
        Some(_) => "`eccfg node move` changes the subcluster of a node".to_owned(),
    };
    document.mistake(&path, message).with_hint(hint)
}

/// The identity of a configuration without a commit: a hash of the effective documents of `node` and of all
/// nodes in `cluster.toml`. Equal trees have equal hashes on every machine; comments, the order of keys and
/// files other than documents do not matter. 40 hexadecimal digits, like a commit id.
pub fn hash(files: &dyn Files, node: &str) -> Result<String, ConfError> {
    let cluster = read_cluster(files)?;
    let mut nodes: Vec<&str> = cluster.nodes.keys().map(String::as_str).collect();
    if !nodes.contains(&node) {
        nodes.push(node);
    }
    nodes.sort_unstable();
    let mut hash = Sha256::new();
    // Names and texts have their lengths in front, so that no two different lists of documents hash alike.
    let mut add = |name: &str, document: &Effective| {
        let text = canonical(document.to_json()).to_string();
        hash.update((name.len() as u64).to_be_bytes());
        hash.update(name);
        hash.update((text.len() as u64).to_be_bytes());
        hash.update(text);
    };
    add("cluster.toml", &effective::document(files, &SearchPath::shared(), "cluster.toml")?);
    for node in nodes {
        let search_path = SearchPath::of_node(node, cluster.groups_of(node));
        for kind in [DocumentKind::Duravip, DocumentKind::Logd, DocumentKind::Cidr] {
            let document = effective::document(files, &search_path, kind.file_name())?;
            add(&format!("{node}/{}", kind.file_name()), &document);
        }
    }
    Ok(hex::encode(&hash.finalize()[..20]))
}

/// Sorts the keys of every object, so that equal values have equal texts.
pub fn canonical(value: serde_json::Value) -> serde_json::Value {
    match value {
        serde_json::Value::Object(entries) => {
            let mut entries: Vec<_> = entries.into_iter().map(|(key, value)| (key, canonical(value))).collect();
            entries.sort_by(|a, b| a.0.cmp(&b.0));
            serde_json::Value::Object(entries.into_iter().collect())
        }
        serde_json::Value::Array(items) => items.into_iter().map(canonical).collect(),
        other => other,
    }
}
