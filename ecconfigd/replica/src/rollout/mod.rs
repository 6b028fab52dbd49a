//! Rollouts: new revisions reach the nodes of a subcluster ring by ring, and go back if a ring fails.
//!
//! A subcluster has rollouts while its nodes' revision has a policy (`.rollout.toml`). Its commits then wait:
//! one rollout at a time takes the newest revisions through the rings, and what is committed meanwhile is the
//! next one. [`next`] returns what the leader has to do: an entry of the log that replaces the records of
//! rollouts, or a commit that reverts revisions. It knows no clock and no network, so a simulation can drive it;
//! [`crate::core`] does so in service.
//!
//! Invariants:
//! * No node gets a revision before its ring has been reached, wherever it was meanwhile: a node that joins or
//!   returns gets the target of its ring.
//! * A rollout that stops reaches no further node. Its nodes get the target of before with the same entry.
//! * A service goes back only if a commit that has changed it on that node is taken back ([`staying`]).
//! * A pause lasts until somebody resumes, also if its rollout stops ([`pauses`]).
//! * A silent node counts against a change only while its ring tests that change, and only if it is affected and has
//!   fetched it. After an orderly stop, the ring waits ([`silence`]).
//! * A first installation in the last ring counts against no change ([`arrivals`]).
//! * A failed change is never tried again as it was. Either a revert of it or a correction is on `main`, or an
//!   operator has decided. The other commits of its rollout begin again ([`blame`]).
//! * No revert activates a change that lacks `control` ([`activation`]).
//! * Deployments from a source are reverted together ([`deployments`]).
//! * A ring passes only when, for each changed service and each commit, a node that it changes has accepted it
//!   ([`affected_nodes`]).
//! * A revision that a later one undoes reaches no further node ([`crate::revisions::undoing`]).
//! * The entries of [`pools`] wait only for commits of users to `global`.
//! * The policy is the one of the revisions that the nodes have.
//! * Every rollout ends, unless it is paused, an operator owes a confirmation, or no node is heard.
//!
//! Non-goals: rings across subclusters, and going back further than to the last revisions that all nodes had.

mod activation;
mod affected_nodes;
mod arrivals;
mod assessment;
mod blame;
mod carried;
mod confirm;
mod corrections;
mod deployments;
mod doubts;
mod observation;
mod operator;
mod outages;
mod own_reverts;
mod pauses;
mod plan;
mod pools;
mod silence;
#[cfg(test)]
mod simulation;
mod status;
mod staying;
mod step;
mod stop_reasons;
mod stopping;
mod taken_along;
mod timers;

pub(crate) use activation::activates;
pub(crate) use carried::staying as staying_services;
pub(crate) use confirm::{
    Confirmed, announce, check_unconfirmed, confirm, confirm_within, forget, has_begun, is_announced, key_of_push,
    meant, waiting_in,
};
pub(crate) use corrections::corrected_on;
pub(crate) use deployments::{changes_after, is_taken_back};
pub(crate) use observation::observe;
pub(crate) use operator::{Aborted, abort, is_about_to_begin, kept_by_resume, pause, promote, resume, skip_holds};
pub(crate) use outages::{Baseline, Outages};
pub(crate) use own_reverts::own_reverts;
pub use pauses::Pause;
pub(crate) use pauses::pauses;
pub(crate) use pools::{POOL_TRAILER, has_fetched_change};
pub(crate) use status::Figures;
pub use status::{stages, why_blocked};
pub(crate) use step::{Work, adopt, begin_policy, is_due, needs_nodes, next, record_obstacle, untried};
pub(crate) use stop_reasons::expand as whole_reason;
pub use taken_along::TakenAlong;
pub(crate) use taken_along::taken_along;
pub(crate) use timers::assignment;
