//! Which account brought a commit to `main`.
//!
//! A commit names its author itself, so a push may claim any. The record of a revision has the account that moved
//! `main`. A push of several commits is one revision: the older ones came with the first revision that contains them.

use std::collections::HashMap;

use ecconfigd_replica::entry::RepoName;
use ecconfigd_replica::error::Error;
use repos::{CommitInfo, Oid, Reader};

use crate::app::App;
use crate::problem::ApiError;

/// Finds the accounts for the commits of a log. Blocks.
pub(crate) struct Committers<'a> {
    app: &'a App,
    repo: &'a RepoName,
    reader: &'a Reader,
    /// The newest revision.
    head: u64,
    /// The commits of the pushes so far, with their revision. So a large push, such as an imported history, is
    /// walked once, although a log lists commits by time and may alternate between pushes.
    pushes: HashMap<Oid, u64>,
}

impl<'a> Committers<'a> {
    pub(crate) fn new(app: &'a App, repo: &'a RepoName, reader: &'a Reader) -> Result<Self, ApiError> {
        let head = app.core.repos().head(repo)?.revision;
        Ok(Self { app, repo, reader, head, pushes: HashMap::new() })
    }

    /// The account that pushed a commit, as `Name <mail>`; `None` if the commit is not on `main`.
    pub(crate) fn pushed_by(&mut self, commit: &CommitInfo, revision: Option<u64>) -> Result<Option<String>, ApiError> {
        let known = revision.or_else(|| self.pushes.get(&commit.id).copied());
        let revision = if known.is_some() { known } else { self.search(commit)? };
        let Some(revision) = revision else { return Ok(None) };
        Ok(Some(self.app.core.repos().revision_record(self.repo, revision)?.author))
    }
}

impl Committers<'_> {
    /// Finds the revision that a commit came with, and remembers all commits of that push.
    fn search(&mut self, commit: &CommitInfo) -> Result<Option<u64>, ApiError> {
        let near = self.first_since(commit.committer.time_s)?;
        let found = first_containing(self.head, near, |revision| match self.commit_of(revision)? {
            Some(tip) => Ok::<_, ApiError>(self.reader.is_ancestor(commit.id, tip)?),
            None => Ok(false),
        })?;
        if let Some(revision) = found
            && let Some(tip) = self.commit_of(revision)?
        {
            let hide: Vec<Oid> = self.commit_of(revision - 1)?.into_iter().collect();
            let commits = self.reader.ancestors(tip, &hide)?;
            self.pushes.extend(commits.into_iter().map(|commit| (commit, revision)));
        }
        Ok(found)
    }

    /// The first revision that is not older than a commit: probably the one that it came with. Clocks may be wrong, so
    /// this only says where to search first.
    fn first_since(&self, time_s: i64) -> Result<u64, ApiError> {
        let time_ms = u64::try_from(time_s).unwrap_or(0).saturating_mul(1000);
        let (mut older, mut found) = (0, self.head);
        while older + 1 < found {
            let middle = older + (found - older) / 2;
            match self.app.core.repos().revision_record(self.repo, middle) {
                Ok(record) if record.time_ms >= time_ms => found = middle,
                Ok(_) | Err(Error::NotFound { .. }) => older = middle,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }

    /// `None` for revision 0, and for the first revisions of a repository, which may be missing from its records.
    fn commit_of(&self, revision: u64) -> Result<Option<Oid>, ApiError> {
        match self.app.core.repos().revision_record(self.repo, revision) {
            Ok(record) => Ok(Some(record.commit)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(ApiError::from(error)),
        }
    }
}

/// The first revision in `1..=head` for which `contains` is true, if there is one. All after it contain the commit too,
/// because `main` only moves forward. Searches outwards from `near`, where ancestry is cheap to decide.
fn first_containing<E>(
    head: u64,
    near: u64,
    mut contains: impl FnMut(u64) -> Result<bool, E>,
) -> Result<Option<u64>, E> {
    // `without` does not contain it, `with` does; revision 0 is the empty repository.
    let (mut without, mut with, mut step) = (0, head + 1, 1);
    let mut next = near.clamp(1, head.max(1));
    while next > without && next < with {
        if contains(next)? {
            with = next;
            next = next.saturating_sub(step);
        } else {
            without = next;
            next += step;
        }
        step *= 2;
        if next <= without || next >= with {
            next = without + (with - without) / 2;
        }
    }
    Ok((with <= head).then_some(with))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn first_containing_revision_is_found_from_everywhere() {
        for head in 0..20 {
            for near in 0..=head {
                for first in 1..=head + 1 {
                    let found = first_containing(head, near, |revision| {
                        assert!((1..=head).contains(&revision), "asked for r{revision} of {head}");
                        Ok::<_, Infallible>(revision >= first)
                    });
                    assert_eq!(found, Ok((first <= head).then_some(first)), "head {head}, near {near}");
                }
            }
        }
    }
}
