//! A maintenance of machines that holds its lock, and does not go on.

use ec_wire::maintenance::{Maintenance, MaintenanceLock};

use super::servers;
use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    verdicts.found.extend(stopped(&facts.maintenance));
    // Without a leader, a command that still runs cannot renew the lock either.
    if servers::is_current(facts) {
        verdicts.found.extend(abandoned(&facts.maintenance));
    }
}

/// The drain of a node is no finding while a maintenance is going to end it.
pub(super) fn excuse_drain(lock: &MaintenanceLock, verdicts: &mut Verdicts) {
    let nodes = lock.maintenance.iter().flat_map(|maintenance| &maintenance.nodes);
    for node in nodes.filter(|node| node.undrains) {
        let name = Some(&node.name);
        verdicts.found.retain(|found| found.kind.code != codes::NODE_DRAINED.code || found.node.as_ref() != name);
    }
}

fn stopped(lock: &MaintenanceLock) -> Option<Found> {
    let maintenance = lock.maintenance.as_ref()?;
    let failure = maintenance.failure.as_ref()?;
    Some(Found::new(&codes::MAINTENANCE_STOPPED, format!("the maintenance by {} waits: {failure}", maintenance.by)))
}

/// The subject changes with each renewal of the lock. So the finding lasts long enough to be shown only without renewals.
fn abandoned(lock: &MaintenanceLock) -> Option<Found> {
    let maintenance = lock.maintenance.as_ref().filter(|maintenance| maintenance.failure.is_none())?;
    let message = format!("no command drives the maintenance by {}: {}", maintenance.by, progress(maintenance));
    Some(Found::new(&codes::MAINTENANCE_ABANDONED, message).about(format!("lock@{}", lock.version)))
}

fn progress(maintenance: &Maintenance) -> String {
    let Some(turn) = maintenance.turn() else { return "all its nodes are done".to_owned() };
    let node = &maintenance.nodes[turn];
    let drained = if node.undrains { ", and stays drained" } else { "" };
    format!("{} is at the step {}{drained}", node.name, node.step)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ec_wire::maintenance::{MaintainedNode, MaintenanceStep};
    use tokio::time::Instant;

    use super::*;
    use crate::app::diagnosis::findings::Tracker;

    fn lock(version: u64, failure: Option<&str>) -> MaintenanceLock {
        let step = MaintenanceStep::Rebooting;
        let node = MaintainedNode { name: "web1".into(), step, undrains: true, ..MaintainedNode::default() };
        let failure = failure.map(str::to_owned);
        let maintenance = Maintenance { by: "ann".into(), nodes: vec![node], failure, ..Maintenance::default() };
        MaintenanceLock { version, maintenance: Some(maintenance) }
    }

    /// Returns the messages after a diagnosis of each lock, with ten seconds between them.
    fn shown_after(locks: &[MaintenanceLock]) -> Vec<String> {
        let mut tracker = Tracker::default();
        let mut now = Instant::now();
        let mut findings = Vec::new();
        for lock in locks {
            let found = stopped(lock).into_iter().chain(abandoned(lock)).collect();
            findings = tracker.step(Verdicts { found, ..Verdicts::default() }, &[], &[], (now, 0)).findings;
            now += Duration::from_secs(10);
        }
        findings.into_iter().map(|finding| finding.found.message).collect()
    }

    #[test]
    fn failure_is_shown_until_the_lock_is_free() {
        let failed = lock(1, Some("web1 has stopped"));
        assert_eq!(shown_after(std::slice::from_ref(&failed)), ["the maintenance by ann waits: web1 has stopped"]);
        assert!(shown_after(&[failed, MaintenanceLock::default()]).is_empty());
    }

    #[test]
    fn only_a_lock_without_renewals_is_abandoned() {
        let with_versions = |versions: [u64; 4]| shown_after(&versions.map(|version| lock(version, None)));
        assert!(with_versions([1, 2, 3, 4]).is_empty());
        assert!(with_versions([1, 1, 1, 2]).is_empty());
        let expected = "no command drives the maintenance by ann: web1 is at the step rebooting, and stays drained";
        assert_eq!(with_versions([1, 2, 2, 2]), [expected]);
    }

    #[test]
    fn drain_is_a_finding_after_the_abort() {
        for (lock, expected) in [(lock(1, Some("web1 has stopped")), 0), (MaintenanceLock::default(), 1)] {
            let mut verdicts = Verdicts::default();
            verdicts.add(Found::new(&codes::NODE_DRAINED, "drained").on("web1").about("duravip"));
            excuse_drain(&lock, &mut verdicts);
            assert_eq!(verdicts.found.len(), expected);
        }
    }
}
