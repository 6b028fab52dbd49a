//! A commit that was rejected, or reported as certainly not executed, is in no node's history.

use std::collections::BTreeSet;

use super::super::oracle::Revision;
use super::Violation;

pub(crate) fn check<'a>(
    refused: &BTreeSet<String>,
    mut revisions: impl Iterator<Item = &'a Revision>,
) -> Result<(), Violation> {
    match revisions.find(|revision| refused.contains(&revision.message)) {
        Some(revision) => Err(Violation(format!("a rejected commit is in the log: {revision:?}"))),
        None => Ok(()),
    }
}
