//! The cluster's CA: its end, its rotation, and the names that it certifies for the servers.

use ec_wire::clock::is_of_the_future;
use ecconfigd_replica::entry::rfc3339;

use super::DAY_MS;
use crate::app::diagnosis::facts::{Facts, ServerNames};
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// A rotation waits for machines that are off, and for the users of git.
const CA_WARN_MS: u64 = 365 * DAY_MS;
/// The nodes that a message names.
const NAMED_NODES: usize = 10;

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    if let Some(lacking) = &facts.authority.lacking {
        verdicts.add(Found::new(&codes::CA_ROTATION_UNFINISHED, progress(lacking)));
    } else if let Some(end_ms) = facts.authority.end_ms.filter(|end_ms| *end_ms < facts.now_ms + CA_WARN_MS) {
        verdicts.add(Found::new(&codes::CA_EXPIRING, format!("the CA is valid until {}", rfc3339(end_ms))));
    }
    for node in &facts.authority.cut_off {
        verdicts.add(Found::new(&codes::NODE_CUT_OFF, "it has no certificate of the new CA").on(node));
    }
    for behind in &facts.authority.behind {
        // A node that does not report has a finding of its own.
        let Some(program) = &behind.program else { continue };
        let message = format!("{program} has other CAs in force than the cluster");
        verdicts.add(Found::new(&codes::CA_OUTDATED, message).on(&behind.node).about(program));
    }
    for (server, name) in missing_names(&facts.authority.server_names) {
        let message = format!("its certificate lacks {name}, which all other voters have");
        verdicts.add(Found::new(&codes::CERTIFICATE_NAME_MISSING, message).on(server));
    }
    let backups_ms = [facts.scheduled_backup.complete_time_ms, facts.backup_taken_ms.unwrap_or(0)];
    let rotated_ms = facts.authority.rotated_ms;
    if lacks_backup(backups_ms, rotated_ms, facts.now_ms) {
        let message = format!("no backup was taken since the CA was replaced at {}", rfc3339(rotated_ms));
        verdicts.add(Found::new(&codes::BACKUP_HAS_OLD_CA, message));
    }
}

/// For each voter, a name that all other voters share, such as that of a load balancer, and that it lacks.
///
/// Learners often serve another site, with a balancer of their own or none. So they neither need a name nor excuse one.
fn missing_names(servers: &[ServerNames]) -> Vec<(&str, &str)> {
    let voters: Vec<&ServerNames> = servers.iter().filter(|one| one.is_voter && !one.names.is_empty()).collect();
    let mut missing = Vec::new();
    for voter in &voters {
        let others: Vec<&ServerNames> = voters.iter().copied().filter(|other| other.server != voter.server).collect();
        let [first, _, ..] = others[..] else { continue };
        let mut shared = first.names.iter().filter(|name| others.iter().all(|other| other.names.contains(name)));
        if let Some(name) = shared.find(|name| !voter.names.contains(name)) {
            missing.push((voter.server.as_str(), name.as_str()));
        }
    }
    missing
}

/// Whether no backup is known to be newer than the last rotation. A backup of the future may have any age.
fn lacks_backup(backups_ms: [u64; 2], rotated_ms: u64, now_ms: u64) -> bool {
    let past = backups_ms.into_iter().filter(|time_ms| !is_of_the_future(*time_ms, now_ms));
    // A rotation that a wrong clock has dated ahead would ask for backups for years.
    past.max().unwrap_or(0) < rotated_ms && rotated_ms <= now_ms
}

fn progress(lacking: &[String]) -> String {
    let named = lacking[..lacking.len().min(NAMED_NODES)].join(", ");
    match lacking.len().saturating_sub(NAMED_NODES) {
        _ if lacking.is_empty() => "all nodes have the new CA, and the old one is still trusted".to_owned(),
        0 => format!("the new CA has not reached {named}"),
        more => format!("the new CA has not reached {named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server with these names. The first is its own, and begins with `l` if it is a learner.
    fn server(text: &str) -> ServerNames {
        let names: Vec<String> = text.split(' ').map(str::to_owned).collect();
        ServerNames { server: names[0].clone(), is_voter: !text.starts_with('l'), names }
    }

    fn missing(servers: &[&str]) -> String {
        let servers: Vec<ServerNames> = servers.iter().copied().map(server).collect();
        format!("{:?}", missing_names(&servers))
    }

    #[test]
    fn learners_neither_need_nor_excuse_a_name() {
        assert_eq!(missing(&["n1 lb", "n2 lb", "n3 lb", "l1"]), "[]");
        assert_eq!(missing(&["n1", "l1 branch", "l2 branch"]), "[]");
        assert_eq!(missing(&["n1 lb", "n2 lb", "n3", "l1"]), r#"[("n3", "lb")]"#);
    }

    #[test]
    fn only_a_name_of_all_others_is_missed() {
        assert_eq!(missing(&["n1 lb", "n2 lb", "n3"]), r#"[("n3", "lb")]"#);
        assert_eq!(missing(&["n1 lb", "n2", "n3"]), "[]");
        assert_eq!(missing(&["n1 lb", "n2"]), "[]");
    }

    #[test]
    fn backup_of_the_future_hides_no_rotation() {
        let lacks = |backup: u64, rotated: u64| lacks_backup([0, backup * DAY_MS], rotated * DAY_MS, 10 * DAY_MS);
        assert!(lacks(4, 5) && lacks(2000, 5));
        assert!(!lacks(6, 5) && !lacks(0, 0) && !lacks(6, 2000));
    }
}
