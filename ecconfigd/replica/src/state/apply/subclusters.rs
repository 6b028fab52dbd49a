//! Operations on whole repositories (freeze, unfreeze, copy with history, delete), and the pin of the leadership.
//!
//! The entry of a copy holds only two names. Every replica already has the source's objects, so it links its
//! own packs. Refs and revisions are copied record by record.

use std::sync::Arc;

use ec_wire::epoch;

use super::{Applying, open_store};
use crate::entry::{NodeName, NodeTokenRecord, Outcome, RepoName, RevisionRecord, TargetRecord, versions};
use crate::state::db::StateError;
use crate::state::keys;
use crate::state::view::RepoView;
use crate::watch::Event;

impl Applying<'_, '_> {
    /// Changes the targets that contain the repository, so that their nodes are notified.
    pub(super) fn freeze(&mut self, name: &RepoName, frozen: bool) -> Result<Outcome, StateError> {
        let Some(repo) = Arc::make_mut(&mut self.view.repos).get_mut(name) else { return Ok(Outcome::NotFound) };
        if repo.record.frozen != frozen {
            let record = Arc::make_mut(&mut repo.record);
            record.frozen = frozen;
            self.table.put_record(&keys::repo(name), record)?;
            self.moved.insert(name.clone());
        }
        Ok(Outcome::Done)
    }

    /// The copy is not frozen, even if its source is.
    pub(super) fn copy_repo(&mut self, from: &RepoName, to: &RepoName) -> Result<Outcome, StateError> {
        let Some(source) = self.view.repos.get(from).cloned() else { return Ok(Outcome::NotFound) };
        if self.view.repos.contains_key(to) {
            return Ok(Outcome::Exists);
        }
        let store = open_store(&self.state.data, to)?;
        store.link_packs_of(&source.store).map_err(|source| StateError::Repo { repo: to.clone(), source })?;
        let mut record = source.record.as_ref().clone();
        (record.frozen, record.created_time_ms) = (false, self.proposal.time_ms);
        self.table.put_record(&keys::repo(to), &record)?;
        for (name, id) in source.refs.iter() {
            self.table.put_record(&keys::reference(to, name), id)?;
        }
        let newest = self.copy_revisions(from, to)?;
        let copy = RepoView { record: Arc::new(record), refs: source.refs.clone(), store };
        self.effects.deleted.remove(to);
        Arc::make_mut(&mut self.view.repos).insert(to.clone(), copy);
        self.pending.refs.insert(to.clone());
        self.pending.packs.insert(to.clone());
        if !to.is_global() && !self.view.targets.contains_key(to) {
            self.set_first_target(to)?;
        }
        // Watchers get one event, not the whole history.
        if let Some(newest) = newest {
            self.effects.events.push(Event::new(newest));
            self.moved.insert(to.clone());
        }
        Ok(Outcome::Done)
    }

    /// Removes all records of the repository. Its objects are deleted by the next checkpoint: after a crash
    /// before that, earlier entries need them again.
    pub(super) fn delete_repo(&mut self, name: &RepoName) -> Result<Outcome, StateError> {
        if !self.view.repos.contains_key(name) {
            return Ok(Outcome::NotFound);
        }
        if name.is_global() {
            return Ok(Outcome::Refused("the repository global belongs to all subclusters".into()));
        }
        if let Some(node) = self.view.nodes.values().find(|node| node.subcluster == *name) {
            return Ok(Outcome::Refused(format!("the node {} belongs to {name}", node.name)));
        }
        for (key, token) in self.table.scan::<NodeTokenRecord>(keys::NODE_TOKENS)? {
            if token.subcluster == *name {
                self.table.remove(&key)?;
            }
        }
        for prefix in [
            keys::refs(name),
            keys::revisions(name),
            keys::commits(name),
            keys::parts_of(name),
            keys::vettings(name),
            keys::secrets(keys::SECRETS, name),
            keys::secrets(keys::SEALED, name),
        ] {
            for key in self.table.keys(&prefix)? {
                self.table.remove(&key)?;
            }
        }
        self.table.remove(&keys::repo(name))?;
        self.table.remove(&keys::target(name))?;
        self.end_rollouts(name)?;
        self.remove_pools_of(name)?;
        self.end_permissions_for(name)?;
        self.forget_source(name)?;
        Arc::make_mut(&mut self.view.repos).remove(name);
        Arc::make_mut(&mut self.view.targets).remove(name);
        self.moved.remove(name);
        self.effects.targets.remove(name);
        self.effects.events.retain(|event| event.record.repo != *name);
        self.effects.deleted.insert(name.clone());
        self.pending.deleted_repos.insert(name.clone());
        Ok(Outcome::Done)
    }

    /// The target of a new subcluster. Its serials have the present epoch: a node that moves there would otherwise take
    /// them for those of a lost history.
    pub(super) fn set_first_target(&mut self, name: &RepoName) -> Result<(), StateError> {
        let has_moves = self.view.version >= versions::NODE_MOVES;
        let serial = if has_moves { epoch::first_serial(self.view.epoch()) } else { 0 };
        self.set_target(name, TargetRecord { serial, repos: Default::default() })
    }

    /// Copies all revisions and returns the newest.
    fn copy_revisions(&mut self, from: &RepoName, to: &RepoName) -> Result<Option<RevisionRecord>, StateError> {
        let mut newest = None;
        for (_, record) in self.table.scan::<RevisionRecord>(&keys::revisions(from))? {
            let record = RevisionRecord { repo: to.clone(), ..record };
            self.table.put_record(&keys::revision(to, record.revision), &record)?;
            self.table.put_record(&keys::commit(to, record.commit), &record.revision)?;
            newest = Some(record);
        }
        Ok(newest)
    }

    pub(super) fn pin_leader(&mut self, node: &NodeName) -> Result<Outcome, StateError> {
        match &self.view.pin {
            Some(pinned) if pinned == node => return Ok(Outcome::Done),
            Some(_) => return Ok(Outcome::Exists),
            None => {}
        }
        if self.view.raft_id(node).is_none() {
            return Ok(Outcome::NotFound);
        }
        self.table.put_record(keys::PIN, node)?;
        self.view.pin = Some(node.clone());
        Ok(Outcome::Done)
    }

    pub(super) fn unpin_leader(&mut self, node: &NodeName) -> Result<Outcome, StateError> {
        if self.view.pin.as_ref() != Some(node) {
            return Ok(Outcome::NotFound);
        }
        self.table.remove(keys::PIN)?;
        self.view.pin = None;
        Ok(Outcome::Done)
    }
}
