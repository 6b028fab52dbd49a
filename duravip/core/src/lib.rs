//! The DuraVIP protocol as a state machine: membership, leases, and the ownership of virtual addresses.
//!
//! [`Member`] takes an [`Event`] with the current time and returns [`Action`]s. It reads no clock, opens no
//! socket, and draws random numbers from a seed, so a test can simulate any network, clock and crash, and
//! replay a failing run.
//!
//! A leader, backed by a quorum of voters, maintains one replicated ownership table and grants time leases to
//! the members. `group` holds the rules and the argument why they are sufficient, `member` applies them to
//! the node's interfaces, `assign` decides which member should own which address, `hooks` when hooks run,
//! and `envelope` authenticates messages.
//!
//! # Obligations of the daemon
//! * Pass one event at a time, with the clock read immediately before.
//! * Execute the actions in order. The first `Persist` must be synced before any message is sent, and later ones
//!   in the background. While a write fails, send nothing but `Departed`: to the others, silence is the same as an exit.
//! * Remove the addresses of earlier processes before the first packet.
//! * Report `Removed` only when the address no longer responds.
//! * Keep the fence open until the end of the newest `Lease`, and no longer.
//! * End a required hook at its deadline, and every hook when the process dies.

mod action;
mod ascending;
pub mod assign;
mod check_record;
mod config;
mod electorate;
pub mod envelope;
mod explain;
mod group;
mod held;
mod hook_spec;
mod hooks;
mod ids;
mod member;
mod message;
mod partition;
mod rules;
mod table;
mod time;

pub use action::{Action, Event, HardState, Notice, RecoveryRefusal};
pub use check_record::{CheckId, CheckRecord, CheckResult, CheckVersion, Vouchers};
pub use config::{
    CheckRank, Config, ConfigError, MAX_MEMBERS, MemberSpec, NoQuorum, Placement, Rebalance, Spec, Timing, TimingError,
    VipSpec, number_members,
};
pub use electorate::Electorate;
pub use explain::{Change, Explanation, Problem};
pub use hook_spec::{
    Binding, BindingKey, HookAction, HookConfig, HookEvent, HookRun, HookSpec, Outcome, Subject, Tenure,
};
pub use ids::{ConfigId, FencingNumber, Incarnation, MemberId, Term, Version};
pub use member::{KnownVersions, Member, Startup};
pub use message::{
    Access, Ack, AdminCommand, AdminReply, Candidacy, Difference, GroupId, GroupMessage, Heartbeat, HookMessage,
    HookReport, HookStage, HookStatus, Impairment, Message, Progress, Report, Setback, Unservable, VoteRejection,
};
pub use table::{AdminState, Entry, Header, LastOwners, MemberView, Table, TableUpdate};
pub use time::Time;

#[cfg(test)]
mod tests;
