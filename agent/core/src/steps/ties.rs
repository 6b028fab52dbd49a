//! Finds out what [ties](crate::ties) the services of two plans.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::logins::has_lists;
use ec_wire::changes::NodeChanges;

use super::Change;
use crate::machine::Context;
use crate::revisions::revision_in;
use crate::ties::{self, ServiceTies, Survey};
use crate::transition::Transition;
use crate::{Footprint, Halt, NodeRevisions, Progress, Services};

/// Lets the services of an update fail one by one. Without an answer of the servers, all are one group.
pub(super) async fn ask(cx: &mut Context<'_>, change: &Change<'_>) -> Result<Option<Progress>, Halt> {
    let transition = change.transition();
    let is_one_group = change.affected.len() < 2 || is_one_commit(transition);
    // A failure in the hold must then not bring the reverted files back, so the service has to fail alone.
    let has_missed_stop = transition.in_rings && !transition.reverted.entries.is_empty();
    // The failed `health` of another service must not give access back.
    let has_people = change.affected.len() > 1 && change.affected.iter().any(|service| has_lists(&service.declaration));
    if !transition.follows_servers || (is_one_group && !has_missed_stop && !has_people) {
        return Ok(None);
    }
    let from = cx.ledger.way_back.running(transition.from.clone());
    let changes = cx.changes(&ties::request(&from, &transition.to)).await?;
    let Some(changes) = changes.filter(|changes| changes.commits.is_some()) else { return Ok(None) };

    let mut survey = survey_of(changes, &change.plans.from, &change.plans.to, &cx.ledger.footprint);
    for (name, others) in &change.compared.shares_paths {
        survey.services.entry(name.clone()).or_default().partners.clone_from(others);
    }
    for service in &change.affected {
        let others = change.affected.iter().filter(|other| other.name != service.name && other.shares_unit(service));
        let ties = survey.services.entry(service.name.clone()).or_default();
        ties.partners.extend(others.map(|other| other.name.clone()));
    }
    Ok(Some(Progress {
        serial: transition.serial,
        from,
        to: transition.to.clone(),
        survey,
        affected: BTreeSet::from_iter(change.affected_names()),
        passed: BTreeMap::new(),
        boot_id: cx.memory.settings.boot_id.clone(),
    }))
}

/// Finds out what ties the services of the accepted plan and of a target. The servers are asked for the commits up to
/// `committed`. Returns `None` if none has answered.
pub(crate) async fn survey(
    cx: &mut Context<'_>,
    committed: &NodeRevisions,
    target: &NodeRevisions,
) -> Result<Option<Survey>, Halt> {
    let accepted = super::read_accepted(cx, cx.ledger.record.applied_serial).await?.to;
    let desired = cx.read_plan(target, cx.memory.settings.is_managed).await?;
    let running = cx.ledger.way_back.running(cx.ledger.accepted());
    let changes = cx.changes(&ties::request(&running, committed)).await?;
    Ok(changes.map(|changes| survey_of(changes, &accepted, &desired, &cx.ledger.footprint)))
}

fn survey_of(changes: NodeChanges, accepted: &Services, desired: &Services, footprint: &Footprint) -> Survey {
    let mut services: BTreeMap<String, ServiceTies> = BTreeMap::new();
    for service in accepted.services().iter().chain(desired.services()) {
        let ties = services.entry(service.name.clone()).or_default();
        ties.after.extend(service.after.iter().cloned());
        ties.reads_working_copy |= !service.paths.is_empty();
        ties.is_planned = footprint.is_active || !service.is_managed();
    }
    Survey { changes, services }
}

/// Whether one commit is the cause of all changes, and so ties all affected services.
fn is_one_commit(transition: &Transition) -> bool {
    let Transition { from, to, is_limited, is_install_due, .. } = transition;
    let distances = to.revisions.iter().map(|(repo, head)| head.revision.abs_diff(revision_in(&from.revisions, repo)));
    *is_limited && !is_install_due && distances.sum::<u64>() == 1
}
