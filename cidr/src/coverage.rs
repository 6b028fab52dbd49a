//! From when on a server's store is complete. A server that was replaced or restored from a snapshot lacks windows
//! which it had acknowledged, and no answer may look complete then. Each delivery says what was acknowledged before.
//!
//! ```text
//! gaps.json: {"JOURNAL.NODE": {"before": number, "noticed": seconds}, …}; absent if nothing is missing
//! ```
//!
//! The file is in the store's directory, so a copy of another server's store replaces it too.

use std::collections::BTreeMap;
use std::sync::Mutex;

use cidr_engine::language::Statement;
use cidr_engine::{Store, Timestamp, compact_timestamp};
use ec_daemon::os::files::{self, FileError};
use ec_wire::sync::locked;
use serde::{Deserialize, Serialize};

/// The header of an answer over HTTP that has the result of [`complete_since`].
pub const HEADER: &str = "x-complete-since";
const FILE: &str = "gaps.json";

/// The deliveries of all nodes change the same file.
static WRITING: Mutex<()> = Mutex::new(());

#[derive(Serialize, Deserialize)]
struct Gap {
    /// Records below this number are missing.
    before: u64,
    noticed: Timestamp,
}

/// Records a gap if the store lacks records of a journal below `acknowledged`.
pub fn check(store: &Store, origin: &str, acknowledged: u64, now: Timestamp) -> Result<(), FileError> {
    if acknowledged.saturating_sub(1) <= store.last_delivery(origin).unwrap_or(0) {
        return Ok(());
    }
    let _writing = locked(&WRITING);
    let mut gaps = read(store);
    let known = gaps.insert(origin.to_owned(), Gap { before: acknowledged, noticed: now });
    if known.is_some_and(|known| known.before == acknowledged) {
        return Ok(());
    }
    tracing::warn!(origin, "the store lacks windows that a node has delivered earlier");
    files::write_atomic(&store.dir().join(FILE), &serde_json::to_vec(&gaps).unwrap_or_default(), 0o644)
}

/// The time from which on the store is complete, as queries write it, if the query begins before it.
pub fn complete_since(store: &Store, query: &str, now: Timestamp) -> Option<String> {
    let complete = read(store).values().map(|gap| gap.noticed).max()?;
    let is_later =
        matches!(crate::calendar::parse_at(query, now), Ok(Statement::Count(query)) if query.start(now) >= complete);
    (!is_later).then(|| compact_timestamp(complete))
}

/// The same for people.
pub fn note(since: &str) -> String {
    format!("this server has all counts only since {since} UTC; another CIDR server may have the earlier ones")
}

fn read(store: &Store) -> BTreeMap<String, Gap> {
    let text = files::read_text(&store.dir().join(FILE)).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}
