//! Repositories with a source: a project on a git host, whose job deploys one commit after the other.
//!
//! [`owned`] makes the tree of a deployment, [`standing`] says how a repository stands to its source, and [`objections`]
//! has the reasons against a deployment. The Committer asks them on the state that the deployment is applied to.
//!
//! Invariants:
//! * A deployment never merges. Its tree is that of the source, with what the cluster owns.
//! * Nothing that users have committed is dropped without consent.
//!
//! Non-goals: contact with the git host, and its history. A deployment brings only the ids of its ancestors.
//!
//! All of it blocks.

mod history;
mod lineage;
mod objections;
mod owned;
mod standing;
mod unconfirmed;

pub(crate) use self::history::History;
pub(crate) use self::lineage::{KEPT_ANCESTORS, new_revert};
pub(crate) use self::objections::{Case, Judgement};
pub(crate) use self::owned::{deployed_tree, differences, is_owned};
pub(crate) use self::standing::Standing;
pub(crate) use self::unconfirmed::unconfirmed_revisions;
