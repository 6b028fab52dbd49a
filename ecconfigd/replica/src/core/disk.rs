//! Read-only operation while the disk is nearly full.
//!
//! A failed write leaves a log and a state that cannot be trusted, and the node has to stop. So it stops
//! writing ahead of that, while there is still a reserve. Below the reserve the node accepts no entries (the
//! others go on without it), transfers the leadership and does not stand for election; heartbeats, votes and
//! reads of what it has go on. Once there is free space it catches up like any node that was away.
//!
//! If the disk fills up between two checks, a write fails all the same. Then the log and the state accept
//! nothing more, as after any failed write, and the core is opened again when there is free space: the same
//! recovery as after a kill. That takes space for the pack that could not be stored: without it, the core would
//! fail again while it opens, when nothing is served.

use std::path::Path;
use std::time::Duration;

use ec_wire::sync::blocking;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::leadership;
use super::options::{Adjustable, CoreLimits};
use crate::commit::Proposer;

/// How often the free space is checked: at 100 MiB/s a third of the reserve is used up in between.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// The reserve beyond a log segment: what the state, packs and a snapshot may take while the last entries are
/// applied.
const SLACK_BYTES: u64 = 32 << 20;

/// The free space below which a node is read-only.
pub(crate) fn reserve_bytes(limits: &CoreLimits) -> u64 {
    limits.min_free_bytes.as_ref().map_or(limits.segment_bytes + SLACK_BYTES, Adjustable::get)
}

/// The free space that this process may use.
pub(crate) fn free_bytes(path: &Path) -> std::io::Result<u64> {
    let found = nix::sys::statvfs::statvfs(path)?;
    Ok(found.blocks_available().saturating_mul(found.fragment_size()))
}

/// A message if a full disk explains this failure, after which a pack of `to_store` bytes has to be stored.
pub(crate) async fn disk_full(data: &Path, limits: &CoreLimits, to_store: u64, failure: &str) -> Option<String> {
    let (path, reserve) = (data.to_owned(), reserve_bytes(limits));
    let free = blocking(move || free_bytes(&path)).await.ok()?.ok();
    let measured = free.is_some_and(|free| free < reserve);
    let message = || match to_store >> 20 {
        0 => message(free.unwrap_or(0), reserve),
        pack => format!("{}, and {pack} MiB more are needed", message(free.unwrap_or(0), reserve)),
    };
    (reports_full_disk(failure) || measured).then(message)
}

/// Whether the system has refused a write for lack of space: exhausted quotas (EDQUOT) and inodes (ENOSPC) do not
/// show in the free space.
pub fn reports_full_disk(failure: &str) -> bool {
    failure.contains("os error 28") || failure.contains("os error 122")
}

/// Whether there is enough free space to open the core again and store this much; true if it cannot be measured.
pub async fn has_free_space(data: &Path, reserve: u64, to_store: u64) -> bool {
    let path = data.to_owned();
    let free = blocking(move || free_bytes(&path)).await;
    !matches!(free, Ok(Ok(free)) if free < resume_threshold(reserve).saturating_add(to_store))
}

/// Hysteresis: a quarter above the reserve, so that a node does not change its mode with every segment.
fn resume_threshold(reserve: u64) -> u64 {
    reserve.saturating_add(reserve / 4)
}

fn message(free: u64, reserve: u64) -> String {
    format!("the disk is full: {} MiB are free, {} MiB are kept in reserve", free >> 20, reserve >> 20)
}

/// Monitors the free space until the core or Raft stops. `disk_full` holds the reason while the node is read-only.
pub(crate) async fn run(
    proposer: Proposer,
    data: std::path::PathBuf,
    limits: CoreLimits,
    disk_full: watch::Sender<Option<String>>,
    stopping: CancellationToken,
) {
    while proposer.raft.metrics().borrow_watched().running_state.is_ok() {
        check(&proposer, &data, &limits, &disk_full).await;
        if stopping.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_none() {
            return;
        }
    }
}

/// Checks the free space once. A starting node does so before it serves its peers, which could otherwise send
/// it a snapshot on a full disk.
pub(crate) async fn check(
    proposer: &Proposer,
    data: &Path,
    limits: &CoreLimits,
    disk_full: &watch::Sender<Option<String>>,
) {
    // Read each time: the setting is adjustable.
    let reserve = reserve_bytes(limits);
    let path = data.to_owned();
    match blocking(move || free_bytes(&path)).await {
        Ok(Ok(free)) => update(proposer, disk_full, free, reserve).await,
        Ok(Err(error)) => tracing::warn!("the free space on the disk is unknown: {error}"),
        Err(_) => {}
    }
}

async fn update(proposer: &Proposer, disk_full: &watch::Sender<Option<String>>, free: u64, reserve: u64) {
    let was_full = disk_full.borrow().is_some();
    let is_full = free < if was_full { resume_threshold(reserve) } else { reserve };
    if is_full != was_full {
        let message = message(free, reserve);
        if is_full {
            tracing::error!("{message}; this node is read-only until there is free space");
        } else {
            tracing::info!("there is free space on the disk again: this node accepts writes");
        }
        disk_full.send_replace(is_full.then_some(message));
        proposer.election.stand(!is_full);
    }
    if is_full {
        leadership::transfer_away(proposer, "the disk is full", |_| true).await;
    }
}
