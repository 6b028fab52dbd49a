//! Remembers that a maintenance or a departure has drained this member. Such a drain is a symptom, which the servers excuse while the
//! maintenance lasts. An operator's own drain is none.
//!
//! The mark is the empty file `maintenance` in the data directory, because the table keeps its released format.

use std::time::Duration;

use duravip_core::Member;
use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::symptoms::Symptom;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::control::ControlService;

const FILE: &str = "maintenance";
/// How long the leader's table with the drain may take to arrive.
const PATIENCE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ControlService {
    /// Marks a drain that the leader has accepted. It waits for the table, since one without the drain ends the mark.
    pub(super) async fn mark_drain(&self) {
        let arrival = async {
            while self.snapshot().await.is_ok_and(|snapshot| !is_drained(&snapshot.member)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(PATIENCE, arrival).await;
        if let Err(error) = block_in_place(|| files::write_atomic(&self.data.join(FILE), b"", 0o600)) {
            tracing::warn!(error = %Chain(&error), "no finding will name this drain after the maintenance");
        }
    }

    pub(super) fn unmark_drain(&self) {
        let path = self.data.join(FILE);
        if path.exists()
            && let Err(error) = block_in_place(|| files::remove(&path))
        {
            tracing::debug!(error = %Chain(&error), "the mark of the maintenance stays");
        }
    }

    /// Returns the symptom of a marked drain. It removes the mark of one that has ended on another member's command.
    pub(super) async fn check_drain(&self) -> Option<Symptom> {
        if !self.data.join(FILE).exists() {
            return None;
        }
        if !is_drained(&self.snapshot().await.ok()?.member) {
            self.unmark_drain();
            return None;
        }
        Some(Symptom::new(
            "node-drained",
            "",
            "a maintenance or `eccluster leave` has left this node drained, so it gets no virtual address",
        ))
    }
}

fn is_drained(member: &Member) -> bool {
    member.table().header.admin.drained.contains(&member.id())
}
