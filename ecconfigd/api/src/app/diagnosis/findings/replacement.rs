//! Which finding takes the place of which other one.
//!
//! The rules report only the most precise finding of a fault. One that gives way is no longer shown, but it has not
//! ended: a certificate that has expired does not expire soon any more, and is not well either.

use super::Found;
use super::codes::{self, Kind, Reporter};

/// The kinds on the left are replaced by those on the right, on the same node and with the same subject.
const SUCCESSORS: &[(&[&Kind], &[&Kind])] = &[
    (&[&codes::CERTIFICATE_EXPIRING], &[&codes::CERTIFICATE_EXPIRED]),
    (&[&codes::CERTIFICATE_EXPIRING, &codes::CERTIFICATE_EXPIRED], &[&codes::NODE_CUT_OFF]),
    (&[&codes::SECRET_EXPIRING], &[&codes::SECRET_EXPIRED]),
    (&[&codes::CLOCK_SKEWED], &[&codes::CLOCK_WRONG]),
    (SERVER_STATES, SERVER_STATES),
    (DAEMON_STATES, DAEMON_STATES),
    (FAILED_UPDATES, FAILED_UPDATES),
    (LINE_SHORTAGES, LINE_SHORTAGES),
];

/// A server that answers has at most one of these.
const SERVER_STATES: &[&Kind] = &[
    &codes::SERVER_NOT_READY,
    &codes::SERVER_READ_ONLY,
    &codes::SERVER_FAILED,
    &codes::SERVER_OUT_OF_SERVICE,
    &codes::SERVER_DISK_HUNG,
];
const DAEMON_STATES: &[&Kind] = &[&codes::DAEMON_DOWN, &codes::DAEMON_MISSING, &codes::DAEMON_UNKNOWN];
pub(crate) const FAILED_UPDATES: &[&Kind] = &[
    &codes::UPDATE_FAILED,
    &codes::UPDATE_BLOCKED_BY_EDITS,
    &codes::UPDATE_UNWRITABLE,
    &codes::PROGRAM_MISSING,
    &codes::ROLLBACK_FAILED,
];
const LINE_SHORTAGES: &[&Kind] = &[&codes::LINES_MISSING, &codes::LINES_UNCOUNTED];

/// What is known of a server only while it answers, beside its states and its symptoms.
const SERVER_MEASUREMENTS: &[&Kind] = &[
    &codes::DISK_FULL,
    &codes::DISK_READ_ONLY,
    &codes::SERVER_DISK_LOW,
    &codes::SERVER_DISK_UNKNOWN,
    &codes::SERVER_DISK_SLOW,
    &codes::CLOCK_SKEWED,
    &codes::CLOCK_WRONG,
    &codes::REPLICAS_DIFFER,
    &codes::WEBHOOK_MISSING,
    &codes::HEARTBEAT_MISSING,
];
/// Each of them means that a node's agent is unreachable.
const SILENT_NODES: &[&Kind] = &[&codes::NODE_SILENT, &codes::NODE_UNKNOWN, &codes::POOL_MEMBER_SILENT];

/// Whether `old` has vanished only because `new` holds.
pub(super) fn replaces(new: &Found, old: &Found) -> bool {
    is_successor(new, old) || explains_missing_peer(new, old) || hides_server(new, old) || is_worse_on_node(new, old)
}

fn is_among(found: &Found, kinds: &[&Kind]) -> bool {
    kinds.iter().any(|kind| kind.code == found.kind.code)
}

fn is_successor(new: &Found, old: &Found) -> bool {
    new.node == old.node
        && new.subject == old.subject
        && SUCCESSORS.iter().any(|(before, after)| is_among(old, before) && is_among(new, after))
}

/// A peer that a daemon misses turns out to be a dead machine, or a stopped daemon.
fn explains_missing_peer(new: &Found, old: &Found) -> bool {
    let Some(daemon) = old.kind.peer else { return false };
    let is_absent = is_among(new, SILENT_NODES) || (is_among(new, DAEMON_STATES) && new.subject == daemon);
    is_absent && new.node.as_ref() == Some(&old.subject)
}

fn hides_server(new: &Found, old: &Found) -> bool {
    new.kind.code == codes::SERVER_DOWN.code
        && new.node == old.node
        && (old.kind.reporter == Some(Reporter::Server)
            || is_among(old, SERVER_STATES)
            || is_among(old, SERVER_MEASUREMENTS))
}

/// These pairs name their place differently: a mount point and a directory in it, the cluster and a server.
fn is_worse_on_node(new: &Found, old: &Found) -> bool {
    let has_filled = is_among(old, &[&codes::DISK_LOW])
        && is_among(new, &[&codes::DISK_FULL, &codes::DISK_READ_ONLY])
        && new.node == old.node
        && std::path::Path::new(&new.subject).starts_with(&old.subject);
    has_filled || (is_among(old, &[&codes::NO_BACKUP]) && is_among(new, &[&codes::BACKUP_FAILED]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_findings_of_one_fault_replace() {
        for (old, new, expected) in [
            ("logd-unreachable/admin/mx3", "node-silent/mx3/", true),
            ("duravip-member-missing//mx3", "daemon-down/mx3/duravip", true),
            ("logd-unreachable/admin/mx3", "node-silent/mx2/", false),
            ("logd-unreachable/admin/mx3", "daemon-down/mx3/cidr", false),
            ("certificate-expiring/web/", "certificate-expired/web/", true),
            ("certificate-expired/web/", "certificate-expiring/web/", false),
            ("secret-expiring//default:tls", "secret-expired//default:other", false),
            ("server-disk-low/n2/", "server-down/n2/", true),
            ("webhook-failing/n2/", "server-down/n2/", true),
            ("service-failing/n2/nginx", "server-down/n2/", false),
            ("disk-low/web//var", "disk-full/web//var/lib/eccluster", true),
            ("disk-low/web//srv", "disk-full/web//var/lib/eccluster", false),
            ("no-backup//", "backup-failed/n1/", true),
        ] {
            assert_eq!(replaces(&Found::of_id(new).unwrap(), &Found::of_id(old).unwrap()), expected, "{old} by {new}");
        }
    }
}
