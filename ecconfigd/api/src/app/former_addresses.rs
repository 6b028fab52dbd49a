//! The virtual addresses that members of a subcluster could own at earlier revisions.
//!
//! A renamed group or a moved file can leave an address in a layer that no node reads. The history distinguishes that
//! from a layer for another subcluster. It is the same on all servers, and survives their restarts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{Head, RepoName, RevisionRecord};

use super::node_repos::NodeRepos;
use super::virtual_addresses::{FILE, SubclusterLayers};
use crate::problem::ApiError;

/// The most changes of addresses and nodes that one search goes back. Each costs a parse of these documents.
const SEARCHED_CHANGES: usize = 100;

/// What is known of one subcluster. It is searched only while it has an address that no node reads.
#[derive(Default)]
pub(super) struct FormerAddresses {
    /// The revisions of the subcluster and of `global` up to which the history was searched.
    searched: [u64; 2],
    pub(super) ownable: BTreeSet<IpAddr>,
}

impl FormerAddresses {
    /// Searches the revisions that are new since the last call, the newest first. Blocks.
    pub(super) fn update(&mut self, core: &Core, subcluster: &RepoName, present: &NodeRepos) -> Result<(), ApiError> {
        let repos = [subcluster.clone(), RepoName::global()];
        let newest = [present.head().revision, present.global_head().revision];
        if newest.contains(&0) {
            return Ok(());
        }
        if newest[0] < self.searched[0] || newest[1] < self.searched[1] {
            // A restore, or a new subcluster of the same name, has another history.
            *self = Self::default();
        }
        let mut own = core.repos().revision_record(&repos[0], newest[0])?;
        let mut global = core.repos().revision_record(&repos[1], newest[1])?;
        let mut changes = 0;
        while changes < SEARCHED_CHANGES && (own.revision > self.searched[0] || global.revision > self.searched[1]) {
            // Step back in the repository that has changed last. Before its first revision, no node had a layer.
            let last = if own.time_ms > global.time_ms { &mut own } else { &mut global };
            if last.revision == 1 {
                break;
            }
            let earlier = core.repos().revision_record(&last.repo, last.revision - 1)?;
            if changes_owners(&std::mem::replace(last, earlier)) {
                changes += 1;
                let files = present.at(head_of(&own), head_of(&global)).open()?;
                // No daemon has used documents that cannot be read.
                if let Ok(layers) = SubclusterLayers::read(&files, subcluster) {
                    let named = layers.addresses();
                    self.ownable.extend(&named - &layers.without_owner(named.clone()));
                }
            }
        }
        self.searched = newest;
        Ok(())
    }
}

fn changes_owners(record: &RevisionRecord) -> bool {
    record.paths_truncated || record.paths.iter().any(|path| path == "cluster.toml" || path.ends_with(FILE))
}

fn head_of(record: &RevisionRecord) -> Head {
    Head { revision: record.revision, commit: record.commit }
}
