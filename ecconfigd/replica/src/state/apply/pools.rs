//! Pools, their tokens and their members.
//!
//! Invariant: a member is a client in its pool's subcluster for as long as it exists.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Applying;
use crate::entry::{
    NodeName, NodeRecord, Outcome, PoolChange, PoolMemberRecord, PoolRecord, PoolTerms, PoolToken, RepoName,
};
use crate::state::db::StateError;
use crate::state::keys;

/// Valid tokens per pool. Part of the format: all replicas must refuse alike.
const MAX_TOKENS: usize = 32;

impl Applying<'_, '_> {
    pub(super) fn change_pool(&mut self, change: &PoolChange) -> Result<Outcome, StateError> {
        match change {
            PoolChange::Put { pool, terms, token } => self.put_pool_token(pool, terms, token),
            PoolChange::Revoke { id } => self.revoke_pool_token(id),
            PoolChange::Admit { record, member, token, silent } => self.admit(record, member, token, silent),
            PoolChange::Ready { nodes } => self.mark_ready(nodes),
            PoolChange::Depart { node, .. } => self.depart(node),
            PoolChange::Obstacle { pool, why } => match self.pool(pool) {
                Some(record) => self.put_pool(PoolRecord { obstacle: why.clone(), ..record }),
                None => Ok(Outcome::NotFound),
            },
            PoolChange::Forget { pool } => self.forget_unused_pool(pool),
        }
    }

    /// The refusal to make a server of a member, to move it, or to give its name to another machine.
    pub(super) fn refusal_for_member(&self, node: &NodeName) -> Option<Outcome> {
        let member = self.view.pool_members.get(node)?;
        Some(Outcome::Refused(format!("{node} is a member of the pool {}", member.pool)))
    }

    /// Removes what only a member has. Every write is hashed, so other nodes cause none.
    pub(super) fn forget_membership(&mut self, node: &NodeName) -> Result<(), StateError> {
        if self.view.pool_members.contains_key(node) {
            self.table.remove(&keys::pool_member(node))?;
            self.table.remove(&keys::addresses(node))?;
            Arc::make_mut(&mut self.view.pool_members).remove(node);
        }
        Ok(())
    }

    pub(super) fn end_pool_tokens(&mut self) -> Result<(), StateError> {
        for pool in self.view.pools.clone().values() {
            let mut record = pool.as_ref().clone();
            record.end_tokens_with_ca();
            self.put_pool(record)?;
        }
        Ok(())
    }

    /// Removes the pools of a subcluster without nodes.
    pub(super) fn remove_pools_of(&mut self, subcluster: &RepoName) -> Result<(), StateError> {
        for pool in self.view.pools.clone().values().filter(|pool| pool.terms.subcluster == *subcluster) {
            self.remove_pool(&pool.name)?;
        }
        Ok(())
    }

    fn put_pool_token(&mut self, name: &str, terms: &PoolTerms, token: &PoolToken) -> Result<Outcome, StateError> {
        if !self.view.targets.contains_key(&terms.subcluster) {
            return Ok(Outcome::NotFound);
        }
        let mut record = self.pool(name).unwrap_or_else(|| PoolRecord {
            name: name.to_owned(),
            created_by: token.created_by.clone(),
            terms: terms.clone(),
            tokens: Vec::new(),
            obstacle: None,
        });
        // A token that was made for one place must not admit machines to another.
        if record.terms.subcluster != terms.subcluster || record.terms.groups != terms.groups {
            return Ok(Outcome::Refused(format!("the subcluster and the groups of the pool {name} are fixed")));
        }
        record.tokens.retain(|token| !token.has_lost_ca && token.expires_clock_ms > self.view.clock_ms);
        if record.tokens.len() >= MAX_TOKENS {
            return Ok(Outcome::Refused(format!("the pool {name} has {MAX_TOKENS} tokens; revoke one")));
        }
        record.tokens.push(token.clone());
        self.put_pool(PoolRecord { terms: terms.clone(), ..record })
    }

    fn revoke_pool_token(&mut self, id: &str) -> Result<Outcome, StateError> {
        let Some(pool) = self.view.pools.values().find(|pool| pool.token(id).is_some()) else {
            return Ok(Outcome::NotFound);
        };
        let mut record = pool.as_ref().clone();
        record.tokens.retain(|token| token.id != id);
        self.put_pool(record)
    }

    fn admit(
        &mut self,
        record: &NodeRecord,
        member: &PoolMemberRecord,
        token: &str,
        silent: &BTreeSet<NodeName>,
    ) -> Result<Outcome, StateError> {
        let Some(pool) = self.pool(&member.pool) else { return Ok(Outcome::NotFound) };
        if pool.token(token).is_none_or(|token| token.has_lost_ca || token.expires_clock_ms <= self.view.clock_ms) {
            return Ok(Outcome::NotFound);
        }
        if self.view.nodes.contains_key(&record.name) {
            return Ok(Outcome::Exists);
        }
        let counted = self.view.members_of_pool(&pool.name).filter(|other| !silent.contains(&other.node)).count();
        if counted >= pool.terms.max_members as usize {
            return Ok(Outcome::Refused(format!("the pool {} is full", pool.name)));
        }
        self.put_pool_member(member.clone())?;
        self.put_node(record.clone())
    }

    fn mark_ready(&mut self, nodes: &[NodeName]) -> Result<Outcome, StateError> {
        for node in nodes {
            let Some(member) = self.view.pool_members.get(node).cloned() else { continue };
            self.put_pool_member(PoolMemberRecord { is_ready: true, ..member.as_ref().clone() })?;
            self.table.remove(&keys::report(node, PoolMemberRecord::OFFERED_FACTS))?;
        }
        Ok(Outcome::Done)
    }

    /// The certificate is not listed as refused. That list is bounded, so the members of a busy pool would displace the
    /// machines that an operator has removed.
    fn depart(&mut self, node: &NodeName) -> Result<Outcome, StateError> {
        if !self.view.pool_members.contains_key(node) {
            return Ok(Outcome::NotFound);
        }
        self.remove_reports(node)?;
        self.forget_enrolment(node)?;
        self.forget_keys(node)?;
        self.forget_membership(node)?;
        self.table.remove(&keys::node(node))?;
        Arc::make_mut(&mut self.view.nodes).remove(node);
        Ok(Outcome::Done)
    }

    fn forget_unused_pool(&mut self, name: &str) -> Result<Outcome, StateError> {
        let Some(pool) = self.pool(name) else { return Ok(Outcome::NotFound) };
        if !pool.tokens.is_empty() || self.view.members_of_pool(name).next().is_some() {
            return Ok(Outcome::Refused(format!("the pool {name} is in use")));
        }
        self.remove_pool(name)?;
        Ok(Outcome::Done)
    }

    fn pool(&self, name: &str) -> Option<PoolRecord> {
        self.view.pools.get(name).map(|pool| pool.as_ref().clone())
    }

    fn put_pool(&mut self, record: PoolRecord) -> Result<Outcome, StateError> {
        self.table.put_record(&keys::pool(&record.name), &record)?;
        Arc::make_mut(&mut self.view.pools).insert(record.name.clone(), Arc::new(record));
        Ok(Outcome::Done)
    }

    fn remove_pool(&mut self, name: &str) -> Result<(), StateError> {
        self.table.remove(&keys::pool(name))?;
        Arc::make_mut(&mut self.view.pools).remove(name);
        Ok(())
    }

    fn put_pool_member(&mut self, member: PoolMemberRecord) -> Result<(), StateError> {
        self.table.put_record(&keys::pool_member(&member.node), &member)?;
        Arc::make_mut(&mut self.view.pool_members).insert(member.node.clone(), Arc::new(member));
        Ok(())
    }
}
