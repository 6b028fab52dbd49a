//! Takes the agent's state along when its node was moved to another subcluster.
//!
//! What the node runs of the former subcluster becomes revision 0 of the new one, in the ledger as in the
//! [working copy](repos::worktree::WorkingCopy::remount). The first target there is then an ordinary update, with
//! checks and a rollback.
//!
//! Invariant: that update is no revert, and retires no service. See `Tree::is_foreign`.

use std::path::Path;

use agent_core::{Heads, NodeRevisions, Record, WayBack};
use ec_daemon::os::files;
use ec_wire::{GLOBAL, Head};

use super::stored::{LedgerFiles, RecordError};

/// Idempotent. The record changes last, so a crash in between leaves the evidence of the move.
pub(crate) fn follow(data: &Path, stored: &mut LedgerFiles, subcluster: &str) -> Result<(), RecordError> {
    let mut ledger = stored.ledger();
    ledger.footprint.follow_move(|cleared| rename(cleared, subcluster));
    // The log has the error.
    let _ = stored.store(&ledger);
    let Some(record) = moved_record(&ledger.record, subcluster) else { return Ok(()) };
    tracing::info!(subcluster, "the services run the files of the previous subcluster until the next update");
    // A subcluster that an older release has created after a restore counts from the first epoch.
    let epoch = data.join(crate::epoch::FILE);
    files::remove(&epoch).map_err(|error| RecordError::Write(epoch, std::io::Error::other(error)))?;
    // No server would confirm or revert the updates that the way back has.
    ledger.way_back = WayBack::default();
    ledger.progress = None;
    ledger.record = record;
    stored.store(&ledger)
}

/// Returns `None` if the record has no revision of another subcluster.
fn moved_record(former: &Record, subcluster: &str) -> Option<Record> {
    let mut record = former.clone();
    rename(&mut record.applied, subcluster);
    rename_plan(record.partial.as_mut(), subcluster);
    if let Some(pending) = &mut record.pending {
        rename(&mut pending.from, subcluster);
        rename(&mut pending.to, subcluster);
        rename_plan(pending.partial.as_mut(), subcluster);
    }
    // A node that has never accepted a target may have reported one.
    if let Some(report) = &mut record.report {
        rename(&mut report.repos, subcluster);
    }
    if record == *former {
        return None;
    }
    // Serials of different subclusters cannot be compared.
    if let Some(pending) = &mut record.pending {
        pending.serial = 0;
    }
    Some(Record { applied_serial: 0, rejected: None, report: None, ..record })
}

fn rename_plan(plan: Option<&mut NodeRevisions>, subcluster: &str) {
    let Some(plan) = plan else { return };
    rename(&mut plan.revisions, subcluster);
    for heads in plan.pins.values_mut().chain(plan.held.values_mut().map(|held| &mut held.runs)) {
        rename(heads, subcluster);
    }
}

/// Makes the revision of another subcluster revision 0 of this one. Returns false if there is none.
fn rename(heads: &mut Heads, subcluster: &str) -> bool {
    let former = heads.keys().find(|repo| *repo != GLOBAL && *repo != subcluster).cloned();
    let Some(head) = former.and_then(|former| heads.remove(&former)) else { return false };
    heads.insert(subcluster.to_owned(), Head { revision: 0, commit: head.commit });
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heads(subcluster: &str, revision: u64) -> Heads {
        let own = Head { revision, commit: "a".into() };
        Heads::from([(subcluster.to_owned(), own), (GLOBAL.to_owned(), Head { revision: 3, commit: "b".into() })])
    }

    #[test]
    fn former_revision_becomes_revision_zero() {
        let record = Record { applied: heads("default", 7), applied_serial: 9, ..Record::default() };
        assert_eq!(moved_record(&record, "default"), None);
        let moved = Record { applied: heads("east", 0), ..Record::default() };
        assert_eq!(moved_record(&record, "east").as_ref(), Some(&moved));
        assert_eq!(moved_record(&moved, "east"), None);
    }
}
