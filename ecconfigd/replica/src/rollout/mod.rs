//! Rollouts: new revisions reach the nodes of a subcluster ring by ring, and what fails is pinned to its last good revisions.
//!
//! Every change is a rollout. One at a time takes a subcluster from its *stable* revisions to the newest, and what is committed
//! meanwhile is the next one. The rings are those of `.rollout.toml`, or else the first node, half of the others, and the rest.
//! [`next`] returns what the leader has to do. It knows no clock and no network, so a simulation can drive it;
//! [`crate::steering`] does so in service.
//!
//! Invariants:
//! * The cluster commits no revert. Every rollout ends with its revisions as the stable ones, beside the pins.
//! * No subject gets a person's commit before its ring has been reached, wherever its node was meanwhile.
//! * A commit reaches all of its subjects or none ([`pinning`]), unless only a few nodes of the last ring fail.
//!   The exception is what takes access away in `logins`: no pin of another change gives that back ([`revocations`]).
//! * A pinned change is tried again only after a person has asked for that, or has committed to one of its subjects
//!   ([`beginning`]).
//! * A node counts against a change only if it worked before, and has fetched that change ([`excuses`], [`observation`]).
//! * The first ring passes only when, for each service of each commit, one of its nodes has proven the change ([`proof`]).
//! * The policy is the one of the stable revisions.
//! * Every rollout ends, unless it is paused, or a repository is frozen.
//!
//! Non-goals: rings across subclusters, and finding the commit that is to blame.

mod assessment;
mod beginning;
mod changes;
mod confirm;
mod doubts;
mod excuses;
mod observation;
mod operator;
mod ordering;
mod own_commits;
mod pinning;
mod plan;
mod pools;
mod proof;
mod revocations;
mod status;
mod step;
mod subcluster;
#[cfg(test)]
mod tests;
mod timers;
mod upgrade;

pub(crate) use confirm::{Confirmed, announcement, confirm, confirm_within, key_of_push, meant, waiting_in};
pub(crate) use excuses::{Baseline, Outages};
pub(crate) use observation::observe;
pub(crate) use operator::{Aborted, abort, pause, promote, resume, retry, skip_holds};
pub(crate) use pools::has_fetched_change;
pub(crate) use status::{Figures, stages, stops};
pub(crate) use step::{Work, is_about_to_begin, is_about_to_compare, is_due, needs_nodes, next};
pub(crate) use timers::{assignment, stable_assignment};
