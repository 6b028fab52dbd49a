//! Decides what the node agent does next. State and an [`Event`] go in, and one [`Action`] comes out.
//!
//! A node has an accepted [`NodePlan`]: the revisions that each of its services runs. Every change of the machine is a
//! [`Transition`] from one such plan to another, whether it leads forward or back. The [`Agent`] chooses the next
//! transition. Its driver stores the [`Ledger`], sends the report, performs the action, and returns the result.
//!
//! Invariants:
//! * The files of a service are always those of one target.
//! * A failed service holds back only what is tied to it. `holds.rs` has the ties.
//! * A transition that may be seen by a service is in the ledger before it changes a file.
//!
//! Non-goals: this crate reads no disk and no clock, starts no process, and knows no content of a file.

mod agent;
mod entry;
mod failed_plans;
mod holds;
mod ledger;
mod plan;
mod protocol;
mod pursuit;
mod record;
mod returns;
mod running;
mod transition;
mod way_back;

pub use agent::Agent;
pub use entry::{Entry, is_owed};
pub use ledger::Ledger;
pub use plan::{Heads, NodePlan, Revisions};
pub use protocol::{
    Action, Affected, Ending, Event, Followed, Now, Observed, Planned, Refusal, Rest, ServiceTies, Situation, Survey,
    Switched,
};
pub use record::{Failure, PendingUpdate, Record, RejectedTarget};
pub use transition::{Course, Reverted, ServiceRevert, Transition};
pub use way_back::{GRACE, WayBack};
