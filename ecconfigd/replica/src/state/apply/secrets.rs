//! The versions of secrets, and the approvals of nodes.

use super::Applying;
use crate::entry::{Outcome, SecretChange, SecretRecord, Sha256};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_secrets(&mut self, change: &SecretChange) -> Result<Outcome, StateError> {
        match change {
            SecretChange::Store { record, sealed } => return self.store_secret(None, record, sealed),
            SecretChange::Destroy { id, head } => {
                if self.view.head(&id.repo).is_some_and(|now| now.commit != *head) {
                    return Ok(Outcome::Refused(format!("{} has changed meanwhile; try again", id.repo)));
                }
                if !self.table.remove(&keys::secret(keys::SECRETS, id))? {
                    return Ok(Outcome::NotFound);
                }
                self.table.remove(&keys::secret(keys::SEALED, id))?;
                self.end_way_back()?;
            }
            SecretChange::Approve { node, joined_time_ms } => {
                if self.view.nodes.get(node).is_none_or(|record| record.joined_time_ms != *joined_time_ms) {
                    return Ok(Outcome::NotFound);
                }
                self.table.put_record(&keys::approval(node), joined_time_ms)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// `ca` is the one whose key has encrypted the value; `None` stands for the CA before the first rotation.
    pub(super) fn store_secret(
        &mut self,
        ca: Option<&Sha256>,
        record: &SecretRecord,
        sealed: &[u8],
    ) -> Result<Outcome, StateError> {
        if !self.view.repos.contains_key(&record.id.repo) {
            return Ok(Outcome::NotFound);
        }
        if self.view.authority.as_ref().map(|authority| &authority.issuing().subject) != ca {
            return Ok(Outcome::Refused("the key of the secrets was replaced meanwhile".into()));
        }
        let record = SecretRecord { index: self.index, ..record.clone() };
        self.table.put_record(&keys::secret(keys::SECRETS, &record.id), &record)?;
        self.table.put_record(&keys::secret(keys::SEALED, &record.id), &sealed)?;
        Ok(Outcome::Done)
    }
}
