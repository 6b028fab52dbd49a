//! The newest [epoch](ec_wire::epoch) that this node has seen of its cluster.
//!
//! After a restore from a backup, a server of the lost cluster may still run. An agent that starts and reaches
//! that server first would take its node back to the lost history. So the epoch is in a file of its own,
//! `epoch` in the agent's data directory: `<cluster id> <epoch>`. Clusters that were never restored have none.
//! The id is that of the CA: a node that moves to another cluster begins anew.

use std::path::{Path, PathBuf};

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ec_wire::{Target, epoch};

pub(super) const FILE: &str = "epoch";

pub(crate) struct SeenEpoch {
    path: PathBuf,
    cluster_id: String,
    epoch: u64,
}

impl SeenEpoch {
    pub(crate) fn open(data: &Path, cluster_id: &str) -> Self {
        let path = data.join(FILE);
        let stored = std::fs::read_to_string(&path).unwrap_or_default();
        let epoch = stored.trim().split_once(' ').filter(|(id, _)| *id == cluster_id);
        let epoch = epoch.and_then(|(_, epoch)| epoch.parse().ok()).unwrap_or(0);
        Self { path, cluster_id: cluster_id.to_owned(), epoch }
    }

    /// Whether a target is of the newest epoch.
    pub(crate) async fn accept(&mut self, target: &Target) -> bool {
        let found = epoch::of_serial(target.serial);
        if found < self.epoch {
            tracing::warn!(
                serial = target.serial,
                file = %self.path.display(),
                "ignored the target of a server from before the cluster was restored from a backup: stop that server; \
                 to follow it nevertheless, remove the file and restart the agent"
            );
            return false;
        }
        if found > self.epoch {
            self.epoch = found;
            let (path, text) = (self.path.clone(), format!("{} {found}\n", self.cluster_id));
            let written = blocking(move || ec_daemon::os::files::write_atomic(&path, text.as_bytes(), 0o600)).await;
            if let Ok(Err(error)) = written {
                tracing::warn!(error = %Chain(&error), "the cluster's epoch is not recorded");
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn earlier_epochs_of_the_same_cluster_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let target = |serial| Target { serial, ..Target::default() };
        let restored = target(epoch::first_serial(7) + 1);
        let mut seen = SeenEpoch::open(dir.path(), "a");
        assert!(seen.accept(&target(900)).await && !dir.path().join("epoch").exists());
        assert!(seen.accept(&restored).await && !seen.accept(&target(901)).await);
        assert!(!SeenEpoch::open(dir.path(), "a").accept(&target(901)).await, "also after a restart");
        assert!(SeenEpoch::open(dir.path(), "b").accept(&target(1)).await, "another cluster");
    }
}
