//! The cluster's CA: its end, its rotation, and the names that it certifies for the servers.

use std::collections::BTreeMap;

use cluster_api::clock::is_of_the_future;
use ecconfigd_replica::entry::rfc3339;

use super::DAY_MS;
use crate::diagnosis::facts::Facts;
use crate::findings::{Found, Verdicts, codes};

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
    for (server, name) in missing_names(&facts.authority.server_names) {
        let message = format!("its certificate lacks {name}, which all other servers have");
        verdicts.add(Found::new(&codes::CERTIFICATE_NAME_MISSING, message).on(server));
    }
    let backups_ms = [facts.scheduled_backup.complete_time_ms, facts.backup_taken_ms.unwrap_or(0)];
    let rotated_ms = facts.authority.rotated_ms;
    if lacks_backup(backups_ms, rotated_ms, facts.now_ms) {
        let message = format!("no backup was taken since the CA was replaced at {}", rfc3339(rotated_ms));
        verdicts.add(Found::new(&codes::BACKUP_HAS_OLD_CA, message));
    }
}

/// For each server, a name that all others share, such as that of a load balancer, and that it lacks.
fn missing_names(names: &BTreeMap<String, Vec<String>>) -> Vec<(&str, &str)> {
    let known: Vec<(&String, &Vec<String>)> = names.iter().filter(|(_, names)| !names.is_empty()).collect();
    let mut missing = Vec::new();
    for (server, own) in &known {
        let others: Vec<&Vec<String>> =
            known.iter().filter(|(other, _)| other != server).map(|(_, names)| *names).collect();
        let [first, _, ..] = others[..] else { continue };
        let is_missing = |name: &&String| !own.contains(name) && others.iter().all(|names| names.contains(name));
        missing.extend(first.iter().find(is_missing).map(|name| (server.as_str(), name.as_str())));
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

    #[test]
    fn only_a_name_of_all_others_is_missed() {
        let missing = |servers: &[&str]| {
            let names = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
            let names = servers.iter().map(|text| (text[..2].to_owned(), names(text))).collect();
            format!("{:?}", missing_names(&names))
        };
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
