//! Nodes that have applied the same index have the same state: the same running hash at any time, and the
//! same table at the end.

use super::super::oracle::AppliedEntry;
use super::Violation;
use crate::state::{State, View};

/// Compares a node's running hash with that of the first node that reached this index.
pub(crate) fn check(node: u64, view: &View, entry: &AppliedEntry) -> Result<(), Violation> {
    let (first, hash) = entry.hash.get_or_init(|| (node, view.hash));
    if *hash == view.hash {
        return Ok(());
    }
    let (index, ours, theirs) = (entry.id.index, hex::encode(view.hash), hex::encode(hash));
    Err(Violation(format!("n{node} and n{first} differ at index {index}: {ours} and {theirs}")))
}

/// Compares the tables of two nodes at the same index.
pub(crate) fn check_tables(a: (u64, &State), b: (u64, &State)) -> Result<(), Violation> {
    let (ours, theirs) = (a.1.dump(), b.1.dump());
    if ours == theirs {
        return Ok(());
    }
    let differs = |(key, value): &&(Vec<u8>, Vec<u8>)| !theirs.iter().any(|(k, v)| k == key && v == value);
    let first = ours.iter().find(differs).or_else(|| theirs.iter().find(|pair| !ours.contains(pair)));
    let key = first.map(|(key, _)| key.escape_ascii().to_string()).unwrap_or_default();
    Err(Violation(format!("n{} and n{} have the same hash and another table, at key {key}", a.0, b.0)))
}
