//! A push did what its client was told: the accepted refs moved together, in one entry, from the commits that
//! the client expected; the refused refs never moved to the commits of this push.

use super::super::history::Push;
use super::super::oracle::{AppliedEntry, Repo};
use super::Violation;

pub(crate) fn check(push: &Push, entries: &[AppliedEntry]) -> Result<(), Violation> {
    let at = |entry: &AppliedEntry, of: &dyn Fn(&Repo) -> bool| entry.repos.get(&push.repo).is_some_and(of);
    let commands = || push.commands.iter().zip(&push.results);
    let done: Vec<_> = commands().filter(|(_, (_, result))| result.is_ok()).map(|(command, _)| command).collect();
    let points = |repo: &Repo, name, to: repos::Oid| repo.refs.get(name).copied().unwrap_or(repos::Oid::NULL) == to;
    let happened = entries.windows(2).any(|two| {
        at(&two[0], &|repo| done.iter().all(|one| points(repo, &one.name, one.old)))
            && at(&two[1], &|repo| done.iter().all(|one| points(repo, &one.name, one.new)))
    });
    if !done.is_empty() && !happened {
        return Err(Violation(format!("an acknowledged push is not in the log as one entry: {push:?}")));
    }
    for (command, (name, result)) in commands() {
        let Err(why) = result else { continue };
        // The commit is unique to this push.
        if !command.new.is_null() && entries.iter().any(|entry| at(entry, &|repo| points(repo, name, command.new))) {
            return Err(Violation(format!("a push of {name} was refused ({why}) and is in the log: {push:?}")));
        }
    }
    Ok(())
}
