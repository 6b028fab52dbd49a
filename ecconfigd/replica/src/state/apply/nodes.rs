//! Nodes, their certificates and reports, and the members of the Raft group.

use std::sync::Arc;

use super::{Applying, check_invariant};
use crate::entry::{
    CertificateRecord, MAX_CERTIFICATES, MemberRecord, NodeKind, NodeName, NodeRecord, NodeTokenRecord, Outcome,
    RepoName, ReportRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;

// These limits are part of the format: all replicas must refuse and remove alike.

/// Programs per node with a report.
const MAX_PROGRAMS: usize = 32;

/// Why a one-time token is not accepted.
#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error("the token has expired")]
    Expired,
    #[error("the token is for subcluster {0}")]
    OtherSubcluster(RepoName),
    #[error("the token is not known: it was used, or has expired")]
    Unknown,
}

impl From<TokenError> for Outcome {
    fn from(error: TokenError) -> Self {
        Outcome::Refused(error.to_string())
    }
}

impl Applying<'_, '_> {
    pub(super) fn put_node_token(&mut self, token: &NodeTokenRecord) -> Result<Outcome, StateError> {
        if !self.view.targets.contains_key(&token.subcluster) {
            return Ok(Outcome::NotFound);
        }
        self.store_node_token(token)
    }

    fn store_node_token(&mut self, token: &NodeTokenRecord) -> Result<Outcome, StateError> {
        let expires_clock_ms = match self.link_to_parent(&token.id)? {
            Err(refused) => return Ok(refused),
            Ok(Some(parent)) => parent.expires_clock_ms.min(token.expires_clock_ms),
            Ok(None) => token.expires_clock_ms,
        };
        self.table.put_record(&keys::node_token(&token.id), &NodeTokenRecord { expires_clock_ms, ..token.clone() })?;
        Ok(Outcome::Done)
    }

    pub(super) fn register_node(&mut self, record: &NodeRecord, token: Option<&str>) -> Result<Outcome, StateError> {
        if let Some(refusal) = self.refusal_for_member(&record.name) {
            return Ok(refusal);
        }
        if !self.view.targets.contains_key(&record.subcluster) {
            return Ok(Outcome::Refused(format!("there is no subcluster {}", record.subcluster)));
        }
        let before = self.view.nodes.get(&record.name).cloned();
        if let Some(before) = &before
            && before.subcluster != record.subcluster
        {
            return Ok(Outcome::Refused(format!("node {} belongs to subcluster {}", record.name, before.subcluster)));
        }
        if let Some(id) = token
            && let Err(error) = self.redeem_token(id, &record.subcluster)?
        {
            return Ok(error.into());
        }
        let mut record = record.clone();
        if let Some(before) = before {
            record.certificates = before.certificates.iter().cloned().chain(record.certificates).collect();
        }
        self.put_node(record)
    }

    /// Removes a one-time token and returns it. A token that is not accepted stays.
    fn redeem_token(
        &mut self,
        id: &str,
        subcluster: &RepoName,
    ) -> Result<Result<NodeTokenRecord, TokenError>, StateError> {
        let key = keys::node_token(id);
        Ok(match self.table.get::<NodeTokenRecord>(&key)? {
            Some(token) if token.expires_clock_ms <= self.view.clock_ms => Err(TokenError::Expired),
            Some(token) if token.subcluster != *subcluster => Err(TokenError::OtherSubcluster(token.subcluster)),
            Some(token) => {
                self.table.remove(&key)?;
                Ok(token)
            }
            None => Err(TokenError::Unknown),
        })
    }

    pub(super) fn put_node(&mut self, mut record: NodeRecord) -> Result<Outcome, StateError> {
        let surplus = record.certificates.len().saturating_sub(MAX_CERTIFICATES);
        record.certificates.drain(..surplus);
        self.table.put_record(&keys::node(&record.name), &record)?;
        Arc::make_mut(&mut self.view.nodes).insert(record.name.clone(), Arc::new(record));
        Ok(Outcome::Done)
    }

    pub(super) fn add_certificate(
        &mut self,
        node: &NodeName,
        certificate: &CertificateRecord,
    ) -> Result<Outcome, StateError> {
        let Some(record) = self.view.nodes.get(node) else { return Ok(Outcome::NotFound) };
        let mut record = record.as_ref().clone();
        record.certificates.push(certificate.clone());
        self.put_node(record)
    }

    pub(super) fn put_report(&mut self, report: &ReportRecord) -> Result<Outcome, StateError> {
        if !self.view.nodes.contains_key(&report.node) {
            return Ok(Outcome::NotFound);
        }
        let key = keys::report(&report.node, &report.program);
        let others = self.table.scan::<ReportRecord>(&keys::reports(&report.node))?;
        if others.len() >= MAX_PROGRAMS && !others.iter().any(|(other, _)| *other == key) {
            return Ok(Outcome::Refused(format!("node {} reports for too many programs", report.node)));
        }
        self.table.put_record(&key, report)?;
        self.view.note_report(report);
        Ok(Outcome::Done)
    }

    pub(super) fn put_member(&mut self, member: MemberRecord) -> Result<Outcome, StateError> {
        let highest: u64 = self.table.get(keys::RAFT_IDS)?.unwrap_or(0);
        if member.raft_id > highest {
            self.table.put_record(keys::RAFT_IDS, &member.raft_id)?;
        }
        self.table.put_record(&keys::member(&member.node), &member)?;
        Arc::make_mut(&mut self.view.members).insert(member.node.clone(), Arc::new(member));
        Ok(Outcome::Done)
    }

    /// A Raft id that no member has or ever had: a reused one would make openraft take a new, empty log for
    /// the old one.
    pub(super) fn next_raft_id(&self) -> Result<u64, StateError> {
        let assigned: u64 = self.table.get(keys::RAFT_IDS)?.unwrap_or(0);
        // The first members are in the group before they have records.
        let present = self.view.membership.membership().nodes().map(|(id, _)| *id).max().unwrap_or(0);
        let next = assigned.max(present) + 1;
        let is_new = self.view.members.values().all(|member| member.raft_id < next);
        check_invariant(is_new, || format!("Raft ids only grow, so {next} is higher than that of every member"));
        Ok(next)
    }

    /// Adds a member. Three cases: a new node; a known one that repeats its join, because it did not get the
    /// answer; and a new machine that takes over a node's name with the token that [`Op::AllowReplace`]
    /// named.
    ///
    /// [`Op::AllowReplace`]: crate::entry::Op::AllowReplace
    pub(super) fn join(
        &mut self,
        record: &NodeRecord,
        voter: bool,
        key_sha256: [u8; 32],
        token: &str,
    ) -> Result<Outcome, StateError> {
        let name = &record.name;
        if let Some(refusal) = self.refusal_for_member(name) {
            return Ok(refusal);
        }
        let before = self.view.nodes.get(name).cloned();
        if let Some(before) = &before
            && before.subcluster != record.subcluster
        {
            return Ok(Outcome::Refused(format!("node {name} belongs to subcluster {}", before.subcluster)));
        }
        let address = record.address.clone().unwrap_or_default();
        let known = self.view.members.get(name).map(|member| member.as_ref().clone());
        // The certificates of a machine that is replaced are no longer accepted.
        let replaces = known.as_ref().is_some_and(|member| member.key_sha256 != key_sha256);
        let member = match known {
            // The token is used up already, and the key proves that it is the same machine.
            Some(member) if member.key_sha256 == key_sha256 => MemberRecord { address, voter, ..member },
            Some(member) if member.replacement_token.as_deref() != Some(token) => {
                return Ok(Outcome::Refused(format!("node {name} is a member already")));
            }
            _ => {
                let redeemed = match self.redeem_token(token, &record.subcluster)? {
                    Ok(redeemed) => redeemed,
                    Err(error) => return Ok(error.into()),
                };
                MemberRecord {
                    node: name.clone(),
                    raft_id: self.next_raft_id()?,
                    address,
                    voter,
                    key_sha256,
                    token: redeemed.id,
                    token_sha256: redeemed.secret_sha256,
                    replacement_token: None,
                }
            }
        };
        let mut record = NodeRecord { raft_id: Some(member.raft_id), ..record.clone() };
        match before {
            Some(before) if replaces => self.refuse_machine(&before)?,
            // The record has the certificates of an ordinary node only if that same machine becomes the server.
            Some(before) if before.kind == NodeKind::Client && self.view.version >= versions::NARROW_CREDENTIALS => {
                if !before.certificates.iter().any(|earlier| record.certificates.contains(earlier)) {
                    self.refuse_machine(&before)?;
                }
            }
            Some(before) => {
                record.certificates = before.certificates.iter().cloned().chain(record.certificates).collect();
            }
            None => {}
        }
        self.put_member(member)?;
        self.put_node(record)
    }

    pub(super) fn set_voter(&mut self, node: &NodeName, voter: bool) -> Result<Outcome, StateError> {
        let Some(member) = self.view.members.get(node).cloned() else { return Ok(Outcome::NotFound) };
        let others = self.view.members.values().any(|member| member.voter && member.node != *node);
        if !voter && !others {
            return Ok(Outcome::Refused(format!("{node} is the last voter: without it there is no cluster")));
        }
        self.put_member(MemberRecord { voter, ..member.as_ref().clone() })
    }

    pub(super) fn remove_node(&mut self, node: &NodeName) -> Result<Outcome, StateError> {
        let Some(removed) = self.view.nodes.get(node).cloned() else { return Ok(Outcome::NotFound) };
        let others = self.view.members.values().any(|member| member.voter && member.node != *node);
        if self.view.members.contains_key(node) && !others {
            return Ok(Outcome::Refused(format!("{node} is the last voter: without it there is no cluster")));
        }
        if self.table.remove(&keys::member(node))? {
            Arc::make_mut(&mut self.view.members).remove(node);
        }
        self.remove_reports(node)?;
        self.table.remove(&keys::node(node))?;
        self.forget_enrolment(node)?;
        self.forget_membership(node)?;
        self.refuse_machine(&removed)?;
        if self.view.version >= versions::EPOCHS && !self.view.restores.is_empty() {
            // Its certificate may be newer than the backup, and must not admit it again.
            self.table.put_record(&keys::removed_node(node), &())?;
        }
        Arc::make_mut(&mut self.view.nodes).remove(node);
        self.schedule_backups(node, false)
    }

    /// The node keeps its certificates: this record decides what they may read.
    pub(super) fn move_node(&mut self, node: &NodeName, to: &RepoName) -> Result<Outcome, StateError> {
        let Some(before) = self.view.nodes.get(node).cloned() else { return Ok(Outcome::NotFound) };
        if before.subcluster == *to {
            return Ok(Outcome::Done);
        }
        if let Some(refusal) = self.refusal_for_member(node) {
            return Ok(refusal);
        }
        if !self.view.targets.contains_key(to) {
            return Ok(Outcome::Refused(format!("there is no subcluster {to}")));
        }
        // Its rings were chosen without this node.
        if self.view.ahead.contains_key(to) || self.old_rollout(to)?.is_some_and(|record| record.running().is_some()) {
            return Ok(Outcome::Refused(format!("a rollout is running in {to}; move the node when it has ended")));
        }
        // For the new subcluster this is an enrolment: earlier commits were not judged for the node's services, and
        // its facts are not there yet.
        let joined_time_ms = self.proposal.time_ms.max(before.joined_time_ms.saturating_add(1));
        if self.table.get::<u64>(&keys::approval(node))? == Some(before.joined_time_ms) {
            self.table.put_record(&keys::approval(node), &joined_time_ms)?;
        }
        self.remove_reports(node)?;
        self.put_node(NodeRecord { subcluster: to.clone(), joined_time_ms, ..before.as_ref().clone() })
    }

    pub(super) fn remove_reports(&mut self, node: &NodeName) -> Result<(), StateError> {
        for key in self.table.keys(&keys::reports(node))? {
            self.table.remove(&key)?;
        }
        self.view.forget_reports(node);
        Ok(())
    }

    pub(super) fn allow_replace(&mut self, node: &NodeName, token: &NodeTokenRecord) -> Result<Outcome, StateError> {
        let Some(member) = self.view.members.get(node).cloned() else { return Ok(Outcome::NotFound) };
        let stored = self.store_node_token(token)?;
        if stored != Outcome::Done {
            return Ok(stored);
        }
        self.put_member(MemberRecord { replacement_token: Some(token.id.clone()), ..member.as_ref().clone() })
    }

    pub(super) fn set_address(&mut self, node: &NodeName, raft_id: u64, address: &str) -> Result<Outcome, StateError> {
        let member = self.view.members.get(node).filter(|member| member.raft_id == raft_id).cloned();
        let Some(member) = member else { return Ok(Outcome::NotFound) };
        if let Some(record) = self.view.nodes.get(node).cloned() {
            let record = NodeRecord { address: Some(address.to_owned()), ..record.as_ref().clone() };
            self.table.put_record(&keys::node(node), &record)?;
            Arc::make_mut(&mut self.view.nodes).insert(node.clone(), Arc::new(record));
        }
        self.put_member(MemberRecord { address: address.to_owned(), ..member.as_ref().clone() })
    }
}
