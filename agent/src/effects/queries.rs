//! Asks the servers and the history.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use agent_core::{Entry, Goal, Halt, Heads, NodeRevisions, Reverted};
use config_documents::recipes::system;
use config_plan::{Change, PlanError, Planner};
use ec_client::update::{self, UpdateError};
use ec_wire::error::Chain;
use ec_wire::managed::{Clearance, ClearanceRequest, FirstFacts};
use ec_wire::sync::blocking;

use super::Effects;
use super::driver::Servers;
use super::error::UpdaterError;
use crate::fault;
use crate::install::InstallError;

/// How long the agent waits for a newer target before it asks again whether its own is outdated.
const OUTDATED_PAUSE: Duration = Duration::from_secs(3);

impl Effects {
    pub(super) async fn fetch(
        &mut self,
        from: &NodeRevisions,
        to: &Goal,
        applied_serial: u64,
        ways_back: &[Entry],
        servers: &impl Servers,
    ) -> Result<Reverted, Halt> {
        if !self.is_current(from, to, applied_serial, servers).await? {
            return Err(Halt::Postponed(OUTDATED_PAUSE));
        }
        let to = to.revisions();
        for heads in to.distinct() {
            let targets = update::targets_of(&self.tree.wc, heads).map_err(UpdaterError::from)?;
            if !servers.fetch(&self.tree.wc, &targets).await.map_err(UpdaterError::from)? {
                return Err(Halt::Interrupted);
            }
        }
        tracing::debug!("fetched the target's objects");
        fault::point("agent.fetched");
        Ok(self.reverted(from, &to, ways_back, servers).await?)
    }

    pub(super) async fn clearance(&self, repos: Heads, servers: &impl Servers) -> Result<Clearance, UpdaterError> {
        let request = ClearanceRequest { repos, systems: system::names() };
        Ok(servers.clearance(&self.tree.node, &request).await.map_err(UpdateError::Server)?)
    }

    /// False for a target from a server that is behind. The last followed serial rules those out, unless a full disk or a
    /// power cut has lost it. So a node that has had later targets than it knows goes back only on a fresh answer.
    async fn is_current(
        &self,
        from: &NodeRevisions,
        to: &Goal,
        applied_serial: u64,
        servers: &impl Servers,
    ) -> Result<bool, UpdaterError> {
        let base = self.tree.base()?;
        let is_doubtful = is_ahead(&base, from.tree()) || to.serial < applied_serial;
        if !is_ahead(&base, to.tree()) || !is_doubtful {
            return Ok(true);
        }
        let Some(mut current) = servers.current_target(&self.tree.node).await? else { return Ok(false) };
        current.keep_frozen(&base);
        Ok(current.repos == *to.tree())
    }

    /// Returns the services whose plans differ between two trees, as the servers name them for a commit.
    pub(super) async fn differing_services(
        &self,
        before: Heads,
        after: Heads,
    ) -> Result<BTreeSet<String>, UpdaterError> {
        let spec = self.spec();
        let tree = self.tree.clone();
        let compare = move || -> Result<BTreeSet<String>, UpdaterError> {
            let paths: BTreeSet<String> =
                tree.changed_paths(&before, &after)?.iter().map(ToString::to_string).collect();
            // The objects of the former revisions may be missing, as after the store was made anew.
            let Ok(before) = tree.files_at(&before) else { return Ok(BTreeSet::new()) };
            let after = tree.files_at(&after)?;
            // Without a `cluster.toml` that can be used, no service has a plan. The update says so.
            let Ok(change) = Change::new(&before, &after, &paths) else { return Ok(BTreeSet::new()) };
            let names = change.services_on(&spec).map_err(|error| InstallError::Template(PlanError::from(error)))?;
            Ok(names)
        };
        blocking(compare).await.map_err(UpdateError::Died)?
    }

    /// A tree that cannot be read lacks none. The update reports that when it reads the plan.
    pub(super) async fn lacks_facts(&self, heads: Heads) -> Result<bool, UpdaterError> {
        let spec = self.spec();
        let tree = self.tree.clone();
        let examine = move || {
            let Ok(files) = tree.files_at(&heads) else { return false };
            Planner::new(&files).is_ok_and(|planner| planner.may_lack_facts(&spec))
        };
        Ok(blocking(examine).await.map_err(UpdateError::Died)?)
    }

    /// Returns true if the servers have made a revision of them.
    pub(super) async fn send_facts(&self, servers: &impl Servers) -> Result<bool, UpdaterError> {
        let Some(gatherer) = self.machine.as_ref().map(|machine| Arc::clone(&machine.facts)) else { return Ok(false) };
        let facts = blocking(move || gatherer.gather()).await.map_err(UpdateError::Died)?;
        let facts = FirstFacts { text: toml::to_string(&facts).unwrap_or_default() };
        match servers.send_facts(&self.tree.node, &facts).await {
            Ok(is_committed) => Ok(is_committed),
            Err(error) if error.is_temporary() => Err(UpdateError::Server(error).into()),
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "the facts of this node wait for `eccfg node facts --commit`");
                Ok(false)
            }
        }
    }
}

fn is_ahead(heads: &Heads, other: &Heads) -> bool {
    heads.iter().any(|(repo, head)| other.get(repo).is_some_and(|other| other.revision < head.revision))
}
