//! Why addresses change their owner, in words for the history. The leader knows the reason of every move, and
//! describes it to the others. By themselves these know their own reasons, and who is gone.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use duravip_core::assign::Eligibility;
use duravip_core::{Impairment, LastOwners, Member, MemberId, Placement, Problem, Time};
use serde::{Deserialize, Serialize};

use crate::daemon::addresses::watcher::list;
use crate::daemon::status::{name, state_text};

/// How long a member waits for the leader's description of a change.
const PATIENCE: Duration = Duration::from_secs(1);
/// Limit of the descriptions that may arrive before their table.
const EARLY: usize = 16;
/// Limit of the members whose obstacles a line names.
const MAX_OBSTACLES: usize = 8;
/// Up to so many addresses that moved together have a reason each.
const MAX_REASONS: usize = 64;

/// Describes the release of addresses, with what this member itself knows of the reason.
pub fn release(member: &Member, addresses: &[IpAddr]) -> String {
    let reason = addresses.first().and_then(|address| own_obstacle(member, *address));
    match reason {
        Some(reason) => format!("{}: {reason}", list(addresses)),
        None => list(addresses),
    }
}

/// Why this member cannot serve the address, or not well.
fn own_obstacle(member: &Member, address: IpAddr) -> Option<String> {
    let report = member.report();
    let table = member.table();
    let unservable = report.unservable.get(&address).map(ToString::to_string);
    let failed = || {
        let vip = table.spec.vips.get(&address)?;
        let check = vip
            .checks
            .iter()
            .filter(|check| report.check_counts(check, address))
            .find(|check| report.failed_checks.contains(*check) || report.ranking_checks.contains_key(*check))?;
        Some(format!("the check {check} fails"))
    };
    let gives_way = |why: &&Impairment| Eligibility::Impaired(**why).rank() != Some(0);
    let impaired = || report.impaired.get(&address).filter(gives_way).map(ToString::to_string);
    let pinned = || {
        let to = *table.header.admin.pins.get(&address).filter(|to| **to != member.id())?;
        Some(format!("moved to {} by an operator", name(member, to)))
    };
    let drained = || table.header.admin.drained.contains(&member.id()).then(|| "this node is drained".to_owned());
    let hook = || report.hooks.required.get(&address)?.gave_up.then(|| "a required hook has failed".to_owned());
    let blocked = || Some(Eligibility::Blocked(report.access.get(&address)?.blocked?).reason());
    unservable.or_else(hook).or_else(failed).or_else(blocked).or_else(impaired).or_else(drained).or_else(pinned)
}

/// The moves between other members, in words for the history.
#[derive(Debug, Default)]
pub struct Moves {
    owners: LastOwners,
    /// What this member can say about a change, until the leader's description arrives or is overdue.
    waiting: Vec<(Time, Description)>,
    /// The leader's descriptions of changes that this member has not seen yet. Bounded by EARLY.
    early: VecDeque<u64>,
}

/// The moves of one change of the table. The leader sends it to the others, because it alone knows all
/// reasons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// A hash of all owners after the change.
    pub owners: u64,
    pub lines: Vec<String>,
}

impl Moves {
    /// Describes the changes since the last call. Addresses that moved for the same reason share a line.
    pub fn describe(&mut self, member: &Member, now: Time) -> Vec<String> {
        let mut lines = Vec::new();
        for ((from, to), addresses) in self.owners.follow(member.table()) {
            for (reason, addresses) in by_reason(&addresses, |address| reason(member, now, address, from, to)) {
                lines.push(format!(
                    "{}: from {} to {}{reason}",
                    list(&addresses),
                    name(member, from),
                    name(member, to)
                ));
            }
        }
        lines
    }

    /// Keeps this member's own description for the case that the leader's does not arrive.
    pub fn wait_for_leader(&mut self, now: Time, own: Description) {
        let before = self.early.len();
        self.early.retain(|owners| *owners != own.owners);
        if self.early.len() == before {
            self.waiting.push((now, own));
        }
    }

    /// Replaces this member's own description by that of the leader, which the caller records.
    pub fn replace(&mut self, owners: u64) {
        match self.waiting.iter().position(|(_, own)| own.owners == owners) {
            Some(at) => drop(self.waiting.remove(at)),
            None => {
                self.early.truncate(EARLY - 1);
                self.early.push_front(owners);
            }
        }
    }

    /// The lines of changes that the leader should have described by now: it is gone, or of an earlier
    /// release.
    pub fn overdue(&mut self, now: Time) -> Vec<String> {
        let due = self.waiting.partition_point(|(at, _)| now.since(*at) >= PATIENCE);
        self.waiting.drain(..due).flat_map(|(_, own)| own.lines).collect()
    }
}

/// Groups addresses by their reason, which is in brackets.
fn by_reason(addresses: &[IpAddr], reason: impl Fn(IpAddr) -> Option<String>) -> BTreeMap<String, Vec<IpAddr>> {
    let mut groups: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    // The reasons of thousands take too long: then they have that of the first.
    let parts = if addresses.len() > MAX_REASONS { addresses.len() } else { 1 };
    for some in addresses.chunks(parts.max(1)) {
        let reason = reason(some[0]).map(|reason| format!(" ({reason})")).unwrap_or_default();
        groups.entry(reason).or_default().extend(some);
    }
    groups
}

/// Describes changed states of addresses. Only the leader knows the reasons.
pub fn states(member: &Member, now: Time, changed: &[(IpAddr, &str)]) -> Vec<String> {
    let mut by_state: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
    for (address, state) in changed {
        by_state.entry(*state).or_default().push(*address);
    }
    let lines = by_state.into_iter().flat_map(|(state, addresses)| {
        let groups = by_reason(&addresses, |address| obstacles(member, now, address, state));
        groups.into_iter().map(move |(reason, addresses)| format!("{state}: {}{reason}", list(&addresses)))
    });
    lines.collect()
}

/// Why no member serves an address, or not well.
pub(super) fn obstacles(member: &Member, now: Time, address: IpAddr, state: &str) -> Option<String> {
    let is_failing = state == state_text(Some(Problem::Failing));
    let of_owner = is_failing || state == state_text(Some(Problem::Unreachable));
    if !of_owner && state != state_text(Some(Problem::Unowned)) {
        return None;
    }
    let table = member.table();
    let owner = table.owner(address).filter(|_| of_owner);
    if is_failing
        && let Some((id, _, why)) =
            member.failed_hooks(now).into_iter().find(|(id, of, _)| Some(*id) == owner && *of == address)
    {
        return Some(format!("{}: {why}", name(member, id)));
    }
    let nodes = table.spec.members.iter().filter(|(_, spec)| !spec.witness).map(|(id, _)| *id);
    let asked = nodes.filter(|id| owner.is_none_or(|owner| owner == *id));
    let obstacle = |id: MemberId| match member.eligibility(now, id, address)? {
        Eligibility::Eligible => None,
        obstacle => Some(format!("{}: {}", name(member, id), obstacle.reason())),
    };
    let obstacles: Vec<String> = asked.filter_map(obstacle).take(MAX_OBSTACLES).collect();
    (!obstacles.is_empty()).then(|| obstacles.join("; "))
}

/// Why an address left its owner for another member.
fn reason(member: &Member, now: Time, address: IpAddr, from: MemberId, to: MemberId) -> Option<String> {
    let table = member.table();
    let admin = &table.header.admin;
    let name_from = name(member, from);
    if !table.header.view.get(&from).is_some_and(|seen| seen.present) {
        return Some(format!("{name_from} is gone"));
    }
    if admin.drained.contains(&from) {
        return Some(format!("{name_from} is drained"));
    }
    if admin.pins.get(&address) == Some(&to) {
        return Some("an operator moved it".into());
    }
    match member.eligibility(now, from, address) {
        Some(eligibility) if eligibility.rank() == Some(0) => {}
        Some(obstacle) => return Some(format!("{name_from}: {}", obstacle.reason())),
        None => return None,
    }
    match table.spec.vips.get(&address)?.placement {
        Placement::Preferred(preferred) if preferred == to => Some(format!("{} is preferred", name(member, to))),
        Placement::Follows(primary) => Some(format!("it follows {primary}")),
        _ => Some(format!("{} had fewer for its weight", name(member, to))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leaders_description_replaces_the_own_one() {
        let description = |owners: u64| Description { owners, lines: vec![owners.to_string()] };
        let (start, later) = (Time::from_millis(1), Time::from_millis(1) + PATIENCE);
        let mut moves = Moves::default();
        // The description arrives after the table, before it, and not at all.
        moves.wait_for_leader(start, description(1));
        moves.replace(1);
        moves.replace(2);
        moves.wait_for_leader(start, description(2));
        moves.wait_for_leader(start, description(3));
        assert_eq!(moves.overdue(start), Vec::<String>::new());
        assert_eq!(moves.overdue(later), ["3"]);
        assert_eq!(moves.overdue(later), Vec::<String>::new());
        (10..100).for_each(|owners| moves.replace(owners));
        assert_eq!(moves.early.len(), EARLY);
    }
}
