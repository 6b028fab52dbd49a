//! What a manager's archive lacks, and the operator's decision that it is lost.

use cluster_api::sync::locked;
use cluster_daemon::control::Failure;
use serde_json::Value;

use super::lines::on_disk;
use super::messages::AcceptedLoss;
use super::{Control, Current, to_json};
use crate::manager::writer::{ARCHIVE, DISK};
use crate::path::now_us;
use crate::read::lacks::{Lacks, Source};

/// Younger lines are on their way, as in every busy log.
const BEHIND_AFTER_US: u64 = 3_000_000;

impl Control {
    pub(super) fn lacks(&self, current: &Current) -> Lacks {
        let Some(manager) = &current.manager else { return Lacks::default() };
        let source = |node: &String| {
            let subcluster = current.cluster.nodes.get(node).map(|node| node.subcluster.clone()).unwrap_or_default();
            Source { node: node.clone(), subcluster, ..Source::default() }
        };
        let mut lacks = Lacks {
            stalled: [ARCHIVE, DISK].iter().filter_map(|about| self.notes.text_about(about)).collect(),
            unreachable: locked(&manager.unreachable).keys().map(source).collect(),
            behind: Vec::new(),
        };
        for (key, since_us) in locked(&manager.behind).iter() {
            if since_us.is_none_or(|since_us| since_us + BEHIND_AFTER_US < now_us()) {
                lacks.behind.push(Source { log: Some(key.log.clone()), since_us: *since_us, ..source(&key.node) });
            }
        }
        lacks
    }

    /// Gives up the directories whose files are missing. The manager then goes on.
    pub(super) async fn accept_loss(&self) -> Result<Value, Failure> {
        let writer = self.current().writer.clone();
        let writer =
            writer.ok_or_else(|| Failure::new(format!("{} is not a manager", self.node)).code("no-manager"))?;
        let output = writer.output.borrow().clone();
        let lost = on_disk(move || writer.identity.accept_loss(&output)).await?.map_err(|error| Failure::of(&error))?;
        if lost.is_empty() {
            return Err(Failure::new(format!("the archive of {} is not missing", self.node)));
        }
        tracing::warn!(?lost, "the operator has accepted the loss of aggregated files");
        to_json(AcceptedLoss { lost })
    }
}
