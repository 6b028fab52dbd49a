//! Says what an update has done to each service, and what it would do.

use std::collections::BTreeMap;

use ec_wire::actions::{Action, MAX_ACTIONS, Update, Verb};

use super::Change;
use crate::machine::Context;
use crate::{Heads, Service};

/// Keeps the actions of an update for its reports. Those of the interims on its way stay.
pub(super) fn record(cx: &mut Context<'_>, change: &Change<'_>) {
    let mut verbs = cx.account.verbs.clone();
    for service in change.compared.installed.iter().chain(&change.compared.readers) {
        verbs.entry(service.clone()).or_insert(Verb::Update);
    }
    if verbs.is_empty() {
        return;
    }

    let transition = change.transition();
    let earlier = cx.ledger.reporting.update.take().filter(|(serial, _)| *serial == transition.serial);
    let mut update = earlier.map(|(_, update)| update).unwrap_or_default();
    update.to = numbers(&transition.to.revisions);
    update.actions.retain(|action| !verbs.contains_key(&action.service));
    for (service, verb) in verbs {
        begin_no_later_than(&mut update, transition.from.of(&service));
        update.actions.push(action(change, &service, verb));
    }
    update.actions.truncate(MAX_ACTIONS);
    cx.ledger.reporting.update = Some((transition.serial, update));
}

/// Returns what the update to the revisions of a trial run would do.
pub(super) fn planned(cx: &Context<'_>, change: &Change<'_>) -> Vec<Action> {
    let mut actions = Vec::new();
    for service in &change.affected {
        let verb = cx.account.verbs.get(&service.name).copied().unwrap_or_else(|| usual_verb(change, service));
        actions.push(action(change, &service.name, verb));
    }
    actions
}

/// For a service whose `check` has not said what its `reload` is going to do.
fn usual_verb(change: &Change<'_>, service: &Service) -> Verb {
    if change.difference.stopping.contains(&service.name) {
        Verb::Stop
    } else if !change.plans.from.runs(&service.name) && !service.units.is_empty() {
        Verb::Start
    } else if service.reload.is_empty() {
        Verb::Update
    } else if service.reloading_recipe.is_some() {
        Verb::ReloadOrRestart
    } else if service.only_restarts() {
        Verb::Restart
    } else {
        Verb::Reload
    }
}

fn action(change: &Change<'_>, service: &str, verb: Verb) -> Action {
    let removed = change.compared.removed.get(service).into_iter().flatten();
    Action::new(service, verb, removed.map(ToString::to_string).collect())
}

/// A service that was never installed ran revision 0.
fn begin_no_later_than(update: &mut Update, ran: &Heads) {
    for repo in update.to.keys() {
        let revision = ran.get(repo).map_or(0, |head| head.revision);
        update.from.entry(repo.clone()).and_modify(|from| *from = revision.min(*from)).or_insert(revision);
    }
}

fn numbers(heads: &Heads) -> BTreeMap<String, u64> {
    heads.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect()
}
