//! Decides what the node agent does next, as async functions that wait for nothing but their [`Machine`].
//!
//! A node has accepted [`NodeRevisions`]: the revisions that each of its services runs. They give it a plan,
//! which the core knows as [`Services`].
//!
//! Every change of the machine leads from one plan to another, forward or back, by a list of steps. The [`Agent`]
//! chooses the next list, and `steps/mod.rs` has the lists. Before each piece of [`work`] the [`Ledger`] is stored, so the
//! agent may be killed at any `await`.
//!
//! Invariants:
//! * The files of a service are always those of one target.
//! * A failed service holds back, and rolls back, only what is tied to it. `ties.rs` has the ties.
//! * What the agent does to the machine is in the ledger before it does it, and it undoes nothing else.
//!
//! Non-goals: this crate reads no disk and no clock, starts no process, and interprets no content of a file.

mod agent;
mod claims;
mod difference;
mod discrepancy;
mod entry;
mod failed_plans;
mod footprint;
mod goal;
mod guess;
mod halt;
mod ledger;
mod machine;
mod migration;
mod paths;
mod progress;
mod protocol;
mod pursuit;
mod record;
mod refusal;
mod report;
mod returns;
mod revisions;
mod services;
#[cfg(test)]
mod simulation;
mod steps;
mod ties;
mod time;
mod transition;
mod way_back;
pub mod work;

pub use agent::Agent;
pub use discrepancy::{Cause, Discrepancy};
pub(crate) use ec_wire::Pins;
pub use entry::{Entry, is_owed};
pub use footprint::{Footprint, Installation};
pub use goal::Goal;
pub use halt::{Halt, MachineError, Setback, Unmet};
pub use ledger::{Ledger, Unverified};
pub use machine::{Host, Machine};
pub use migration::Migration;
pub use paths::{MachinePath, TreePath};
pub use progress::Progress;
pub use protocol::{Followed, Observed, Probations, Rest, Settings, Situation, TrialResult};
pub use record::{PendingUpdate, Record, RejectedTarget};
pub use refusal::{Failure, Refusal};
pub use report::AgentReport;
pub use revisions::{Heads, NodeRevisions, Revisions};
pub use services::{InstallEntry, OwnKeys, Prover, RecipeProperties, Service, ServiceRecipe, Services, is_same_unit};
pub use time::Now;
pub use transition::{Reverted, ServiceRevert};
pub use way_back::{GRACE, WayBack};
pub use work::prerequisites::Permissions;
