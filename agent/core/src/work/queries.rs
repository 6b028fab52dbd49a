//! Questions to the servers and to the history. They change nothing that a service sees.

use ec_wire::Target;
use ec_wire::changes::ChangesRequest;

use crate::{Entry, Heads, NodeRevisions};

#[derive(Debug)]
pub enum Query {
    /// Fetches the objects of a target, and finds its reverts. Answer: [`Reverted`](crate::Reverted). It is postponed if
    /// the target is outdated.
    Fetch { from: NodeRevisions, to: Target, applied_serial: u64, ways_back: Vec<Entry> },
    /// Answer: the [`Services`](crate::Services). A tree that cannot be used declares nothing, unless `is_strict` asks
    /// for a refusal.
    Services { revisions: NodeRevisions, is_managed: bool, is_strict: bool },
    /// Asks which commit changes which service. Answer: `None` if no server has answered.
    Changes(ChangesRequest),
    /// Answer: the names of the services whose plans differ. The working copy counts as one.
    ChangedServices { before: Heads, after: Heads },
    /// Answer: whether `to` has the commits of `from` in its history.
    Continues { from: Heads, to: Heads },
    /// Looks for the commit since which a service has had no file, among so many commits before `at`. Answer: [`Removal`].
    Removal { service: String, at: Heads, commits: u64, counts_absent: bool },
    /// Answer: the servers' [`Clearance`](ec_wire::managed::Clearance) of these revisions.
    Clearance(Heads),
    /// Waits until the servers have stored a report about the target with this serial. Answer: whether they have.
    Acknowledgement(u64),
    /// Answer: whether these revisions have no facts of the node, and its `services.toml` may fail for that.
    LacksFacts(Heads),
    /// Sends the node's first facts. Answer: whether the servers have made a revision of them.
    SendFacts,
}

/// What has removed the last file of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The service has files.
    HasFiles,
    /// It never had any.
    Nothing,
    /// A commit that has removed the service too.
    WithService,
    /// A commit that is no revert.
    Commit,
    /// A revert. With the revisions before the commits that it undoes.
    Revert(Heads),
}
