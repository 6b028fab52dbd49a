//! The records of enrolments, and of the names that certificates may have.

use super::Applying;
use crate::entry::{
    AddressAuthor, AddressRecord, EnrolmentRecord, NodeKind, NodeName, NodeRecord, NodeTokenRecord, Outcome, RepoName,
    TrustChange, versions,
};
use crate::state::db::StateError;
use crate::state::keys;

/// The addresses that are kept per node, for reverts. Part of the format: all replicas must remove alike.
const MAX_ADDRESSES: usize = 8;

impl Applying<'_, '_> {
    pub(super) fn change_trust(&mut self, change: &TrustChange) -> Result<Outcome, StateError> {
        match change {
            TrustChange::Enrol { record, enrolment } => return self.enrol(record, enrolment),
            TrustChange::EndJoinTokens { user } => {
                // This ends the revocation of all tokens of the account, which skips those that have a parent.
                self.end_invitations(|invitation| invitation.user == *user)?;
                self.end_join_tokens(user)?;
            }
            TrustChange::Joined { node, enrolment } => {
                if self.view.members.get(node).is_none_or(|member| member.token != enrolment.token) {
                    return Ok(Outcome::NotFound);
                }
                self.table.put_record(&keys::enrolment(node), enrolment)?;
            }
            TrustChange::ServerNames { node, names } => {
                if !self.view.nodes.contains_key(node) {
                    return Ok(Outcome::NotFound);
                }
                self.table.put_record(&keys::server_names(node), names)?;
            }
            TrustChange::Addresses { commit, by, addresses } => {
                if self.view.head(&RepoName::global()).is_none_or(|head| head.commit != *commit) {
                    return Ok(Outcome::NotFound);
                }
                for (node, address) in addresses {
                    self.record_address(node, address, *by)?;
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// A one-time token can admit a voter, so it must not outlive the permissions of the account that has created it.
    /// The same holds for an invitation.
    pub(super) fn end_join_tokens(&mut self, user: &str) -> Result<(), StateError> {
        if self.view.version < versions::TRUST {
            return Ok(());
        }
        for (key, token) in self.table.scan::<NodeTokenRecord>(keys::NODE_TOKENS)? {
            if token.created_by == user {
                self.table.remove(&key)?;
            }
        }
        self.end_invitations(|invitation| invitation.invited_by == user)
    }

    pub(super) fn forget_enrolment(&mut self, node: &NodeName) -> Result<(), StateError> {
        if self.view.version >= versions::TRUST {
            self.table.remove(&keys::enrolment(node))?;
            self.table.remove(&keys::approval(node))?;
            self.table.remove(&keys::server_names(node))?;
        }
        Ok(())
    }

    fn enrol(&mut self, record: &NodeRecord, enrolment: &EnrolmentRecord) -> Result<Outcome, StateError> {
        let before = self.view.nodes.get(&record.name).cloned();
        if before.as_ref().is_some_and(|before| !enrolment.bound || before.kind == NodeKind::Server) {
            return Ok(Outcome::Exists);
        }
        let registered = self.register_node(record, Some(&enrolment.token))?;
        if registered != Outcome::Done {
            return Ok(registered);
        }
        self.table.put_record(&keys::enrolment(&record.name), enrolment)?;
        if let Some(before) = before {
            self.refuse_machine(&before)?;
        }
        // Without the earlier certificates, which registering has kept.
        self.put_node(record.clone())
    }

    fn record_address(&mut self, node: &NodeName, address: &str, by: AddressAuthor) -> Result<(), StateError> {
        // A member may depart while its entry is being committed. Nothing would remove this record.
        if !self.view.nodes.contains_key(node) && self.view.pools.values().any(|pool| pool.has_named(node.as_str())) {
            return Ok(());
        }
        let key = keys::addresses(node);
        let mut known: Vec<AddressRecord> = self.table.get(&key)?.unwrap_or_default();
        let with_control = match by {
            AddressAuthor::WithControl => true,
            AddressAuthor::WithoutControl => false,
            AddressAuthor::Revert => known.iter().any(|earlier| earlier.address == address && earlier.with_control),
        };
        known.retain(|earlier| earlier.address != address);
        known.push(AddressRecord { address: address.to_owned(), with_control });
        self.table.put_record(&key, &&known[known.len().saturating_sub(MAX_ADDRESSES)..])
    }
}
