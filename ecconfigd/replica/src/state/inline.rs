//! Which entries may be applied on an async thread.
//!
//! A blocked async thread can delay the sockets and timers of all others. So an entry is applied there only
//! if that touches no file, waits for nothing, and takes about a millisecond. Commits and reports of usual
//! size qualify. The next version of a large file does not: it is a delta, whose base may be in a cold file.
//!
//! Invariant: this decides on which thread an entry is applied, and has no influence on the result.

use std::collections::HashMap;

use openraft::EntryPayload;
use repos::DecodedPack;

use super::View;
use crate::entry::{ChangeSet, Op, PackSource, Proposal, RepoName, RepoUpdate};
use crate::raft::Entry;
use crate::watch::Hub;

/// Limit of the targets that change, each with a record of its own. A move of `global` changes all of them.
const MAX_TARGETS: usize = 64;

/// Limit of the comparisons between changed paths and watchers' globs.
const MAX_GLOB_MATCHES: usize = 4096;

/// Packs that were verified and unpacked before their entries are applied, by log index and attachment.
#[derive(Default)]
pub(super) struct Unpacked(HashMap<(u64, u32), DecodedPack>);

impl Unpacked {
    pub(super) fn get(&self, index: u64, attachment: u32) -> Option<&DecodedPack> {
        self.0.get(&(index, attachment))
    }
}

/// Unpacks the packs of these entries; `None` if the entries must be applied on a blocking thread.
pub(super) fn unpack(view: &View, hub: &Hub, entries: &[Entry]) -> Option<Unpacked> {
    let mut check = Check { view, hub, unpacked: Unpacked::default(), bytes: 0 };
    for entry in entries {
        if let EntryPayload::Normal(command) = &entry.payload {
            check.add(entry.log_id.index, &command.decode().ok()?)?;
        }
    }
    Some(check.unpacked)
}

struct Check<'v> {
    view: &'v View,
    hub: &'v Hub,
    unpacked: Unpacked,
    /// Memory that the unpacked packs take.
    bytes: usize,
}

impl Check<'_> {
    /// Returns `None` if the entry does not qualify.
    fn add(&mut self, index: u64, proposal: &Proposal) -> Option<()> {
        proposal.ops.iter().try_for_each(|op| match op {
            Op::PutReport(_) | Op::By(_) | Op::Audit(_) => Some(()),
            Op::Change(change) => (self.changes_few_targets(change) && self.matches_few_globs(change)).then_some(()),
            Op::Pack { repo, source: PackSource::Attachment(number) } => self.pack(repo, index, *number, proposal),
            _ => None,
        })
    }

    fn changes_few_targets(&self, change: &ChangeSet) -> bool {
        let all = change.updates.iter().any(|update| update.repo.is_global() && update.revision.is_some());
        !all || self.view.targets.len() <= MAX_TARGETS
    }

    fn matches_few_globs(&self, change: &ChangeSet) -> bool {
        let paths = |update: &RepoUpdate| update.revision.as_ref().map_or(0, |new| new.paths.len());
        change.updates.iter().all(|update| paths(update) * self.hub.groups(&update.repo) <= MAX_GLOB_MATCHES)
    }

    fn pack(&mut self, repo: &RepoName, index: u64, number: u32, proposal: &Proposal) -> Option<()> {
        let store = &self.view.repos.get(repo)?.store;
        // A malformed pack does not qualify; applying the entry then reports what is wrong with it.
        let pack = DecodedPack::decode(proposal.attachments.get(number as usize)?).ok()??;
        self.bytes += pack.memory_bytes();
        self.unpacked.0.insert((index, number), pack);
        store.memtable_has_capacity(self.bytes).then_some(())
    }
}
