//! The promises about single services, checked after an attempt of a connected node.

use ec_wire::ReportState;
use ec_wire::changes::WORKING_COPY;
use ec_wire::report::Report;
use ecconfigd_replica::in_process::Leader;

use super::model::{At, Model, accepted_plan, at, of_service, plan, plan_of, remembers_lost, require, tree};
use super::node::{BAD, Node, SERVICES, value_of};
use super::{Promise, Violation};

/// What decides the plan of a service: its files, and the declaration on a managed node.
pub(super) fn inputs(leader: &Leader, node: &str, service: &str, at: At) -> String {
    let document = tree(leader, 0, at[0]).remove(&format!("{node}/services.toml")).unwrap_or_default();
    let table = document.split("[service.").find(|table| table.starts_with(service));
    format!("{:?} {table:?}", of_service(plan(leader, node, at), service))
}

/// Whether one revision between two targets changes both services, with the other repository at any revision between.
fn share_commit(leader: &Leader, node: &str, services: [&str; 2], from: At, to: At) -> bool {
    let [low, high] = [u64::min, u64::max].map(|pick| [pick(from[0], to[0]), pick(from[1], to[1])]);
    for own in low[0]..=high[0] {
        for global in low[1]..=high[1] {
            for next in [[own + 1, global], [own, global + 1]] {
                let changes = |one: &&str| inputs(leader, node, one, [own, global]) != inputs(leader, node, one, next);
                if next[0] <= high[0] && next[1] <= high[1] && services.iter().all(changes) {
                    return true;
                }
            }
        }
    }
    false
}

/// Checks a node that has tried its target.
pub(super) fn check_alone(leader: &Leader, node: &Node) -> Result<(), Violation> {
    let Some(rejected) = node.record().rejected.as_ref() else { return Ok(()) };
    // The servers cannot tell which lost commit has changed what, so all services stay.
    if remembers_lost(leader, node) {
        return Ok(());
    }
    let report = node.record().report.as_ref().unwrap();
    let is_waiting = node.driver.agent().pause(node.newest.as_ref().unwrap().received).is_some();
    if is_waiting || report.detail.contains("went back") || rejected.repos != node.newest.as_ref().unwrap().target.repos
    {
        return Ok(());
    }
    let accepted = node.record().accepted();
    let how = || format!("{} holds {accepted:?}: {}", node.name, report.detail);
    require(accepted.revisions == rejected.repos, Promise::Alone, how)?;
    let held: Vec<&str> = accepted.held.keys().map(String::as_str).filter(|name| *name != WORKING_COPY).collect();
    let oldest = [0, 1].map(|repo| held.iter().map(|name| at(accepted.of(name))[repo]).min().unwrap_or(0));
    for name in held.iter().filter(|name| accepted.held[**name].behind.is_some()) {
        let is_tied_to = |other: &&str| {
            other != name && share_commit(leader, &node.name, [name, other], oldest, at(&rejected.repos))
        };
        // `c` waits for `b`, also while `b` itself has no change.
        require(*name == "c" || held.iter().any(is_tied_to), Promise::Alone, how)?;
    }
    Ok(())
}

/// Checks that the files on a node are those of the revisions which the servers are told.
pub(super) fn check_shown(leader: &Leader, node: &Node, report: &Report) -> Result<(), Violation> {
    if !node.way_back().went_back().is_empty() {
        return Ok(());
    }
    let files = accepted_plan(leader, node);
    for service in SERVICES {
        let runs = match &report.partial {
            Some(partial) => partial.held.get(service).map_or(partial.due(service), |held| &held.runs),
            None if report.progress.state == ReportState::Healthy => &report.progress.repos,
            None => &report.runs,
        };
        let shown = of_service(plan_of(leader, &node.name, runs), service);
        let how = || format!("{} is shown with {shown:?}, and has {files:?}", node.name);
        require(shown == of_service(files.clone(), service), Promise::Shown, how)?;
    }
    Ok(())
}

/// Checks that a node without a way back keeps only the value that it has installed.
pub(super) fn check_secrets(leader: &Leader, node: &Node) -> Result<(), Violation> {
    let is_at_rest = node.way_back().entries().is_empty() && node.way_back().went_back().is_empty();
    let installed = accepted_plan(leader, node).remove("b/pw");
    for version in node.versions_in("secrets").into_iter().filter(|_| is_at_rest) {
        let is_needed = installed == Some(value_of(&version));
        require(is_needed, Promise::Secret, || format!("{} keeps {version} beside {installed:?}", node.name))?;
    }
    Ok(())
}

impl Model {
    /// Checks the reloads of one attempt.
    pub(super) fn check_loads(&mut self, leader: &Leader, node: &Node) -> Result<(), Violation> {
        let due = |service| at(node.newest.as_ref().unwrap().target.due(service));
        for service in SERVICES {
            let key = (node.name.clone(), service);
            let mut tried = inputs(leader, &node.name, service, due(service));
            if service == "c" {
                tried.push_str(&inputs(leader, &node.name, "b", due("b")));
            }
            // A service that has run another target in between begins anew, and so does one whose edits were dropped.
            let is_edited = self.edits.get(&node.name).is_some_and(|edits| !edits.is_empty());
            if is_edited || self.failed_loads.get(&key) != Some(&tried) {
                self.failed_loads.remove(&key);
            }
            let loads = node.take_loads(service);
            // The last load of a service that was rolled back is that of its former files.
            let has_failed = node
                .record()
                .report
                .as_ref()
                .is_some_and(|report| report.detail.contains(&format!("verify of {service} failed")));
            if has_failed && loads.iter().any(|load| load.contains(BAD)) {
                let before = self.failed_loads.insert(key, tried);
                require(before.is_none(), Promise::Once, || format!("{} has loaded {loads:?} again", node.name))?;
            }
        }
        Ok(())
    }
}
