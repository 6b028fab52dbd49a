//! What revisions do: which files and services they change, which earlier ones they undo, and whether they can be reverted.
//!
//! Both [`crate::verdict`] and [`crate::rollout`] start from these answers.
//!
//! Non-goals: judging nodes, and deciding what a rollout does next.

pub(crate) mod changes;
pub(crate) mod corrections;
pub(crate) mod history;
pub(crate) mod revert;
mod ties;
pub(crate) mod trees;
pub(crate) mod undoing;

pub(crate) use changes::{changed_services, commit_effects, compare_plans, impacts, is_known, is_used, node_changes};
pub(crate) use history::is_by_cluster;
pub(crate) use revert::{can_revert, tree_at};
pub(crate) use ties::Ties;
pub(crate) use trees::{Heads, changed_paths, files, heads_of, paths_of};
pub(crate) use undoing::{reverts, would_undo};
