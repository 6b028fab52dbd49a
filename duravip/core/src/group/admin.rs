//! Operators' commands. The leader validates them and changes the administrative state; the next plan carries
//! them out.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use thiserror::Error;

use super::plan::cluster_state;
use super::{Effect, Group, Leader, Role};
use crate::assign::{Eligibility, Unit};
use crate::ids::{MemberId, Version};
use crate::message::{AdminCommand, AdminReply, HookMessage, Report};
use crate::table::{AdminState, Table};
use crate::time::Time;

/// How long a member may take to report that it has forgotten its blocked ports.
const RETRY_PORTS_TIME: Duration = Duration::from_secs(4);

/// Why the leader rejects a command.
#[derive(Debug, Error)]
enum Rejection {
    #[error("{0} is not managed")]
    Unmanaged(IpAddr),
    #[error("{0} is not pinned")]
    Unpinned(IpAddr),
    #[error("{0} is not in conflict")]
    NoConflict(IpAddr),
    #[error("{0} is not a member")]
    UnknownMember(MemberId),
    #[error("{member} cannot own {address}: {reason}")]
    Ineligible { member: String, address: IpAddr, reason: Eligibility },
}

impl Group {
    /// Executes a command; `None` if this member does not lead. An accepted command takes effect with the
    /// table version that the reply names.
    pub(crate) fn execute(
        &mut self,
        now: Time,
        command: &AdminCommand,
        effects: &mut Vec<Effect>,
    ) -> Option<AdminReply> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let was_drained = self.table.header.admin.drained.clone();
        let result = execute(now, self.me, leader, &self.table, command);
        let mut retries_ports = false;
        for member in cluster_state(now, self.me, leader, &self.table).members {
            if result.is_ok() && invites(command, member.id, &was_drained) && member.report.is_some_and(has_failures) {
                effects.push(Effect::Hook(member.id, HookMessage::Retry));
            }
            if *command == AdminCommand::Rebalance && member.report.is_some_and(Report::has_blocked_ports) {
                effects.push(Effect::Hook(member.id, HookMessage::RetryPorts));
                retries_ports = true;
            }
        }
        if retries_ports {
            leader.rebalance_until = now + RETRY_PORTS_TIME;
        }
        leader.plan_due = true;
        let next = Version { term: leader.term, step: self.table.version.step + 1 };
        Some(match result {
            Ok(()) => AdminReply::Done(next),
            Err(rejection) => AdminReply::Refused(rejection.to_string()),
        })
    }
}

fn execute(
    now: Time,
    me: MemberId,
    leader: &mut Leader,
    table: &Table,
    command: &AdminCommand,
) -> Result<(), Rejection> {
    match command {
        AdminCommand::Move(address, to) => {
            let unit = unit_of(leader, *address).ok_or(Rejection::Unmanaged(*address))?;
            let state = cluster_state(now, me, leader, table);
            let member = state.members.iter().find(|member| member.id == *to).ok_or(Rejection::UnknownMember(*to))?;
            let (weakest, reason) = state.weakest(member, unit);
            // Only another attempt shows whether a failure of the owner is over.
            if !state.is_best(member, unit) && !reason.has_failed_as_owner() {
                let name = table.spec.members.get(to).map_or_else(|| to.to_string(), |spec| spec.name.clone());
                return Err(Rejection::Ineligible { member: name, address: weakest, reason });
            }
            let primary = unit.primary;
            next_admin(leader, table).pins.insert(primary, *to);
            leader.ordered_moves.insert(primary);
        }
        AdminCommand::Unpin(address) => {
            let primary = unit_of(leader, *address).map_or(*address, |unit| unit.primary);
            next_admin(leader, table).pins.remove(&primary).ok_or(Rejection::Unpinned(*address))?;
        }
        AdminCommand::Drain(member) | AdminCommand::Undrain(member) if !table.spec.members.contains_key(member) => {
            return Err(Rejection::UnknownMember(*member));
        }
        AdminCommand::Drain(member) => drop(next_admin(leader, table).drained.insert(*member)),
        AdminCommand::Undrain(member) => drop(next_admin(leader, table).drained.remove(member)),
        AdminCommand::Rebalance => leader.rebalance_requested = true,
        AdminCommand::Take(address) => {
            if table.entries.get(address).is_none_or(|entry| entry.conflict.is_none()) {
                return Err(Rejection::NoConflict(*address));
            }
            leader.forced.insert(*address);
        }
        AdminCommand::Announce => next_admin(leader, table).announce += 1,
    }
    Ok(())
}

/// Whether a command asks for addresses on this member.
fn invites(command: &AdminCommand, member: MemberId, drained: &BTreeSet<MemberId>) -> bool {
    match command {
        AdminCommand::Move(_, to) | AdminCommand::Undrain(to) => *to == member,
        // An operator repeats a drain that has failed.
        AdminCommand::Drain(from) => *from != member && drained.contains(from),
        AdminCommand::Rebalance => true,
        _ => false,
    }
}

fn has_failures(report: &Report) -> bool {
    !report.hooks.failures.is_empty() || !report.ranking_checks.is_empty() || !report.setbacks.is_empty()
}

/// The administrative state for the next version; the plan creates that version if it differs.
fn next_admin<'a>(leader: &'a mut Leader, table: &Table) -> &'a mut AdminState {
    leader.admin.get_or_insert_with(|| table.header.admin.clone())
}

fn unit_of(leader: &Leader, address: IpAddr) -> Option<&Unit> {
    leader.units.iter().find(|unit| unit.addresses.contains(&address))
}
