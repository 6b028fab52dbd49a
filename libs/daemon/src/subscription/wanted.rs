//! The files that a subscription delivers: documents along the search path, and other files by pattern.

use std::collections::BTreeSet;

use globset::{GlobSet, GlobSetBuilder};

use config_documents::schema::values::PathGlob;
use config_documents::{NodeConf, SearchPath};

/// The documents and files that a daemon reads. Only changes of these yield a snapshot.
#[derive(Debug, Clone, Default)]
pub struct Wanted {
    documents: BTreeSet<String>,
    /// Include the documents as the other nodes of the subcluster see them.
    of_all_nodes: bool,
    globs: Vec<PathGlob>,
    set: GlobSet,
}

/// A pattern is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WantedError(String);

impl Wanted {
    /// Selects documents by their names relative to each directory of the search path, such as
    /// `duravip.toml`.
    pub fn documents<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self { documents: names.into_iter().map(str::to_owned).collect(), ..Self::default() }
    }

    /// Includes the layers of the same documents for all other nodes of the subcluster; changes of these
    /// yield snapshots too.
    pub fn of_all_nodes(self) -> Self {
        Self { of_all_nodes: true, ..self }
    }

    /// Adds files by patterns for their path in a working copy, such as `default/nginx/**`.
    pub fn files<'a>(mut self, patterns: impl IntoIterator<Item = &'a str>) -> Result<Self, WantedError> {
        for pattern in patterns {
            self.globs.push(pattern.parse().map_err(|error| WantedError(format!("{error}")))?);
        }
        let mut set = GlobSetBuilder::new();
        for glob in &self.globs {
            set.add(glob.glob().clone());
        }
        self.set = set.build().map_err(|error| WantedError(error.to_string()))?;
        Ok(self)
    }

    pub(super) fn document_names(&self) -> impl Iterator<Item = &str> {
        self.documents.iter().map(String::as_str)
    }

    /// The layers of `cluster.toml`, which every subscription reads because it defines the search path.
    pub(super) fn cluster_layers() -> Vec<String> {
        SearchPath::shared().layers_of("cluster.toml").collect()
    }

    /// Every path at which a wanted document may have a layer; `search_path` is that of the node itself.
    pub(super) fn layers(&self, search_path: &SearchPath, conf: &NodeConf<'_>) -> BTreeSet<String> {
        let others = self.others(conf);
        let paths = others.iter().map(NodeConf::search_path).chain([search_path]);
        paths.flat_map(|path| self.documents.iter().flat_map(|name| path.layers_of(name))).collect()
    }

    /// The other nodes whose documents are wanted, each with its view of the files.
    pub(super) fn others<'a>(&self, conf: &NodeConf<'a>) -> Vec<NodeConf<'a>> {
        let nodes =
            conf.cluster().nodes_of(conf.subcluster()).filter(|node| self.of_all_nodes && node.name != conf.node());
        nodes.map(|node| conf.for_node(&node.name)).collect()
    }

    /// True when a pattern matches the path.
    pub(super) fn matches(&self, path: &str) -> bool {
        self.set.is_match(path)
    }

    /// The smallest set of directories that contain all files that the patterns can match.
    pub(super) fn roots(&self) -> Vec<String> {
        let mut roots: Vec<String> = self.globs.iter().map(|glob| literal_prefix(&glob.to_string())).collect();
        roots.sort();
        roots.dedup_by(|later, earlier| is_below(later, earlier));
        roots
    }
}

/// The directories before the first component with a wildcard; for a pattern without one, its directory.
fn literal_prefix(pattern: &str) -> String {
    let components: Vec<&str> = pattern.split('/').collect();
    let special = |component: &&str| component.contains(['*', '?', '[', '{', '\\']);
    let fixed = components.iter().position(special).unwrap_or(components.len() - 1);
    components[..fixed].join("/")
}

/// True for the directory itself and every path below it.
pub(super) fn is_below(path: &str, directory: &str) -> bool {
    directory.is_empty() || path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn pattern_roots_are_minimal() {
        let wanted = Wanted::default()
            .files(["default/nginx/**", "default/nginx/sites/*", "n1/a.conf", "default/ngin?x", "global/{a,b}/c"])
            .unwrap();
        assert_eq!(wanted.roots(), ["default", "global", "n1"]);
        assert!(wanted.matches("default/nginx/deep/er") && wanted.matches("n1/a.conf") && wanted.matches("global/b/c"));
        assert!(!wanted.matches("n1/b.conf") && !wanted.matches("default/other"));
        assert_eq!(Wanted::default().files(["**/x"]).unwrap().roots(), [""]);
        assert!(Wanted::documents(["a.toml"]).roots().is_empty());
        assert!(Wanted::default().files(["a["]).is_err());
    }
}
