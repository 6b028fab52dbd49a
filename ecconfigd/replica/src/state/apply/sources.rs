//! The sources of repositories, and their deployments.

use repos::{Oid, RefName};

use super::Applying;
use crate::entry::{
    DeploymentDetails, DeploymentRecord, Outcome, RepoName, SourceChange, SourceRecord, UserRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_source(&mut self, change: &SourceChange) -> Result<Outcome, StateError> {
        match change {
            SourceChange::Set { repo, account, url } => self.set_source(repo, account, url.clone()),
            SourceChange::Unset { repo } => {
                Ok(if self.table.remove(&keys::source(repo))? { Outcome::Done } else { Outcome::NotFound })
            }
            SourceChange::Deployed { repo, record, ancestors, is_commit } => {
                if let Some(stale) = self.unless_at(repo, record.head.commit) {
                    return Ok(stale);
                }
                self.record_deployment(repo, record, ancestors)?;
                Ok(Outcome::Changed([(repo.clone(), (record.head, *is_commit))].into()))
            }
            SourceChange::Healthy { repo, number } => self.record_health(repo, *number),
            SourceChange::HealthyWithout { repo, number, absent } => self.record_absence(repo, *number, absent),
            SourceChange::Dated { repo, number, commit, committed_s } => {
                self.record_date(repo, *number, *commit, *committed_s)
            }
            SourceChange::Emergency { repo, commit, .. } | SourceChange::Overridden { repo, commit, .. } => {
                Ok(self.unless_at(repo, *commit).unwrap_or(Outcome::Done))
            }
        }
    }

    /// Removes the records of a repository that is deleted.
    pub(super) fn forget_source(&mut self, repo: &RepoName) -> Result<(), StateError> {
        // Every write is hashed, so an entry of a released server must cause no further one.
        if self.view.version < versions::SOURCES {
            return Ok(());
        }
        for key in self.table.keys(&keys::deployments(repo))? {
            self.table.remove(&key)?;
        }
        for key in self.table.keys(&keys::details_of_deployments(repo))? {
            self.table.remove(&key)?;
        }
        self.table.remove(&keys::source(repo))?;
        self.table.remove(&keys::source_ancestors(repo))?;
        Ok(())
    }

    /// Returns the outcome of an operation that was decided on another head.
    fn unless_at(&self, repo: &RepoName, commit: Oid) -> Option<Outcome> {
        let is_head = self.view.head(repo).is_some_and(|head| head.commit == commit);
        (!is_head).then(|| Outcome::Stale { repo: repo.clone(), name: RefName::main() })
    }

    fn set_source(&mut self, repo: &RepoName, account: &str, url: Option<String>) -> Result<Outcome, StateError> {
        if !self.view.repos.contains_key(repo) {
            return Ok(Outcome::NotFound);
        }
        if self.table.get::<UserRecord>(&keys::user(account))?.is_none() {
            return Ok(Outcome::Refused(format!("there is no account {account}")));
        }
        self.table.put_record(&keys::source(repo), &SourceRecord { account: Some(account.to_owned()), url })?;
        Ok(Outcome::Done)
    }

    fn record_deployment(
        &mut self,
        repo: &RepoName,
        record: &DeploymentRecord,
        ancestors: &[Oid],
    ) -> Result<(), StateError> {
        if self.table.get::<SourceRecord>(&keys::source(repo))?.is_none() {
            self.table.put_record(&keys::source(repo), &SourceRecord::default())?;
        }
        self.table.put_record(&keys::deployment(repo, record.number), record)?;
        self.table.put_record(&keys::source_ancestors(repo), &ancestors)
    }

    fn record_health(&mut self, repo: &RepoName, number: u64) -> Result<Outcome, StateError> {
        let key = keys::deployment(repo, number);
        let Some(record) = self.table.get::<DeploymentRecord>(&key)? else { return Ok(Outcome::NotFound) };
        if let Some(refusal) = self.unless_newest(repo, number)? {
            return Ok(refusal);
        }
        self.table.put_record(&key, &DeploymentRecord { was_healthy: true, ..record })?;
        Ok(Outcome::Done)
    }

    fn record_absence(&mut self, repo: &RepoName, number: u64, absent: &[String]) -> Result<Outcome, StateError> {
        if self.table.get::<DeploymentRecord>(&keys::deployment(repo, number))?.is_none() {
            return Ok(Outcome::NotFound);
        }
        if let Some(refusal) = self.unless_newest(repo, number)? {
            return Ok(refusal);
        }
        let key = keys::deployment_details(repo, number);
        let details: DeploymentDetails = self.table.get(&key)?.unwrap_or_default();
        self.table.put_record(&key, &DeploymentDetails { healthy_without: Some(absent.to_vec()), ..details })?;
        Ok(Outcome::Done)
    }

    fn record_date(
        &mut self,
        repo: &RepoName,
        number: u64,
        commit: Oid,
        committed_s: u64,
    ) -> Result<Outcome, StateError> {
        let record: Option<DeploymentRecord> = self.table.get(&keys::deployment(repo, number))?;
        if record.is_none_or(|record| record.commit != commit) {
            return Ok(Outcome::NotFound);
        }
        let details = DeploymentDetails { committed_s: Some(committed_s), healthy_without: None };
        self.table.put_record(&keys::deployment_details(repo, number), &details)?;
        Ok(Outcome::Done)
    }

    /// Returns the outcome of an operation about a deployment that another one has followed.
    fn unless_newest(&self, repo: &RepoName, number: u64) -> Result<Option<Outcome>, StateError> {
        let next: Option<DeploymentRecord> = self.table.get(&keys::deployment(repo, number + 1))?;
        Ok(next.map(|_| Outcome::Refused("another commit has been deployed meanwhile".into())))
    }
}
