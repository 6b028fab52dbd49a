//! Records whether the addresses that a commit sets in `cluster.toml` were set with `control`.
//!
//! Only such an address gets into a node's certificate. Nothing is refused here.

use repos::{Oid, Quarantine, Reader};

use super::build::BatchBuilder;
use crate::entry::{AddressAuthor, ChangeSet, Op, RepoName, TrustChange};
use crate::error::{Error, Result};
use crate::node_addresses::{self, FILE};
use crate::state::Action;

impl BatchBuilder {
    /// The operation that has to follow a change, if that sets addresses. `pushed` has the objects of a push.
    pub(super) fn address_record(&self, change: &ChangeSet, pushed: Option<&Quarantine>) -> Option<Op> {
        if self.is_beside_queue {
            return None;
        }
        let update = change.updates.iter().find(|update| update.repo.is_global())?;
        let main = self.main_of(&update.repo);
        let main = update.refs.iter().find(|reference| reference.name == main)?;
        let record = |reader: &Reader| self.addresses_set(reader, main.old, main.new);
        let opened = |reader: repos::Result<Reader>| record(&reader.map_err(Error::internal)?);
        let recorded = match (pushed, self.pending.get(&update.repo)) {
            (Some(quarantine), _) => opened(quarantine.reader()),
            (None, Some(pending)) => record(&pending.draft),
            (None, None) => opened(self.view.repos.get(&update.repo)?.store.reader()),
        };
        recorded.inspect_err(|error| tracing::warn!("the addresses of a commit are not on record: {error}")).ok()?
    }

    fn addresses_set(&self, reader: &Reader, old: Oid, commit: Oid) -> Result<Option<Op>> {
        let addresses = node_addresses::set_between(reader, old, commit)?;
        if addresses.is_empty() {
            return Ok(None);
        }
        Ok(Some(Op::Trust(TrustChange::Addresses { commit, by: self.address_author()?, addresses })))
    }

    fn address_author(&self) -> Result<AddressAuthor> {
        let Some(client) = self.client.actor.client() else { return Ok(AddressAuthor::Revert) };
        // A node commits nothing itself: a server writes its entry.
        let Some(user) = client.account() else { return Ok(AddressAuthor::WithControl) };
        let permissions = self.state.permissions(user, client.token.as_deref())?;
        let has_control = permissions
            .is_some_and(|permissions| permissions.allow(Action::Control(&RepoName::global(), FILE.as_bytes())));
        Ok(if has_control { AddressAuthor::WithControl } else { AddressAuthor::WithoutControl })
    }
}
