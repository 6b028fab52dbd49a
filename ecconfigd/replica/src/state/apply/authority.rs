//! The steps of a rotation of the CA.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Applying;
use crate::entry::{AuthorityChange, AuthorityRecord, CaRecord, Outcome, RotationRecord, SecretId, Sha256};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_authority(&mut self, change: &AuthorityChange) -> Result<Outcome, StateError> {
        match change {
            AuthorityChange::Begin { ca, next } => self.begin_rotation(ca, next),
            AuthorityChange::ReplaceNext { lost, next } => self.replace_next_ca(lost, next),
            AuthorityChange::Hold { next, raft_id } => self.hold_next_key(next, *raft_id),
            AuthorityChange::Reseal { next, values, is_last } => self.reseal(next, values, *is_last),
            AuthorityChange::Finish { next, .. } => self.finish_rotation(next),
            AuthorityChange::StoreSecret { ca, record, sealed } => self.store_secret(Some(ca), record, sealed),
            AuthorityChange::KeyRenewed { node, former, new } => self.key_renewed(node, former, new),
            AuthorityChange::KeyUsed { node, key, certificate } => self.key_used(node, key, certificate),
        }
    }

    fn begin_rotation(&mut self, ca: &CaRecord, next: &CaRecord) -> Result<Outcome, StateError> {
        let first = AuthorityRecord { ca: ca.clone(), rotation: None, ended: Vec::new(), finished_time_ms: 0 };
        let record = self.view.authority.as_deref().cloned().unwrap_or(first);
        if record.rotation.is_some() || record.ca.subject != ca.subject {
            return Ok(Outcome::Exists);
        }
        let rotation = RotationRecord {
            next: next.clone(),
            began_time_ms: self.proposal.time_ms,
            holders: BTreeSet::new(),
            is_renewing: false,
            is_resealed: false,
        };
        self.end_all_join_tokens()?;
        self.put_authority(AuthorityRecord { rotation: Some(rotation), ..record })
    }

    fn replace_next_ca(&mut self, lost: &Sha256, next: &CaRecord) -> Result<Outcome, StateError> {
        let Some(rotation) = self.rotation_to(lost).filter(|rotation| !rotation.is_renewing) else {
            return Ok(Outcome::NotFound);
        };
        self.put_rotation(RotationRecord { next: next.clone(), holders: BTreeSet::new(), ..rotation })
    }

    fn hold_next_key(&mut self, next: &Sha256, raft_id: u64) -> Result<Outcome, StateError> {
        let Some(mut rotation) = self.rotation_to(next) else { return Ok(Outcome::NotFound) };
        rotation.holders.insert(raft_id);
        rotation.is_renewing |= rotation.is_held_by_majority(&self.view.members);
        self.put_rotation(rotation)
    }

    fn reseal(&mut self, next: &Sha256, values: &[(SecretId, Vec<u8>)], is_last: bool) -> Result<Outcome, StateError> {
        let Some(mut rotation) = self.rotation_to(next).filter(|rotation| rotation.is_renewing) else {
            return Ok(Outcome::NotFound);
        };
        for (id, sealed) in values {
            let key = keys::secret(keys::SEALED, id);
            // The version may have been destroyed meanwhile.
            if self.table.get::<Vec<u8>>(&key)?.is_some() {
                self.table.put_record(&key, sealed)?;
            }
        }
        rotation.is_resealed |= is_last;
        self.put_rotation(rotation)
    }

    fn finish_rotation(&mut self, next: &Sha256) -> Result<Outcome, StateError> {
        let (Some(record), Some(rotation)) = (self.view.authority.clone(), self.rotation_to(next)) else {
            return Ok(Outcome::NotFound);
        };
        if !rotation.is_resealed {
            return Ok(Outcome::Refused("secrets still need the old key".into()));
        }
        let ended = record.ended.iter().copied().chain([record.ca.subject]).collect();
        // They have the fingerprint of the old CA.
        self.end_all_join_tokens()?;
        self.end_way_back()?;
        let finished_time_ms = self.proposal.time_ms;
        self.put_authority(AuthorityRecord { ca: rotation.next, rotation: None, ended, finished_time_ms })
    }

    /// The running rotation, if its new CA is this one.
    fn rotation_to(&self, next: &Sha256) -> Option<RotationRecord> {
        self.view.rotation().filter(|rotation| rotation.next.subject == *next).cloned()
    }

    fn put_rotation(&mut self, rotation: RotationRecord) -> Result<Outcome, StateError> {
        let Some(record) = self.view.authority.as_deref().cloned() else { return Ok(Outcome::NotFound) };
        self.put_authority(AuthorityRecord { rotation: Some(rotation), ..record })
    }

    fn put_authority(&mut self, record: AuthorityRecord) -> Result<Outcome, StateError> {
        self.table.put_record(keys::AUTHORITY, &record)?;
        self.view.authority = Some(Arc::new(record));
        Ok(Outcome::Done)
    }

    fn end_all_join_tokens(&mut self) -> Result<(), StateError> {
        for key in self.table.keys(keys::NODE_TOKENS)? {
            self.table.remove(&key)?;
        }
        self.end_invitations(|_| true)?;
        self.end_pool_tokens()
    }
}
