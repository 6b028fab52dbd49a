//! The revert that a remedy offers. A finding has no field for the revision that it blames, so this command is written
//! and read in one place.

use super::BlamedRevision;

/// Returns the command that undoes a revision, between backticks.
pub fn revert_command(BlamedRevision { repo, revision }: &BlamedRevision) -> String {
    format!("`eccfg revert --commit r{revision} --repo {repo}`")
}

/// Returns the revision of the [`revert_command`] in a remedy.
pub fn offered_revert(remedy: &str) -> Option<BlamedRevision> {
    let (_, rest) = remedy.split_once("`eccfg revert --commit r")?;
    let (arguments, _) = rest.split_once('`')?;
    let (revision, repo) = arguments.split_once(" --repo ")?;
    Some(BlamedRevision { repo: repo.to_owned(), revision: revision.parse().ok()? })
}
