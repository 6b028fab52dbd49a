//! A first installation waits until the services in its `after` have passed, since they may bring what it needs.
//!
//! So an update that has both begins with a stage, in which only the earlier services move. On a node that runs something
//! already, the other services wait too, so that they stay tied to the new one if it fails.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_api::changes::ChangesRequest;
use cluster_api::report::HeldService;
use eccfg_agent_core::{Event, Heads, NodePlan, Transition};

use super::Managed;
use super::declared::Declared;
use crate::services::{Service, Services};
use crate::update::driver::Servers;
use crate::update::error::UpdaterError;

/// How long the agent waits if no server says whether it may take a part of a target.
const PAUSE: Duration = Duration::from_secs(3);

impl Managed {
    /// Returns the answer to an update that cannot begin yet.
    pub(super) async fn stage_before(
        &self,
        transition: &Transition,
        accepted: &Declared,
        desired: &Declared,
        servers: &impl Servers,
    ) -> Result<Option<Event>, UpdaterError> {
        let Transition { from, to, .. } = transition;
        let mut services = self.settings.local.0.clone();
        services.extend(desired.services.iter().filter(|service| !self.is_replaced(&service.name)).cloned());
        services.retain(|service| !to.held.contains_key(&service.name));
        let services = Services(services).ordered().0;

        let mut earlier = BTreeSet::new();
        let mut waiting = BTreeSet::new();
        for service in &services {
            if service.after.iter().any(|name| waiting.contains(name)) {
                waiting.insert(service.name.clone());
            } else if self.is_first_installation(service, accepted) && may_need_others(service) {
                for name in ancestors(service, &services) {
                    if self.is_changed(&name, transition, accepted).await? {
                        waiting.insert(service.name.clone());
                        earlier.insert(name);
                    }
                }
            }
        }
        let Some(cause) = earlier.first().cloned() else { return Ok(None) };

        let request = ChangesRequest { from: to.revisions.clone(), to: to.revisions.clone() };
        let Some(answer) = servers.changes(&self.tree.node, &request).await else {
            return Ok(Some(Event::Postponed(PAUSE)));
        };
        // Released servers list no commits, and released agents cannot read the record of a stage.
        let is_new = from.is_empty() || !self.state.get().is_active;
        if !(answer.partial || ((is_new || from.is_stage()) && answer.commits.is_some())) {
            return Ok(None);
        }
        if !is_new {
            // A new service may need the paths and ports of one that is removed.
            let has_heir = earlier.iter().any(|name| accepted.get(name).is_none() && !self.is_replaced(name));
            let former = accepted.services.iter().filter(|_| !has_heir);
            // The working copy moves, and so do its readers.
            let others = services.iter().chain(former).filter(|one| one.declaration.paths.is_empty());
            waiting.extend(others.map(|service| service.name.clone()).filter(|name| !earlier.contains(name)));
        }
        let plan = self.holding(waiting, &cause, transition);
        Ok((plan != *from).then_some(Event::NeedsStage(plan)))
    }

    /// Returns the plan of a transition in which these services stay as they are.
    fn holding(&self, waiting: BTreeSet<String>, cause: &str, transition: &Transition) -> NodePlan {
        let mut plan = transition.to.clone();
        for name in waiting {
            let is_planned = self.state.get().is_active || self.is_replaced(&name);
            let runs = if is_planned { transition.from.of(&name).clone() } else { Heads::new() };
            plan.held.entry(name).or_insert(HeldService {
                runs,
                behind: Some(cause.to_owned()),
                ..HeldService::default()
            });
        }
        plan
    }

    fn is_first_installation(&self, service: &Service, accepted: &Declared) -> bool {
        let is_new = accepted.get(&service.name).is_none_or(|known| known.is_idle && !service.is_idle);
        is_new && !self.is_replaced(&service.name)
    }

    async fn is_changed(&self, name: &str, transition: &Transition, accepted: &Declared) -> Result<bool, UpdaterError> {
        let runs = transition.from.of(name);
        let target = &transition.to.revisions;
        if runs.is_empty() || (accepted.get(name).is_none() && !self.is_replaced(name)) {
            return Ok(true);
        }
        let paths = self.tree.changed_paths(runs, target)?;
        Ok(!paths.is_empty() && self.files_changed(runs, target, paths).await?.contains_key(name))
    }
}

/// Whether anything is done for a service before the reloads, which come in the order of `after` anyway.
fn may_need_others(service: &Service) -> bool {
    let has_owner = service.install.iter().any(|target| target.install.owner.is_some());
    has_owner || !service.check.is_empty() || !service.packages.is_empty() || !service.prerequisites.is_empty()
}

/// Returns the services that one names in `after`, also through further ones. Each of `all` follows those that it names.
fn ancestors(service: &Service, all: &[Service]) -> Vec<String> {
    let mut named: BTreeSet<&String> = service.after.iter().collect();
    let mut found = Vec::new();
    for other in all.iter().rev() {
        if named.contains(&other.name) && other.name != service.name {
            named.extend(&other.after);
            found.push(other.name.clone());
        }
    }
    found
}
