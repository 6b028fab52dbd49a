//! Rollouts in service: the leader's task, and the commands of operators. [`crate::rollout`] has the rules.

pub(crate) mod baselines;
pub(crate) mod rollout_task;
pub(crate) mod rollouts;

pub use self::rollouts::Rollouts;
