//! Which of a node's values a restore has lost.
//!
//! Invariant: in doubt a value is lost. The node then keeps a copy that it need not, and never drops the last one.

use config_documents::Files;
use config_documents::secrets::Reference;
use ec_wire::HeldSecret;

use super::Secrets;
use crate::entry::{NodeName, NodeRecord, RepoName, SecretId};
use crate::error::{Error, Result};
use crate::revisions;
use crate::state::View;
use crate::watch::TargetEvent;

impl Secrets<'_> {
    /// Returns the versions that the servers do not have, unless the node's target has a value for their secret that
    /// was set in the present epoch.
    pub async fn lost(self, node: NodeName, held: Vec<HeldSecret>) -> Result<Vec<HeldSecret>> {
        self.core.catch_up().await?;
        self.off_thread(move |core| core.secrets().lost_here(&node, held)).await
    }

    /// Blocks.
    fn lost_here(self, node: &NodeName, held: Vec<HeldSecret>) -> Result<Vec<HeldSecret>> {
        let record = self.core.nodes().get(node)?;
        let target = self.core.watches().target(node)?;
        let view = self.core.view();
        let mut lost = Vec::new();
        for secret in held {
            if !self.is_stored(&view, &secret)? && !self.is_set_again_in(&view, &record, &target, &secret.name)? {
                lost.push(secret);
            }
        }
        Ok(lost)
    }

    /// Asks all repositories, since the node may have been in another subcluster. Versions are random.
    fn is_stored(self, view: &View, secret: &HeldSecret) -> Result<bool> {
        for repo in view.repos.keys() {
            let id = SecretId { repo: repo.clone(), name: secret.name.clone(), version: secret.version.clone() };
            if self.core.replicated().state().secret(&id)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Any service may use the secret, so the revisions of each pin need the new value too.
    fn is_set_again_in(self, view: &View, node: &NodeRecord, target: &TargetEvent, name: &str) -> Result<bool> {
        for heads in target.pins.values().chain([&target.record.repos]) {
            if !self.is_set_again(view, &node.subcluster, &revisions::files(view, &node.subcluster, heads)?, name)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_set_again(self, view: &View, subcluster: &RepoName, files: &dyn Files, name: &str) -> Result<bool> {
        let Some(reference) = Reference::find(files, name).map_err(Error::internal)? else { return Ok(false) };
        let stored = self.core.replicated().state().secret(&SecretId::of(subcluster, &reference))?;
        Ok(stored.is_some_and(|stored| stored.is_set_since(&view.restores)))
    }
}
