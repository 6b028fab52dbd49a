//! From when on a manager's files are complete. A manager that was replaced or restored from a snapshot lacks lines
//! which the nodes have already delivered, and no search may look complete then.
//!
//! ```text
//! .complete-since: {"LOG": microseconds, …} in JSON; "*" stands for all logs; absent if nothing is missing
//! ```
//!
//! The file is in the top directory of the aggregated files, so a copy of another manager's files replaces it too.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;

use config_documents::schema::logd::{PathPattern, PathPiece};
use ec_daemon::os::files::{self, FileError};
use ec_wire::sync::locked;

use super::catalog::has_any;
use super::scope::Scope;
use super::state::SourceKey;
use crate::path::{now_us, rfc3339_local, root};

const ALL_LOGS: &str = "*";

/// The streams of all nodes change the same file.
static WRITING: Mutex<()> = Mutex::new(());

/// Whether the files have lines of a source, as after another manager has written the same directory.
pub(super) fn has_files(pattern: &PathPattern, source: &SourceKey) -> bool {
    let (logs, nodes) = (std::slice::from_ref(&source.log), std::slice::from_ref(&source.node));
    let separates = pattern.has(&PathPiece::Log) && pattern.has(&PathPiece::Node);
    separates && has_any(pattern, &Scope { logs, nodes, ..Scope::default() })
}

/// Records that earlier lines of a log are missing. A manager that began without a state at `begun_us` also lacks those
/// of nodes that no longer exist.
pub(super) fn record_gap(
    pattern: &PathPattern,
    log: &str,
    begun_us: Option<u64>,
    dir_mode: u32,
) -> Result<(), FileError> {
    let _writing = locked(&WRITING);
    let mut since = read(pattern);
    since.insert(log.to_owned(), now_us());
    since.extend(begun_us.map(|begun_us| (ALL_LOGS.to_owned(), begun_us)));
    files::create_dirs(&root(pattern), dir_mode)?;
    files::write_atomic(&file(pattern), &serde_json::to_vec(&since).unwrap_or_default(), 0o644)
}

/// Records that all earlier lines are missing.
pub(super) fn record_loss(pattern: &PathPattern, dir_mode: u32) -> Result<(), FileError> {
    record_gap(pattern, ALL_LOGS, None, dir_mode)
}

/// The time from which on a log is complete, if a search from `since_us` on begins before it.
pub fn complete_since(pattern: &PathPattern, log: &str, since_us: Option<u64>) -> Option<String> {
    let since = read(pattern);
    let complete_us = since.get(log).max(since.get(ALL_LOGS)).copied();
    complete_us.filter(|_| since_us < complete_us).map(rfc3339_local)
}

fn file(pattern: &PathPattern) -> PathBuf {
    root(pattern).join(".complete-since")
}

fn read(pattern: &PathPattern) -> BTreeMap<String, u64> {
    let text = files::read_text(&file(pattern)).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}
