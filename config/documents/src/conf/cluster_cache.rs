//! Keeps the last parsed versions of `cluster.toml`. Every plan needs that document, and it rarely changes.
//!
//! Invariant: the key is the whole input of the parser, so an entry cannot become stale. The files are read on every
//! call, because a server records what a verdict depends on.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;

use super::{ConfError, parse_cluster};
use crate::files::{Files, FilesError, MemoryFiles};
use crate::schema::DocumentKind;
use crate::schema::cluster::Cluster;
use crate::search_path::SearchPath;

/// Enough for both sides of a commit and both sides of a rollout. A further entry replaces the oldest.
const MAX_ENTRIES: usize = 4;
/// Enough for some thousand nodes. A larger document is parsed on every call.
const MAX_TEXT_BYTES: usize = 512 << 10;

pub(super) struct ClusterCache {
    /// Newest first.
    entries: Mutex<VecDeque<Entry>>,
}

struct Entry {
    layers: MemoryFiles,
    cluster: Arc<Cluster>,
}

impl ClusterCache {
    pub(super) const fn new() -> Self {
        Self { entries: Mutex::new(VecDeque::new()) }
    }

    /// Returns what [`parse_cluster`] returns. Errors are not kept.
    pub(super) fn read(&self, files: &dyn Files) -> Result<Arc<Cluster>, ConfError> {
        let layers = read_layers(files)?;
        if let Some(known) = locked(&self.entries).iter().find(|entry| entry.layers == layers) {
            return Ok(Arc::clone(&known.cluster));
        }
        let cluster = Arc::new(parse_cluster(&layers)?);
        let text_bytes: usize = layers.0.values().map(Vec::len).sum();
        if text_bytes <= MAX_TEXT_BYTES {
            let mut entries = locked(&self.entries);
            entries.push_front(Entry { layers, cluster: Arc::clone(&cluster) });
            entries.truncate(MAX_ENTRIES);
        }
        Ok(cluster)
    }
}

/// Returns the existing layers of `cluster.toml`, including a misplaced one.
fn read_layers(files: &dyn Files) -> Result<MemoryFiles, FilesError> {
    let mut layers = MemoryFiles::default();
    for path in SearchPath::shared().layers_of(DocumentKind::Cluster.file_name()) {
        if let Some(data) = files.read(&path)? {
            layers.0.insert(path, data);
        }
    }
    Ok(layers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PATH: &str = "global/cluster.toml";
    const TEXTS: [&str; 8] = [
        "",
        "[node.n1]",
        "[node.n2]",
        "[node.n1]\ngroups = ['a', 'b']",
        "[node.n1]\ngroups = ['b', 'a']",
        "[node.n1]\nsubcluster = 'edge'",
        "[node.n1]\nunknown = 1",
        "[node",
    ];

    proptest! {
        #[test]
        fn random_histories_match_the_parser(
            history in prop::collection::vec((0..=TEXTS.len(), 0..5 * TEXTS.len()), 1..40),
        ) {
            let cache = ClusterCache::new();
            for (global, misplaced) in history {
                // An index beyond the texts stands for a missing file.
                let global = TEXTS.get(global).map(|text| (PATH, *text));
                let misplaced = TEXTS.get(misplaced).map(|text| ("default/cluster.toml", *text));
                let files = MemoryFiles::from_texts(global.into_iter().chain(misplaced));
                let cached = cache.read(&files).map_err(|error| error.to_string());
                let parsed = parse_cluster(&files).map(Arc::new).map_err(|error| error.to_string());
                prop_assert_eq!(cached, parsed);
                prop_assert!(locked(&cache.entries).len() <= MAX_ENTRIES);
            }
        }
    }

    #[test]
    fn only_documents_within_the_limit_are_kept() {
        for (text_bytes, is_kept) in [(MAX_TEXT_BYTES, true), (MAX_TEXT_BYTES + 1, false)] {
            let cache = ClusterCache::new();
            let comment = "#".repeat(text_bytes);
            let files = MemoryFiles::from_texts([(PATH, comment.as_str())]);
            let first = cache.read(&files).unwrap();
            let second = cache.read(&files).unwrap();
            assert_eq!(Arc::ptr_eq(&first, &second), is_kept, "{text_bytes} bytes");
        }
    }
}
