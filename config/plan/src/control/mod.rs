//! All rules that say when a change needs the permission `control`.
//!
//! The permission to commit is not the permission to run commands. An account without `control` may change a tree only
//! if no rule objects. There are three lists of rules, by what they examine:
//!
//! | list | examines | the account needs `control` over |
//! |---|---|---|
//! | [`by_path`] | one changed file, whether or not a node uses it today | that file |
//! | [`by_effect`] | the [`PlanDiff`](crate::PlanDiff) of each node, whichever files cause it | the files that cause it |
//! | [`by_secret`] | changes of secrets, of their grants, and of templates that name one | a repository, or the template |
//!
//! Invariant: what cannot be decided counts against the author. A plan none of whose inputs changes is not judged.
//!
//! Non-goals: accounts and git. The caller passes only the changes that lack `control`, and words the refusal.

pub mod by_effect;
pub mod by_path;
pub mod by_secret;
pub(crate) mod data;
pub mod documents;
mod never_lists;
pub(crate) mod working_copy;

pub use self::data::is_inert;

/// What a rule says about a change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Verdict<Reason> {
    /// This rule has no objection.
    Free,
    NeedsControl(Reason),
}
