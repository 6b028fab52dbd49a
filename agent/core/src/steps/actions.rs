//! Says what an update has done to each service, and what it would do.

use std::collections::BTreeMap;

use ec_wire::actions::{Action, MAX_ACTIONS, Update, Verb};

use super::{Context, Run, Step};
use crate::{Heads, Service};

/// Adds to what has happened to a service in this list.
pub(super) fn note(run: &mut Run, service: &str, verb: Verb) {
    run.verbs.entry(service.to_owned()).and_modify(|known| *known = known.then(verb)).or_insert(verb);
}

/// Keeps the actions of an update for its reports. Those of the interims on its way stay.
pub(super) fn record(cx: &mut Context<'_>) -> Vec<Step> {
    let run = &*cx.run;
    let mut verbs = run.verbs.clone();
    for service in run.compared.installed.iter().chain(&run.compared.readers) {
        verbs.entry(service.clone()).or_insert(Verb::Update);
    }
    if verbs.is_empty() {
        return Vec::new();
    }

    let transition = &run.transition;
    let earlier = cx.ledger.reporting.update.take().filter(|(serial, _)| *serial == transition.serial);
    let mut update = earlier.map(|(_, update)| update).unwrap_or_default();
    update.to = numbers(&transition.to.revisions);
    update.actions.retain(|action| !verbs.contains_key(&action.service));
    for (service, verb) in verbs {
        begin_no_later_than(&mut update, transition.from.of(&service));
        update.actions.push(action(run, &service, verb));
    }
    update.actions.truncate(MAX_ACTIONS);
    cx.ledger.reporting.update = Some((transition.serial, update));
    Vec::new()
}

/// Returns what the update to the revisions of a trial run would do.
pub(crate) fn planned(run: &Run) -> Vec<Action> {
    let verb_of = |service: &Service| run.verbs.get(&service.name).copied().unwrap_or_else(|| usual_verb(run, service));
    run.affected.iter().map(|service| action(run, &service.name, verb_of(service))).collect()
}

/// For a service whose `check` has not said what its `reload` is going to do.
fn usual_verb(run: &Run, service: &Service) -> Verb {
    if run.difference.stopping.contains(&service.name) {
        Verb::Stop
    } else if !run.from.runs(&service.name) && !service.units.is_empty() {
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

fn action(run: &Run, service: &str, verb: Verb) -> Action {
    let removed = run.compared.removed.get(service).into_iter().flatten();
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
