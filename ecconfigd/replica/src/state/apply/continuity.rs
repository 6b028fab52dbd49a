//! New Raft ids for servers that went back in time, and new epochs for clusters that did.

use std::collections::BTreeMap;
use std::sync::Arc;

use ec_wire::epoch;

use super::Applying;
use crate::entry::{
    Head, MemberRecord, NodeName, NodeRecord, Outcome, RebuildRecord, RepoName, RestoreRecord, TargetRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn rebuild_member(
        &mut self,
        node: &NodeName,
        former: u64,
        run: u64,
        lost: &BTreeMap<RepoName, Head>,
    ) -> Result<Outcome, StateError> {
        let member = self.view.members.get(node).filter(|member| member.raft_id == former).cloned();
        let Some(member) = member else { return Ok(Outcome::NotFound) };
        if self.view.is_rebuilding_other(node) {
            return Ok(Outcome::Refused("another server is being rebuilt".into()));
        }
        let raft_id = self.next_raft_id()?;
        let rebuilds = Arc::make_mut(&mut self.view.rebuilds);
        rebuilds
            .insert(node.clone(), RebuildRecord { raft_id, run, time_ms: self.proposal.time_ms, lost: lost.clone() });
        self.table.put_record(keys::REBUILDS, rebuilds)?;
        if let Some(record) = self.view.nodes.get(node).cloned() {
            self.put_node(NodeRecord { raft_id: Some(raft_id), ..record.as_ref().clone() })?;
        }
        self.put_member(MemberRecord { raft_id, ..member.as_ref().clone() })
    }

    /// Does to a running cluster what [a restore](crate::state::OldState) does to the targets in a backup.
    pub(super) fn begin_epoch(&mut self, after: u64, renumbers: bool) -> Result<Outcome, StateError> {
        let time_ms = match self.view.restores.last().filter(|_| renumbers) {
            Some(last) if last.epoch > after => return Ok(Outcome::Done),
            Some(last) => last.restored_time_ms,
            None => self.proposal.time_ms,
        };
        let epoch = epoch::next(time_ms, self.view.epoch().max(after));
        let revisions = self.view.repos.iter().map(|(name, repo)| (name.clone(), repo.record.head.revision)).collect();
        let restores = Arc::make_mut(&mut self.view.restores);
        restores.push(RestoreRecord {
            epoch,
            backup_time_ms: RestoreRecord::NO_BACKUP,
            restored_time_ms: time_ms,
            revisions,
        });
        self.table.put_record(keys::RESTORES, restores)?;
        self.pause_old_rollouts(epoch)?;
        for (name, record) in self.view.rollouts.clone().iter().filter(|(_, record)| !record.is_quiet()) {
            let mut record = record.as_ref().clone();
            record.begin_epoch(epoch, self.view.clock_ms);
            self.put_rollouts(name, record)?;
        }
        for (name, target) in self.view.targets.clone().iter() {
            let serial = epoch::renewed(target.record.serial, epoch);
            self.set_target(name, TargetRecord { serial, repos: target.record.repos.clone() })?;
        }
        if self.view.version < versions::PINS {
            self.pause_reverts()?;
        }
        self.effects.is_new_epoch = true;
        Ok(Outcome::Done)
    }
}
