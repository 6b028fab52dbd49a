//! The numbers of a repository's revisions, which are stored outside of this crate.

use crate::Oid;

/// Why the revisions cannot be read.
pub type RevisionsError = Box<dyn std::error::Error + Send + Sync>;

/// The revisions of a repository.
pub trait Revisions: Send + Sync {
    /// The revision that moved `main` to this commit, if there is one.
    fn number(&self, commit: Oid) -> Result<Option<u64>, RevisionsError>;

    /// The commit from which this revision moved `main`. `None` for the first revision.
    fn commit_before(&self, number: u64) -> Result<Option<Oid>, RevisionsError>;
}
