//! Which revisions of a repository are changes that people have made, and that still count.
//!
//! Up to cluster version 6, the cluster committed reverts. Their messages say which revisions they revert, and stay in the
//! history for good.

use std::collections::BTreeSet;

use ec_wire::REVERTS_TRAILER;
use ec_wire::released_texts::RevertReason;

use crate::entry::{Author, RepoName, RevisionRecord};
use crate::state::{State, StateError, View};

/// A revert is looked for in so many revisions after a change.
const SEARCHED: u64 = 1000;

/// Revisions of a repository, the last one included.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{REVERTS_TRAILER}{repo} r{after}..r{upto}")]
pub(crate) struct Reverted {
    pub(crate) repo: RepoName,
    pub(crate) after: u64,
    pub(crate) upto: u64,
}

impl Reverted {
    pub(crate) fn contains(&self, revision: u64) -> bool {
        self.after < revision && revision <= self.upto
    }

    fn parse(line: &str) -> Option<Self> {
        let (repo, range) = line.strip_prefix(REVERTS_TRAILER)?.split_once(' ')?;
        let (after, upto) = range.split_once("..")?;
        let number = |text: &str| text.strip_prefix('r')?.parse().ok();
        Some(Self { repo: repo.parse().ok()?, after: number(after)?, upto: number(upto)? })
    }
}

pub(crate) fn is_by_cluster(view: &View, record: &RevisionRecord) -> bool {
    record.author == Author::of_cluster(&view.cluster).to_string()
}

/// What a commit of the cluster reverts in its own repository, if anything.
pub(crate) fn reverted_by(record: &RevisionRecord) -> Option<Reverted> {
    record.message.lines().filter_map(Reverted::parse).find(|reverted| reverted.repo == record.repo)
}

/// The revision after which a commit of the cluster reverts changes, if it is a revert.
pub(crate) fn reverted_after(record: &RevisionRecord) -> Option<u64> {
    reverted_by(record).map(|reverted| reverted.after)
}

/// The revisions after `after` up to `upto` that people have made and the cluster has not reverted, oldest first.
/// Blocks.
pub(crate) fn open_changes(
    state: &State,
    view: &View,
    repo: &RepoName,
    (after, upto): (u64, u64),
) -> Result<Vec<RevisionRecord>, StateError> {
    let newest = view.head(repo).map_or(0, |head| head.revision);
    if after >= upto.min(newest) {
        return Ok(Vec::new());
    }
    // Its revert may be newer than the change.
    let (by_cluster, mut by_people): (Vec<_>, Vec<_>) =
        state.revisions(repo, after + 1, newest)?.into_iter().partition(|record| is_by_cluster(view, record));
    let reverted = by_cluster.iter().flat_map(|record| record.message.lines()).filter_map(Reverted::parse);
    let reverted: Vec<Reverted> = reverted.filter(|reverted| reverted.repo == *repo).collect();
    by_people.retain(|record| {
        let revision = record.revision;
        revision <= upto && !reverted.iter().any(|range| range.contains(revision))
    });
    Ok(by_people)
}

/// Why the cluster has reverted a revision; `None` if it has not. Blocks.
pub(crate) fn why_reverted(
    state: &State,
    view: &View,
    repo: &RepoName,
    revision: u64,
) -> Result<Option<String>, StateError> {
    let newest = view.head(repo).map_or(0, |head| head.revision);
    // Reverts keep what the cluster itself has committed in between.
    if newest <= revision || state.revision(repo, revision)?.is_none_or(|record| is_by_cluster(view, &record)) {
        return Ok(None);
    }
    let includes =
        |reverted: Reverted| reverted.repo == *repo && reverted.after < revision && revision <= reverted.upto;
    let later = state.revisions(repo, revision + 1, newest.min(revision.saturating_add(SEARCHED)))?;
    let revert = later
        .into_iter()
        .find(|record| is_by_cluster(view, record) && record.message.lines().filter_map(Reverted::parse).any(includes));
    Ok(revert.map(|revert| reason_in(&revert.message).to_owned()))
}

/// The paragraph between a revert's title and its trailers, without the words before the reason of a rollout.
fn reason_in(message: &str) -> &str {
    let paragraph = message.split("\n\n").nth(1).unwrap_or_default().trim();
    match RevertReason::of(paragraph) {
        RevertReason::RolloutStopped { why, .. } => why,
        RevertReason::Unconfirmed { .. } | RevertReason::Other(_) => paragraph,
    }
}

/// The other parts of commits to several repositories: revisions of repositories that `changes` lack. Blocks.
pub(crate) fn other_parts(state: &State, changes: &[RevisionRecord]) -> Result<BTreeSet<(RepoName, u64)>, StateError> {
    let known: BTreeSet<&RepoName> = changes.iter().map(|change| &change.repo).collect();
    let mut others = BTreeSet::new();
    for change in changes {
        for (repo, head) in state.parts(&change.repo, change.revision)? {
            if known.contains(&repo) {
                continue;
            }
            // The repository may have been deleted and created again since.
            let record = state.revision(&repo, head.revision)?;
            if record.is_some_and(|record| record.commit == head.commit) {
                others.insert((repo, head.revision));
            }
        }
    }
    Ok(others)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailer_is_read_back() {
        let reverted = Reverted { repo: RepoName::global(), after: 4, upto: 7 };
        assert_eq!(reverted.to_string(), "Reverts: global r4..r7");
        assert_eq!(Reverted::parse(&reverted.to_string()), Some(reverted));
        for other in ["Reverts: everything", "Reverts: global r4", "Revert revision 5"] {
            assert_eq!(Reverted::parse(other), None, "{other}");
        }
    }
}
