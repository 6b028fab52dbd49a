//! What a commit is compared with: its predecessor.
//!
//! A revision is a move of `main`, and its change is the step from the revision before it. git does not know
//! that step. A push may bring several commits, and after `git pull` the former `main` is the second parent of
//! the merge. So the predecessor of a revision's commit is the commit of the revision before. Logs, blame and
//! all callers that show, filter or revert a commit use [`Reader::predecessor`], and never the first parent.
//!
//! A reader without [`Revisions`](crate::Revisions) answers as git does.

use crate::reader::Reader;
use crate::{Error, Oid, Result};

impl Reader {
    /// The commit that `commit` is compared with. `None` if all its files are new.
    pub fn predecessor(&self, commit: Oid) -> Result<Option<Oid>> {
        let parents = self.links(commit, &mut Vec::new())?.parents;
        self.predecessor_among(commit, &parents)
    }

    /// The same for a caller that has read the commit's parents.
    pub(crate) fn predecessor_among(&self, commit: Oid, parents: &[Oid]) -> Result<Option<Oid>> {
        let Some(revisions) = &self.revisions else { return Ok(parents.first().copied()) };
        // This is the usual case. `main` only moves forward, so no revision lies between the two.
        if let [parent] = parents
            && self.revision_number(*parent)?.is_some()
        {
            return Ok(Some(*parent));
        }
        match self.revision_number(commit)? {
            Some(number) => revisions.commit_before(number).map_err(|source| Error::Revisions { id: commit, source }),
            None => self.parent_on_main(parents),
        }
    }

    pub(crate) fn revision_number(&self, commit: Oid) -> Result<Option<u64>> {
        let Some(revisions) = &self.revisions else { return Ok(None) };
        revisions.number(commit).map_err(|source| Error::Revisions { id: commit, source })
    }

    /// The parent that is the newest revision, or else the first one. So a merge that was pushed together with
    /// later commits does not claim the revisions that it has pulled.
    fn parent_on_main(&self, parents: &[Oid]) -> Result<Option<Oid>> {
        if let [parent] = parents {
            return Ok(Some(*parent));
        }
        let mut numbered = Vec::new();
        for parent in parents {
            numbered.extend(self.revision_number(*parent)?.map(|number| (number, *parent)));
        }
        let newest = numbered.into_iter().max().map(|(_, parent)| parent);
        Ok(newest.or(parents.first().copied()))
    }
}
