//! The servers, and what they do together: leading, voting, backups and alerts.

use ec_wire::clock::is_of_the_future;
use ec_wire::released_texts::ServerTrouble;
use ec_wire::{Checkup, MemberState};
use ecconfigd_replica::entry::rfc3339;

use super::{DAY_MS, clocks, hardware};
use crate::app::diagnosis::conditions::Stored;
use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes, one_line};

/// A weekly job may be a little late.
const BACKUP_VALID_MS: u64 = 7 * DAY_MS + DAY_MS / 4;

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    let leader = leader(facts);
    if let Err(why) = &leader {
        let causes = hardware::causes(&facts.survey.measured);
        verdicts.add(
            Found::new(&codes::NO_LEADER, format!("{why}, so the states of all nodes may be outdated{causes}"))
                .on(&facts.own),
        );
    }
    clocks::judge(facts, verdicts);
    for member in &facts.survey.members {
        server(facts, member, leader.as_deref().ok(), verdicts);
    }
    hardware::judge(&facts.group.members, &facts.survey.measured, verdicts);
    voters(facts, verdicts);
    backups(facts, verdicts);
    leaders_duty(facts, |stored| stored.has_webhook, &codes::WEBHOOK_MISSING, ["webhook", "alert"], verdicts);
    leaders_duty(facts, |stored| stored.has_heartbeat, &codes::HEARTBEAT_MISSING, ["heartbeat", "heartbeat"], verdicts);
    verdicts.found.extend(facts.survey.audit_gaps.as_ref().map(|gaps| Found::new(&codes::AUDIT_INCOMPLETE, gaps)));
}

fn trouble(member: &MemberState) -> Option<ServerTrouble> {
    member.trouble.as_deref().map(|text| ServerTrouble::of(text).0)
}

fn hangs(facts: &Facts, node: &str) -> bool {
    facts.survey.measured.get(node).is_some_and(|measured| measured.hung.is_some())
}

/// Whether this node has a server that answers.
pub(super) fn answers(facts: &Facts, node: &str) -> bool {
    facts.survey.members.iter().any(|member| member.node == node && trouble(member) != Some(ServerTrouble::Silent))
}

/// Whether what nodes report arrives in this server's state.
pub(super) fn is_current(facts: &Facts) -> bool {
    leader(facts).is_ok()
        && facts.survey.members.iter().all(|member| member.node != facts.own || member.trouble.is_none())
}

fn voter_names(facts: &Facts) -> Vec<&str> {
    facts.group.members.iter().filter(|member| member.voter).map(|member| member.node.as_str()).collect()
}

/// The leader, or why there is none. Without a majority, servers remember the last one.
fn leader(facts: &Facts) -> Result<String, String> {
    let voters = voter_names(facts);
    let cannot_write = |member: &&MemberState| {
        matches!(trouble(member), Some(ServerTrouble::Silent | ServerTrouble::Failed | ServerTrouble::ReadOnly))
            || hangs(facts, &member.node)
    };
    let lost = facts.survey.members.iter().filter(|member| voters.contains(&member.node.as_str()));
    let lost: Vec<&str> = lost.filter(cannot_write).map(|member| member.node.as_str()).collect();
    match &facts.group.leader {
        _ if !lost.is_empty() && lost.len() * 2 >= voters.len() => {
            Err(format!("there is no majority without {}", lost.join(", ")))
        }
        Some(leader) if answers(facts, leader) => Ok(leader.clone()),
        _ => Err("it knows no leader that answers".into()),
    }
}

fn server(facts: &Facts, member: &MemberState, leader: Option<&str>, verdicts: &mut Verdicts) {
    let node = &member.node;
    let found = |kind| Found::new(kind, member.trouble.as_deref().unwrap_or_default()).on(node);
    match trouble(member) {
        Some(ServerTrouble::Silent) => return verdicts.add(found(&codes::SERVER_DOWN)),
        Some(ServerTrouble::ReadOnly) => verdicts.add(found(&codes::SERVER_READ_ONLY)),
        // The cause has a finding of its own.
        Some(ServerTrouble::Starting | ServerTrouble::NotReady) if hangs(facts, node) => {}
        Some(ServerTrouble::Starting | ServerTrouble::NotReady | ServerTrouble::Stopping) => {
            verdicts.add(found(&codes::SERVER_NOT_READY))
        }
        Some(ServerTrouble::OutOfService) => verdicts.add(found(&codes::SERVER_OUT_OF_SERVICE)),
        Some(ServerTrouble::Failed | ServerTrouble::Other) => verdicts.add(found(&codes::SERVER_FAILED)),
        None => {
            verdicts.pass(node, "ready", "the server is ready");
            if let Some(leader) = leader {
                verdicts.pass(node, "leader", format!("{leader} leads"));
            }
        }
    }
    clocks::pass(facts, node, verdicts);
    if let Some(checkup) = facts.survey.checkups.get(node) {
        verdicts.found.extend(checkup.found.iter().cloned());
        verdicts.passed.extend(checkup.passed.iter().cloned());
    }
}

/// Judges a server's report about itself.
pub(in crate::app::diagnosis) fn of_checkup(node: &str, checkup: &Checkup) -> Verdicts {
    let mut verdicts = Verdicts::default();
    match checkup.free_bytes {
        // Writes end at the reserve, so the operator is warned well above it.
        Some(free) if free < checkup.reserve_bytes.saturating_mul(4) => {
            verdicts.add(Found::new(&codes::SERVER_DISK_LOW, format!("only {} MiB are free", free >> 20)).on(node));
        }
        Some(free) if free >> 30 < 10 => verdicts.pass(node, "disk", format!("{} MiB are free", free >> 20)),
        Some(free) => verdicts.pass(node, "disk", format!("{} GiB are free", free >> 30)),
        None => verdicts.add(Found::new(&codes::SERVER_DISK_UNKNOWN, "the free space is unknown").on(node)),
    }
    verdicts.found.extend(checkup.disputed.as_ref().map(|why| Found::new(&codes::REPLICAS_DIFFER, why).on(node)));
    verdicts
}

fn voters(facts: &Facts, verdicts: &mut Verdicts) {
    let servers = facts.group.members.len();
    match voter_names(facts).as_slice() {
        _ if servers < 2 => {}
        [only] => {
            let message = format!("without {only} nothing can change: it is the only voter of {servers} servers");
            verdicts.add(Found::new(&codes::SINGLE_VOTER, message));
        }
        several => verdicts.pass(&facts.own, "voters", format!("{} of {servers} servers vote", several.len())),
    }
}

fn backups(facts: &Facts, verdicts: &mut Verdicts) {
    let scheduled = &facts.scheduled_backup;
    // A backup of the future may have any age, so it does not count.
    let times = [scheduled.complete_time_ms, facts.backup_taken_ms.unwrap_or(0)];
    let (future, past): (Vec<u64>, Vec<u64>) =
        times.into_iter().partition(|time_ms| is_of_the_future(*time_ms, facts.now_ms));
    let newest_ms = past.into_iter().max().unwrap_or(0);
    let newest = match (newest_ms, future.first()) {
        (0, None) => "no backup is on record".to_owned(),
        (0, Some(time_ms)) => {
            format!("the newest has an unknown age: a wrong clock has dated it {}", rfc3339(*time_ms))
        }
        (time_ms, _) => format!("the newest is of {}", rfc3339(time_ms)),
    };
    match &scheduled.node {
        Some(node) if !scheduled.failure.trim().is_empty() => {
            let message = format!("the last backup failed: {}; {newest}", one_line(&scheduled.failure));
            verdicts.add(Found::new(&codes::BACKUP_FAILED, message).on(node.as_str()));
        }
        Some(node) if scheduled.is_overdue(facts.clock_ms) => {
            verdicts.add(
                Found::new(&codes::BACKUP_FAILED, format!("no backup was made in time; {newest}")).on(node.as_str()),
            );
        }
        Some(node) => verdicts.pass(node.as_str(), "backup", newest),
        None if newest_ms == 0 => verdicts.add(Found::new(&codes::NO_BACKUP, newest)),
        None if facts.now_ms < newest_ms + BACKUP_VALID_MS => verdicts.pass(&facts.own, "backup", newest),
        None => verdicts.add(Found::new(&codes::NO_BACKUP, format!("no backup was taken within a week; {newest}"))),
    }
}

/// The leader sends the alerts and the heartbeats, and any voter may lead. So all voters need a table that one has.
fn leaders_duty(
    facts: &Facts,
    has_table: fn(&Stored) -> bool,
    kind: &'static codes::Kind,
    [table, sent]: [&str; 2],
    verdicts: &mut Verdicts,
) {
    let servers = facts.nodes.iter().filter(|node| answers(facts, node.name()));
    let (with, without): (Vec<_>, Vec<_>) =
        servers.partition(|node| node.servers_condition.as_ref().is_some_and(has_table));
    let Some(model) = with.first() else { return };
    let voters = voter_names(facts);
    for node in without.iter().filter(|node| voters.contains(&node.name())) {
        let message = format!("it lacks the {table} of {}: no {sent} is sent while it leads", model.name());
        verdicts.add(Found::new(kind, message).on(node.name()));
    }
}
