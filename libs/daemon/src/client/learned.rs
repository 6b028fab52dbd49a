//! The servers that a client has learned from the cluster, in addition to those that it was configured with.
//!
//! ```text
//! servers.json: {"configured": [URL, …], "servers": [URL, …]}, replaced atomically
//! ```
//!
//! A list applies only while it has a server in common with the configuration. A cluster that was restored elsewhere
//! has the same CA, and its clients must not fall back to the original.

use std::path::{Path, PathBuf};

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};

use crate::os::files::{self, FileError};
use ec_wire::error::Chain;
use ec_wire::{MAX_LISTED_SERVERS, ServerUrl};

/// The name of the file in a program's data directory.
pub const SERVERS_FILE: &str = "servers.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct List {
    /// The configuration with which the servers were learned.
    configured: Vec<ServerUrl>,
    servers: Vec<ServerUrl>,
}

#[derive(Debug)]
pub(super) struct Learned {
    /// All are written, and the newest is read.
    files: Vec<PathBuf>,
    list: ArcSwap<List>,
}

impl Learned {
    /// A missing or damaged file is an empty list, which the next response replaces.
    pub(super) fn open(files: Vec<PathBuf>) -> Self {
        let read = |file: &PathBuf| {
            let list: List = serde_json::from_str(&files::read_text(file).ok()?).ok()?;
            Some((file.metadata().ok()?.modified().ok()?, list))
        };
        let newest = files.iter().filter_map(read).max_by_key(|(modified, _)| *modified);
        Self { files, list: ArcSwap::from_pointee(newest.map(|(_, list)| list).unwrap_or_default()) }
    }

    /// The servers to try after the configured ones.
    pub(super) fn beyond(&self, configured: &[ServerUrl]) -> Vec<ServerUrl> {
        let list = self.list.load();
        let applies = list.configured.iter().chain(&list.servers).any(|server| configured.contains(server));
        list.servers.iter().filter(|server| applies && !configured.contains(server)).cloned().collect()
    }

    /// Takes the list in a response's header.
    pub(super) async fn update(&self, configured: &[ServerUrl], header: &str) {
        let servers: Vec<ServerUrl> =
            header.split(',').filter_map(|server| server.parse().ok()).take(MAX_LISTED_SERVERS).collect();
        let further = servers.iter().filter(|server| !configured.contains(server));
        if further.eq(&self.beyond(configured)) {
            return;
        }
        let list = List { configured: configured.to_vec(), servers };
        let (files, text) = (self.files.clone(), serde_json::to_vec(&list).unwrap_or_default());
        self.list.store(list.into());
        let writing = ec_wire::sync::blocking(move || {
            for error in files.iter().filter_map(|file| write(file, &text).err()) {
                tracing::debug!(error = %Chain(&error), "the list of servers is not kept there");
            }
        });
        let _ = writing.await;
    }
}

fn write(file: &Path, text: &[u8]) -> Result<(), FileError> {
    files::create_dirs(files::parent(file), 0o755)?;
    files::write_atomic(file, text, 0o644)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn urls(hosts: &str) -> Vec<ServerUrl> {
        hosts.split_whitespace().map(|host| host.parse().unwrap()).collect()
    }

    #[tokio::test]
    async fn the_list_is_kept_for_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(SERVERS_FILE);
        let open = || Learned::open(vec![file.clone()]);
        std::fs::write(&file, "{damaged").unwrap();
        open().update(&urls("alias"), "n1:2027,http://plain,n2:2027").await;
        assert_eq!(open().beyond(&urls("alias")), urls("n1 n2"));
        assert_eq!(open().beyond(&urls("n2")), urls("n1"));
        assert_eq!(open().beyond(&urls("restored-elsewhere")), urls(""));
        open().update(&urls("alias"), "").await;
        assert_eq!(open().beyond(&urls("alias")), urls(""));
    }
}
