//! Commits that are pinned unless they are confirmed in time.
//!
//! A request first announces that its commit needs a confirmation, by the idempotency key. So the entry of the commit records
//! that, even if the commit then cuts off its author and the leader. The time begins when the last ring has the commit.

use std::collections::BTreeMap;

use ec_wire::units::HumanDuration;
use repos::Oid;

use super::observation::Observed;
use super::subcluster::Subcluster;
use crate::entry::{Announcement, Author, Cause, Confirmation, Deadline, NodeName, Op, RepoName, Revisions, Stop};
use crate::error::{Error, Result};
use crate::state::{State, View};

/// How long an announced commit may take.
const ANNOUNCED_MS: u64 = 60 * 60 * 1000;

/// The result of a confirmation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// By repository.
    pub revisions: BTreeMap<RepoName, u64>,
    /// The same, and the earlier commits of its author that it builds on.
    pub(crate) kept: Revisions,
}

pub(crate) fn announcement(view: &View, author: &Author, key: &str, within_ms: u64) -> Announcement {
    Announcement {
        user: author.user.clone(),
        key: key.to_owned(),
        author: author.to_string(),
        within_ms,
        expires_clock_ms: view.clock_now_ms().saturating_add(ANNOUNCED_MS),
    }
}

/// The key by which a push that moves `main` to this commit is announced.
pub(crate) fn key_of_push(repo: &RepoName, commit: Oid) -> String {
    format!("push {repo} {commit}")
}

impl Subcluster<'_> {
    /// Starts the time of the commits that have arrived, and pins the first one that is late or has cut a node off. Blocks.
    pub(super) fn follow_confirmations(&mut self, observed: &Observed) -> Result<()> {
        for at in 0..self.record.unconfirmed.len() {
            let confirmation = &self.record.unconfirmed[at];
            if self.record.withholds(&confirmation.revisions) {
                continue;
            }
            if let Some(node) = self.cut_off(confirmation) {
                return self.fall_back(at, Cause::CutOff { node: node.clone() });
            }
            let within_ms = confirmation.within_ms;
            match confirmation.deadline {
                Deadline::NotBegun if self.has_arrived(&confirmation.revisions) => {
                    self.record.unconfirmed[at].deadline =
                        Deadline::At { clock_ms: self.clock_ms.saturating_add(within_ms) };
                }
                Deadline::At { clock_ms }
                    if clock_ms <= self.clock_ms && !self.is_spared(confirmation, observed)? =>
                {
                    return self.fall_back(at, Cause::Unconfirmed { within_ms });
                }
                Deadline::NotBegun | Deadline::At { .. } | Deadline::Paused => {}
            }
        }
        Ok(())
    }

    /// Pins an unconfirmed commit. It needs another confirmation if it is retried. Blocks.
    pub(super) fn fall_back(&mut self, at: usize, cause: Cause) -> Result<()> {
        let Confirmation { fallback, revisions, .. } = self.record.unconfirmed[at].clone();
        self.pin_revisions(Stop { cause, spread: Revisions::new(), ..fallback })?;
        // It has changed nothing that could be pinned.
        if !self.record.withholds(&revisions) {
            self.record.unconfirmed.retain(|confirmation| confirmation.revisions != revisions);
        }
        Ok(())
    }

    /// Whether the last ring has these revisions.
    fn has_arrived(&self, revisions: &Revisions) -> bool {
        match &self.record.running {
            Some(rollout) if !rollout.revisions().is_disjoint(revisions) => rollout.is_in_last_ring(),
            _ => self.includes(&self.stable, revisions),
        }
    }

    /// Whether any node has these revisions as its target.
    fn has_sent(&self, revisions: &Revisions) -> bool {
        let furthest = self.record.running.as_ref().map_or(&self.stable, |rollout| &rollout.to);
        self.includes(furthest, revisions) && !self.record.withholds(revisions)
    }

    /// A node that has rolled a commit back by itself.
    fn cut_off(&self, confirmation: &Confirmation) -> Option<&NodeName> {
        for (node, rolled_back) in self.view.went_back.iter() {
            let is_own = self.view.nodes.get(node).is_some_and(|record| record.subcluster == *self.name);
            let is_its = |(repo, revision): &(RepoName, u64)| {
                rolled_back.iter().any(|back| back.repo == repo.as_str() && back.revision == *revision)
            };
            if is_own && confirmation.revisions.iter().any(is_its) {
                return Some(node);
            }
        }
        None
    }
}

/// Returns the commits that wait for their confirmation, once for each subcluster.
fn waiting(view: &View) -> impl Iterator<Item = &Confirmation> {
    view.rollouts.values().flat_map(|record| record.waiting())
}

/// The commit that waits for its confirmation in this revision, in the subcluster in which its time ends first.
pub(crate) fn waiting_in<'a>(view: &'a View, repo: &RepoName, revision: u64) -> Option<&'a Confirmation> {
    let end_ms = |confirmation: &&Confirmation| match confirmation.deadline {
        Deadline::At { clock_ms } => clock_ms,
        Deadline::NotBegun | Deadline::Paused => u64::MAX,
    };
    waiting(view).filter(|confirmation| confirmation.is_of(repo, revision)).min_by_key(end_ms)
}

/// The unconfirmed commit whose stop would pin this later revision too.
pub(super) fn underlying<'a>(
    view: &'a View,
    subcluster: &RepoName,
    repo: &RepoName,
    revision: u64,
) -> Option<&'a Confirmation> {
    let record = view.rollouts.get(subcluster)?;
    let own = record.waiting().find(|confirmation| confirmation.is_of(repo, revision));
    let mut others = record.waiting().filter(|confirmation| !confirmation.is_of(repo, revision));
    others.find(|other| other.fallback.holds(repo, revision) && !own.is_some_and(|own| builds_on(own, other)))
}

/// How long a revision may still wait for its confirmation.
pub(crate) fn confirm_within(view: &View, repo: &RepoName, revision: u64) -> Option<HumanDuration> {
    let left_ms = waiting_in(view, repo, revision)?.left_ms(view.clock_now_ms());
    Some(HumanDuration::from_secs(left_ms.div_ceil(1000)))
}

/// The commit that a user means who names none: their own one that waits in these repositories.
pub(crate) fn meant<'a>(
    view: &'a View,
    user: &str,
    counts: impl Fn(&RepoName) -> bool,
) -> Result<Option<&'a Confirmation>> {
    let all = waiting(view).filter(|found| found.revisions.iter().any(|(repo, _)| counts(repo)));
    let all: BTreeMap<&Revisions, &Confirmation> = all.map(|found| (&found.revisions, found)).collect();
    let (own, others): (Vec<_>, Vec<_>) = all.into_values().partition(|found| found.user == user);
    let newest: Vec<_> = own.iter().copied().filter(|found| !own.iter().any(|later| builds_on(later, found))).collect();
    let names = |listed: &[&Confirmation]| listed.iter().map(|found| describe(found)).collect::<Vec<_>>().join(", ");
    match (newest.as_slice(), others.as_slice()) {
        ([], []) => Ok(None),
        ([one], _) => Ok(Some(one)),
        ([], _) => Err(Error::NotPossible(format!(
            "no commit of {user} waits for a confirmation; name the revision to decide about {}",
            names(&others)
        ))),
        (several, _) => Err(Error::NotPossible(format!(
            "several commits wait for a confirmation: {}; name the revision",
            names(several)
        ))),
    }
}

/// Whether a commit has failed, and a later one of its author has taken it along. The author has seen only both together.
fn builds_on(later: &Confirmation, earlier: &Confirmation) -> bool {
    later.user == earlier.user
        && earlier.was_withheld
        && later.revisions > earlier.revisions
        && later.revisions.is_subset(&earlier.fallback.revisions)
}

/// `r4 of default by Name <mail>`.
pub(super) fn describe(confirmation: &Confirmation) -> String {
    let revisions = confirmation.revisions.iter().map(|(repo, revision)| format!("r{revision} of {repo}"));
    format!("{} by {}", revisions.collect::<Vec<_>>().join(" and "), confirmation.author)
}

/// Confirms a commit in all subclusters that do not withhold it. Blocks.
///
/// One that has cut a node off is refused: its author may have got in again only because that node has rolled back. So is one
/// that no node has yet, which would arrive without a way back.
pub(crate) fn confirm(state: &State, view: &View, found: &Confirmation) -> Result<(Vec<Op>, Confirmed)> {
    let mut ops = Vec::new();
    let mut kept = Revisions::new();
    let mut is_sent = false;
    for mut subcluster in Subcluster::all(state, view, view.clock_now_ms()) {
        if subcluster.record.unconfirmed.iter().all(|other| other.revisions != found.revisions) {
            continue;
        }
        // A retry there needs a confirmation of its own.
        if subcluster.record.withholds(&found.revisions) {
            continue;
        }
        if let Some(node) = subcluster.cut_off(found) {
            let why = format!("{node} has lost the servers with it, and has rolled back by itself");
            return Err(Error::NotPossible(format!("{} cannot be confirmed: {why}", describe(found))));
        }
        is_sent |= subcluster.has_sent(&found.revisions);
        let is_confirmed = |other: &mut Confirmation| other.revisions == found.revisions || builds_on(found, other);
        kept.extend(subcluster.record.unconfirmed.extract_if(.., is_confirmed).flat_map(|other| other.revisions));
        ops.extend(subcluster.into_changes());
    }
    if !is_sent {
        return Err(Error::NotPossible(format!("no node has {} yet; confirm it when it has arrived", describe(found))));
    }
    Ok((ops, Confirmed { revisions: found.revisions.iter().cloned().collect(), kept }))
}
