//! Closes a working copy that all users can read, as earlier releases have created it.
//!
//! It stays open, with a finding, if `boot.toml` says who may read it, or if a service might lose its files.
//!
//! Invariant: nothing here opens a working copy. A commit closes none either, because its revert could bring back a service
//! that reads in place. So this runs only when the agent reads its settings.

use std::collections::BTreeSet;

use config_plan::NodeSpec;
use ec_client::in_place;
use ec_client::ownership::Permissions;
use ec_wire::error::Chain;
use ec_wire::symptoms::Symptom;
use repos::worktree::{Exposure, WorkingCopy, WorktreeError};

const CODE: &str = "working-copy-open";

/// Why a working copy stays open.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("boot.toml sets `owner` or `umask`")]
    Settings,
    #[error("these services read it in place: {0}")]
    Services(String),
    #[error("it is not known whether a service reads it in place")]
    Unknown(#[source] config_plan::PlanError),
    #[error(transparent)]
    Failed(#[from] WorktreeError),
}

/// Returns a symptom if the working copy stays open. Blocks.
pub(crate) fn close(wc: &WorkingCopy, permissions: Permissions, spec: &NodeSpec) -> Option<Symptom> {
    let obstacle = try_close(wc, permissions, spec).err()?;
    // Such a working copy only lacks its group.
    if matches!(wc.exposure(), Ok(Exposure::Closed)) {
        tracing::warn!(error = %Chain(&obstacle), "the working copy keeps its group");
        return None;
    }
    let message = format!("all users can read the repository, because {}", Chain(&obstacle));
    tracing::warn!(path = %wc.root().display(), "{message}");
    Some(Symptom::new(CODE, wc.root().to_string_lossy(), message))
}

fn try_close(wc: &WorkingCopy, permissions: Permissions, spec: &NodeSpec) -> Result<(), Obstacle> {
    let exposure = wc.exposure()?;
    if permissions != Permissions::default() {
        return if exposure == Exposure::Closed { Ok(()) } else { Err(Obstacle::Settings) };
    }
    // If a part is closed, the operator or an earlier start has decided already.
    if exposure == Exposure::Open {
        check_no_readers(wc, spec)?;
    }
    Ok(wc.close(permissions.readers())?)
}

fn check_no_readers(wc: &WorkingCopy, spec: &NodeSpec) -> Result<(), Obstacle> {
    let readers = in_place::find(wc.root(), spec).map_err(Obstacle::Unknown)?;
    let services: BTreeSet<String> = readers.into_iter().map(|reader| reader.service).collect();
    if services.is_empty() { Ok(()) } else { Err(Obstacle::Services(Vec::from_iter(services).join(", "))) }
}
