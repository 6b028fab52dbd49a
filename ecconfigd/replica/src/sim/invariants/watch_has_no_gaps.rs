//! A subscriber gets every revision that matches its globs exactly once and in order, also when it moves to
//! another node.

use super::super::oracle::Revision;
use super::Violation;
use crate::entry::RepoName;
use crate::watch::Globs;

/// The events that a subscriber got, from all nodes that it was connected to.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) repo: RepoName,
    pub(crate) globs: Globs,
    pub(crate) events: Vec<Revision>,
}

/// Compares the events with the log. `complete`: the subscriber had time to receive all of them.
pub(crate) fn check<'a>(
    received: &Received,
    revisions: impl Iterator<Item = &'a Revision>,
    complete: bool,
) -> Result<(), Violation> {
    let matching =
        |revision: &&Revision| revision.repo == received.repo && received.globs.matches(&revision.paths, false);
    let mut expected = revisions.filter(matching);
    for (at, event) in received.events.iter().enumerate() {
        let next = expected.next();
        if next != Some(event) {
            return Err(Violation(format!(
                "event {at} of a subscriber of {} {:?} is {event:?} instead of {next:?}",
                received.repo,
                received.globs.patterns()
            )));
        }
    }
    match expected.next() {
        Some(missing) if complete => Err(Violation(format!("a subscriber of {} never got {missing:?}", received.repo))),
        _ => Ok(()),
    }
}
