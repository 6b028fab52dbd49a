//! Finds the machine's own files, records what installations generate, and shows an operator what was done by hand.

use std::sync::Arc;

use agent_core::work::files::{OwnFile, OwnSearch};
use agent_core::{InstallEntry, Setback};
use ec_wire::error::Failure;
use ec_wire::hand_work::{HandWork, HandWorkQuery};
use ec_wire::sync::{blocking, locked};

use super::Effects;
use super::compare::Planning;
use super::driver::{Driver, Servers};
use super::error::UpdaterError;
use crate::install::origins::Listing;
use crate::install::{InstallError, Installer};

impl Effects {
    /// Fetches the secrets of the files that it has to compare.
    pub(super) async fn find_own(
        &mut self,
        search: OwnSearch,
        servers: &impl Servers,
    ) -> Result<Vec<OwnFile>, Setback> {
        self.underway.entries = search.plan.entries();
        let search = Arc::new(search);
        loop {
            let tree = self.tree.clone();
            let spec = self.spec();
            let search = Arc::clone(&search);
            let find = move |installer: &mut Installer| {
                let OwnSearch { from, to, plan, layers, .. } = &*search;
                let changed = &tree.changed_paths(from.tree(), to.tree())?;
                // The end of the installation before may not have been recorded.
                installer.complete()?;
                let planning = Planning { tree: &tree, spec: &spec, from, to, plan, withdrawn: &[], layers, changed };
                planning.with_request(|request| installer.find_own(request, &search))
            };
            let missing = match self.with_installer(find).await? {
                Err(UpdaterError::Install(InstallError::MissingSecrets(missing))) => missing,
                found => return Ok(found?),
            };
            self.fetch_secrets(missing, servers).await?;
        }
    }

    /// Runs an installation or a set-up command. The files that appear meanwhile are not the machine's own.
    pub(super) fn generating<T, F: Future<Output = T>>(
        &self,
        entries: Vec<InstallEntry>,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let installer = Arc::clone(&self.installer);
        async move {
            let before = blocking(move || Listing::of(&entries)).await;
            let result = work.await;
            if let Ok(before) = before {
                // If the thread dies, the files count as the machine's own.
                let _ = blocking(move || locked(&installer).origins.note_generated(before)).await;
            }
            result
        }
    }
}

impl Driver {
    /// Compares a service that waits with its update, and any other with the revisions that it runs.
    pub(crate) async fn hand_work(&mut self, query: HandWorkQuery) -> Result<Vec<HandWork>, Failure> {
        let accepted_plan = Arc::clone(self.agent().plan());
        let accepted = self.ledger().record.accepted();
        let tree = self.effects.tree.clone();
        let spec = self.effects.spec();
        let compare = move |installer: &mut Installer| {
            let waiting = installer.waiting().clone();
            let names = match &query.service {
                Some(name) => [name.clone()].into(),
                None => &installer.edited_services(&accepted_plan) | &waiting.keys().cloned().collect(),
            };
            let mut all = Vec::new();
            for name in names {
                let (plan, heads) =
                    waiting.get(&name).map_or((&accepted_plan, accepted.of(&name)), |one| (&one.plan, &one.heads));
                let Some(service) = plan.get(&name).filter(|_| !heads.is_empty()) else {
                    return Err(Failure::new(format!("this node runs no service {name}, or has not installed it yet")));
                };
                let files = tree.files_at(heads).map_err(|error| Failure::new(error.explain()))?;
                let work = installer.hand_work(service, plan, &files, &spec, &query)?;
                all.push(HandWork { revisions: heads.clone(), ..work });
            }
            Ok(all)
        };
        self.effects.with_installer(compare).await.map_err(|error| Failure::new(error.explain()))?
    }
}
