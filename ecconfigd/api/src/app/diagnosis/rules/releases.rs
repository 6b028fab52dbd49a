//! The programs that an upgrade has not reached yet.

use ec_wire::NodeReport;
use ec_wire::diagnosis::DaemonState;
use ec_wire::version::{self, NEWEST};
use ecconfigd_replica::verdict::evidence::AGENT;

use super::daemons;
use crate::app::diagnosis::facts::{Facts, NodeFacts};
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// Needs the findings of the nodes' symptoms, among which are the old daemons that an agent has noticed.
pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    for node in &facts.nodes {
        for report in node.reports.iter().filter(|report| is_old(node, report)) {
            let found = Found::new(&codes::RELEASE_OLD, version::describe_old(&report.program));
            verdicts.add(found.on(node.name()).about(&report.program));
        }
    }
    if verdicts.found.iter().all(|found| found.kind.code != version::OLD_CODE) {
        verdicts.pass(&facts.own, "version", format!("the cluster is at version {NEWEST}"));
    }
}

/// A daemon that was stopped leaves its last report behind. So the report counts only if no agent observes the daemon.
fn is_old(node: &NodeFacts, report: &NodeReport) -> bool {
    let state = daemons::state(node.agents_condition.as_ref(), &report.program);
    version::known_by(&report.version) < NEWEST && (report.program == AGENT || state == DaemonState::Unknown)
}
