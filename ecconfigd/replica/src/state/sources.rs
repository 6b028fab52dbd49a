//! Reading the records of sources and deployments.

use redb::{ReadableDatabase as _, ReadableTable as _};
use repos::Oid;

use super::db::{State, StateError, TABLE};
use super::keys;
use super::records::decode;
use crate::entry::{DeploymentDetails, DeploymentRecord, RepoName, SourceRecord};

impl State {
    pub(crate) fn source(&self, repo: &RepoName) -> Result<Option<SourceRecord>, StateError> {
        self.get(&keys::source(repo))
    }

    /// The newest ancestors of the commit that was deployed last.
    pub(crate) fn source_ancestors(&self, repo: &RepoName) -> Result<Vec<Oid>, StateError> {
        Ok(self.get(&keys::source_ancestors(repo))?.unwrap_or_default())
    }

    pub(crate) fn newest_deployment(&self, repo: &RepoName) -> Result<Option<DeploymentRecord>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        let all = keys::prefix(&keys::deployments(repo));
        let Some(last) = table.range(all.start.as_slice()..all.end.as_slice())?.next_back() else { return Ok(None) };
        let (key, value) = last?;
        let record = decode(key.value(), value.value())?;
        Ok(Some(record))
    }

    pub(crate) fn deployment_details(&self, repo: &RepoName, number: u64) -> Result<DeploymentDetails, StateError> {
        Ok(self.get(&keys::deployment_details(repo, number))?.unwrap_or_default())
    }

    pub(crate) fn deployment_before(
        &self,
        repo: &RepoName,
        later: &DeploymentRecord,
    ) -> Result<Option<DeploymentRecord>, StateError> {
        self.get(&keys::deployment(repo, later.number - 1))
    }
}
