//! The keys of nodes on record, and those of removed machines.
//!
//! Invariant: a key stays on record until its successor has been used, however many renewals fail in between.

use std::sync::Arc;

use super::Applying;
use crate::entry::{KeyRecord, KeyState, NodeKey, NodeName, NodeRecord, Outcome, RefusedRecord, versions};
use crate::state::db::StateError;
use crate::state::keys;

// These limits are part of the format: all replicas must remove alike.

/// Keys per node. Superseded ones stay while there is space, so that a connection cannot record them again.
const MAX_KEYS: usize = 8;
/// Refused certificates and keys. The oldest go first, whatever a clock says.
const MAX_REFUSED: usize = 4096;
/// A key is refused for this long after its last certificate, because DuraVIP ignores the dates of known keys.
const KEY_REFUSED_MS: u64 = 366 * 24 * 3600 * 1000;

impl Applying<'_, '_> {
    pub(super) fn key_renewed(
        &mut self,
        node: &NodeName,
        former: &NodeKey,
        new: &NodeKey,
    ) -> Result<Outcome, StateError> {
        if !self.view.nodes.contains_key(node) {
            return Ok(Outcome::NotFound);
        }
        let mut records = self.view.keys_of(node).to_vec();
        mark_used(&mut records, former);
        match records.iter_mut().find(|record| record.key.hash == new.hash) {
            Some(same) => {
                same.key = *new;
                same.is_reissued = true;
            }
            None => {
                let replaces = Some(former.hash);
                records.push(KeyRecord { key: *new, state: KeyState::Offered, replaces, is_reissued: false });
            }
        }
        self.put_keys(node, records)
    }

    pub(super) fn key_used(
        &mut self,
        node: &NodeName,
        key: &NodeKey,
        certificate: &str,
    ) -> Result<Outcome, StateError> {
        let Some(record) = self.view.nodes.get(node) else { return Ok(Outcome::NotFound) };
        let mut records = self.view.keys_of(node).to_vec();
        let is_known = records.iter().any(|record| record.key.hash == key.hash);
        let is_issued = record.certificates.iter().any(|issued| issued.fingerprint == certificate);
        if !is_known && (!is_issued || self.view.is_ca_ending(&key.issuer)) {
            return Ok(Outcome::NotFound);
        }
        let is_newest = record.certificates.last().is_some_and(|newest| newest.fingerprint == certificate);
        if !is_known && is_newest {
            // A server that was restored or has joined again: the key of the machine before it ends.
            records.push(KeyRecord { key: *key, state: KeyState::Offered, replaces: None, is_reissued: false });
        }
        mark_used(&mut records, key);
        // A machine that has enrolled again with the key that it had.
        if self.view.refused.iter().any(|refused| refused.hash == key.hash) {
            let others = self.view.refused.iter().filter(|refused| refused.hash != key.hash).cloned().collect();
            self.put_refused(others)?;
        }
        self.put_keys(node, records)
    }

    /// Ends the certificates and keys of a machine that is removed or replaced.
    pub(super) fn refuse_machine(&mut self, node: &NodeRecord) -> Result<(), StateError> {
        if self.view.version < versions::AUTHORITY {
            return Ok(());
        }
        let mut refused = self.view.refused.as_ref().clone();
        for issued in &node.certificates {
            let mut hash = [0; 32];
            if hex::decode_to_slice(&issued.fingerprint, &mut hash).is_ok() {
                refused.push(RefusedRecord { hash, until_time_ms: issued.not_after_time_ms });
            }
        }
        let last_ms = node.certificates.iter().map(|issued| issued.not_after_time_ms).max().unwrap_or(0);
        let until_time_ms = last_ms.saturating_add(KEY_REFUSED_MS);
        for record in self.view.keys_of(&node.name) {
            refused.push(RefusedRecord { hash: record.key.hash, until_time_ms });
        }
        refused.drain(..refused.len().saturating_sub(MAX_REFUSED));
        self.put_refused(refused)?;
        self.forget_keys(&node.name)
    }

    pub(super) fn forget_keys(&mut self, node: &NodeName) -> Result<(), StateError> {
        self.table.remove(&keys::node_keys(node))?;
        Arc::make_mut(&mut self.view.keys).remove(node);
        Ok(())
    }

    fn put_refused(&mut self, refused: Vec<RefusedRecord>) -> Result<(), StateError> {
        self.table.put_record(keys::REFUSED, &refused)?;
        self.view.refused = Arc::new(refused);
        Ok(())
    }

    fn put_keys(&mut self, node: &NodeName, mut records: Vec<KeyRecord>) -> Result<Outcome, StateError> {
        while records.len() > MAX_KEYS {
            records.remove(least_needed(&records[..records.len() - 1]));
        }
        self.table.put_record(&keys::node_keys(node), &records)?;
        Arc::make_mut(&mut self.view.keys).insert(node.clone(), records.into());
        Ok(Outcome::Done)
    }
}

/// Records that a node has proven a key. The first use of an offered key supersedes the key that asked for it, and all
/// other used keys for the same role.
fn mark_used(records: &mut Vec<KeyRecord>, key: &NodeKey) {
    let Some(used) = records.iter().find(|record| record.key.hash == key.hash) else {
        records.push(KeyRecord { key: *key, state: KeyState::Used, replaces: None, is_reissued: false });
        return;
    };
    if used.state != KeyState::Offered {
        return;
    }
    let replaced = used.replaces;
    for record in records {
        let is_earlier = record.state == KeyState::Used && record.key.is_client == key.is_client;
        if record.key.hash == key.hash {
            record.state = KeyState::Used;
        } else if is_earlier || Some(record.key.hash) == replaced {
            record.state = KeyState::Superseded;
        }
    }
}

/// The position of the oldest superseded key, or else of the oldest unused one, or else of the oldest.
fn least_needed(records: &[KeyRecord]) -> usize {
    let oldest = |state| records.iter().position(|record| record.state == state);
    oldest(KeyState::Superseded).or(oldest(KeyState::Offered)).unwrap_or(0)
}
