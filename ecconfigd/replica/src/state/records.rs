//! Reading records from the state's table: the ones that are not in the view, by key or by prefix.

use std::collections::BTreeMap;

use ec_wire::error::root_cause;
use redb::{ReadableDatabase, ReadableTable};
use repos::Oid;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::apply::{IdempotentAnswer, Upload};
use super::db::{State, StateError, TABLE};
use super::keys;
use crate::entry::{
    AccountRecord, ActorRecord, AddressRecord, AlertRecord, CommandRecord, EnrolmentRecord, FindingEpisode,
    FindingRecord, GrantRecord, Head, JoinTokenTerms, MaintenanceRecord, NodeName, NodeTokenRecord, Replacement,
    RepoName, ReportRecord, RevisionRecord, SecretId, SecretRecord, Selector, SilenceLifetime, SilenceRecord,
    TokenRecord, UploadId, UserRecord, VettingRecord,
};

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("plain records always encode")
}

pub(super) fn decode<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> Result<T, StateError> {
    postcard::from_bytes(bytes).map_err(|e| damaged(key, root_cause(&e)))
}

pub(super) fn damaged(key: &[u8], reason: impl std::fmt::Display) -> StateError {
    StateError::Damaged { key: key.escape_ascii().to_string(), reason: reason.to_string() }
}

/// Reads all records whose keys begin with the prefix.
pub(super) fn scan_table<T>(
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
    prefix: &[u8],
    mut read: impl FnMut(&[u8], &[u8]) -> Result<T, StateError>,
) -> Result<Vec<T>, StateError> {
    let range = keys::prefix(prefix);
    let mut found = Vec::new();
    for item in table.range(range.start.as_slice()..range.end.as_slice())? {
        let (key, value) = item?;
        found.push(read(key.value(), value.value())?);
    }
    Ok(found)
}

impl State {
    pub(super) fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        table.get(key)?.map(|value| decode(key, value.value())).transpose()
    }

    pub(super) fn scan<T: DeserializeOwned>(&self, prefix: &[u8]) -> Result<Vec<T>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        scan_table(&table, prefix, |key, value| decode(key, value))
    }

    pub(super) fn upload_ids(&self) -> Result<Vec<(UploadId, Upload)>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        scan_table(&table, keys::UPLOADS, |key, value| {
            let id = key[keys::UPLOADS.len()..].try_into().map_err(|_| damaged(key, "not an upload id"))?;
            Ok((UploadId(id), decode(key, value)?))
        })
    }

    /// The highest Raft id that was ever assigned; 0 without any.
    pub(crate) fn highest_raft_id(&self) -> Result<u64, StateError> {
        Ok(self.get(keys::RAFT_IDS)?.unwrap_or(0))
    }

    /// The length of an upload in progress.
    pub(crate) fn upload_bytes(&self, id: UploadId) -> Result<u64, StateError> {
        Ok(self.get::<Upload>(&keys::upload(id))?.map_or(0, |upload| upload.bytes))
    }

    pub fn revision(&self, repo: &RepoName, number: u64) -> Result<Option<RevisionRecord>, StateError> {
        self.get(&keys::revision(repo, number))
    }

    /// The existing revisions of `from..=to`.
    pub fn revisions(&self, repo: &RepoName, from: u64, to: u64) -> Result<Vec<RevisionRecord>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        let (start, end) = (keys::revision(repo, from), keys::revision(repo, to));
        let mut found = Vec::new();
        for item in table.range(start.as_slice()..=end.as_slice())? {
            let (key, value) = item?;
            found.push(decode(key.value(), value.value())?);
        }
        Ok(found)
    }

    /// The commit from which a revision moved `main`. A restore may have given a commit a second number, behind a gap.
    pub(super) fn commit_before(&self, repo: &RepoName, number: u64) -> Result<Option<Oid>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        let (start, end) = (keys::revision(repo, 0), keys::revision(repo, number));
        let mut own = None;
        for item in table.range(start.as_slice()..=end.as_slice())?.rev() {
            let (key, value) = item?;
            let record: RevisionRecord = decode(key.value(), value.value())?;
            if *own.get_or_insert(record.commit) != record.commit {
                return Ok(Some(record.commit));
            }
        }
        Ok(None)
    }

    /// The revisions of the commit to several repositories that a revision belongs to. Empty for a commit to
    /// one.
    pub(crate) fn parts(&self, repo: &RepoName, revision: u64) -> Result<BTreeMap<RepoName, Head>, StateError> {
        Ok(self.get(&keys::parts(repo, revision))?.unwrap_or_default())
    }

    /// The client that has made a revision. `None` for the servers' own, and for those of earlier releases.
    pub(crate) fn committer(&self, repo: &RepoName, revision: u64) -> Result<Option<ActorRecord>, StateError> {
        self.get(&keys::committer(repo, revision))
    }

    /// The correction of a revision that has failed in a subcluster.
    pub(crate) fn replacement(
        &self,
        subcluster: &RepoName,
        repo: &RepoName,
        revision: u64,
    ) -> Result<Option<Replacement>, StateError> {
        self.get(&keys::replacement(subcluster, repo, revision))
    }

    /// The answer that is stored under an idempotency key.
    pub fn idempotent_answer(&self, user: &str, key: &str) -> Result<Option<IdempotentAnswer>, StateError> {
        self.get(&keys::idempotency(user, key))
    }

    pub fn user(&self, name: &str) -> Result<Option<UserRecord>, StateError> {
        self.get(&keys::user(name))
    }

    pub fn users(&self) -> Result<Vec<UserRecord>, StateError> {
        self.scan(keys::USERS)
    }

    /// What an account has beside its [`UserRecord`]; the default without a record.
    pub fn account(&self, user: &str) -> Result<AccountRecord, StateError> {
        Ok(self.get(&keys::account(user))?.unwrap_or_default())
    }

    /// Whether an account has the permission to read the audit log.
    pub(crate) fn is_auditor(&self, user: &str) -> Result<bool, StateError> {
        Ok(self.get(&keys::auditor(user))?.unwrap_or(false))
    }

    pub(crate) fn is_files_only(&self, user: &str) -> Result<bool, StateError> {
        Ok(self.get(&keys::files_only(user))?.unwrap_or(false))
    }

    /// The day of a token's last use, counted from 1970.
    pub(crate) fn token_use(&self, id: &str) -> Result<Option<u64>, StateError> {
        self.get(&keys::token_use(id))
    }

    /// The number of the audit log's last entry from before cluster version 4.
    pub(crate) fn last_old_audit_entry(&self) -> Result<u64, StateError> {
        Ok(self.get(keys::AUDIT_OLD)?.unwrap_or(0))
    }

    /// The permissions of a group of accounts.
    pub fn account_group(&self, name: &str) -> Result<Option<GrantRecord>, StateError> {
        self.get(&keys::group(name))
    }

    /// All groups of accounts by name.
    pub fn account_groups(&self) -> Result<Vec<(String, GrantRecord)>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        scan_table(&table, keys::GROUPS, |key, value| {
            let name = std::str::from_utf8(&key[keys::GROUPS.len()..]).map_err(|error| damaged(key, error))?;
            Ok((name.to_owned(), decode(key, value)?))
        })
    }

    /// What a token is limited to; `None` if to nothing but its owner's permissions.
    pub fn token_limit(&self, id: &str) -> Result<Option<GrantRecord>, StateError> {
        self.get(&keys::token_limit(id))
    }

    pub fn token(&self, id: &str) -> Result<Option<TokenRecord>, StateError> {
        self.get(&keys::token(id))
    }

    pub fn tokens(&self) -> Result<Vec<TokenRecord>, StateError> {
        self.scan(keys::TOKENS)
    }

    pub(crate) fn token_parent(&self, id: &str) -> Result<Option<String>, StateError> {
        self.get(&keys::token_parent(id))
    }

    pub(crate) fn token_creator(&self, id: &str) -> Result<Option<String>, StateError> {
        self.get(&keys::token_creator(id))
    }

    /// The logins that have expired or logged out, and whose tokens still exist.
    pub(crate) fn ended_logins(&self) -> Result<Vec<TokenRecord>, StateError> {
        let mut logins: Vec<TokenRecord> = self.scan(keys::ENDED_LOGINS)?;
        // Such a record outlasts its last token until the next tick.
        let mut creators = Vec::new();
        for token in self.tokens()? {
            creators.extend(self.token_creator(&token.id)?);
        }
        for token in self.node_tokens()? {
            creators.extend(self.token_creator(&token.id)?);
        }
        logins.retain(|login| creators.contains(&login.id));
        Ok(logins)
    }

    pub(crate) fn has_open_metrics(&self) -> Result<bool, StateError> {
        Ok(self.get::<()>(keys::OPEN_METRICS)?.is_some())
    }

    pub(crate) fn enrolment(&self, node: &NodeName) -> Result<Option<EnrolmentRecord>, StateError> {
        self.get(&keys::enrolment(node))
    }

    /// The time of the enrolment for which a node was approved.
    pub(crate) fn approval(&self, node: &NodeName) -> Result<Option<u64>, StateError> {
        self.get(&keys::approval(node))
    }

    pub(crate) fn secret(&self, id: &SecretId) -> Result<Option<SecretRecord>, StateError> {
        self.get(&keys::secret(keys::SECRETS, id))
    }

    pub(crate) fn secrets(&self, repo: &RepoName) -> Result<Vec<SecretRecord>, StateError> {
        self.scan(&keys::secrets(keys::SECRETS, repo))
    }

    /// The encrypted value of a secret.
    pub(crate) fn sealed(&self, id: &SecretId) -> Result<Option<Vec<u8>>, StateError> {
        self.get(&keys::secret(keys::SEALED, id))
    }

    /// The encrypted values of all secrets.
    pub(crate) fn all_sealed(&self) -> Result<Vec<(SecretId, Vec<u8>)>, StateError> {
        let table = self.db.load().begin_read()?.open_table(TABLE)?;
        scan_table(&table, keys::SEALED, |key, value| {
            let id = keys::sealed_id(key).ok_or_else(|| damaged(key, "it names no version of a secret"))?;
            Ok((id, decode(key, value)?))
        })
    }

    pub(crate) fn server_names(&self, node: &NodeName) -> Result<Vec<String>, StateError> {
        Ok(self.get(&keys::server_names(node))?.unwrap_or_default())
    }

    /// A node's latest addresses in `cluster.toml`, oldest first.
    pub(crate) fn addresses(&self, node: &NodeName) -> Result<Vec<AddressRecord>, StateError> {
        Ok(self.get(&keys::addresses(node))?.unwrap_or_default())
    }

    /// A one-time token.
    pub fn node_token(&self, id: &str) -> Result<Option<NodeTokenRecord>, StateError> {
        self.get(&keys::node_token(id))
    }

    pub(crate) fn node_tokens(&self) -> Result<Vec<NodeTokenRecord>, StateError> {
        self.scan(keys::NODE_TOKENS)
    }

    pub(crate) fn node_token_terms(&self, id: &str) -> Result<Option<JoinTokenTerms>, StateError> {
        self.get(&keys::node_token_terms(id))
    }

    /// Whether a node was removed since the cluster was restored from a backup.
    pub(crate) fn was_removed(&self, node: &NodeName) -> Result<bool, StateError> {
        Ok(self.get::<()>(&keys::removed_node(node))?.is_some())
    }

    /// The reports of a node's programs.
    pub fn reports(&self, node: &NodeName) -> Result<Vec<ReportRecord>, StateError> {
        self.scan_reports(&keys::reports(node))
    }

    /// The reports of all nodes' programs.
    pub fn all_reports(&self) -> Result<Vec<ReportRecord>, StateError> {
        self.scan_reports(keys::REPORTS)
    }

    fn scan_reports(&self, prefix: &[u8]) -> Result<Vec<ReportRecord>, StateError> {
        let mut reports: Vec<ReportRecord> = self.scan(prefix)?;
        reports.retain(|report| !report.is_condition());
        Ok(reports)
    }

    pub(crate) fn report(&self, node: &NodeName, program: &str) -> Result<Option<ReportRecord>, StateError> {
        self.get(&keys::report(node, program))
    }

    pub(crate) fn findings(&self) -> Result<Vec<FindingRecord>, StateError> {
        self.scan(keys::FINDINGS)
    }

    /// The findings that last, with their descriptions.
    pub(crate) fn lasting_findings(&self) -> Result<Vec<FindingEpisode>, StateError> {
        let mut episodes = Vec::new();
        for record in self.findings()? {
            let description = self.get(&keys::finding_description(&record.id))?;
            episodes.push(FindingEpisode { record, description, until_ms: None });
        }
        Ok(episodes)
    }

    pub(crate) fn ended_findings(&self) -> Result<Vec<FindingEpisode>, StateError> {
        self.scan(keys::ENDED_FINDINGS)
    }

    pub(crate) fn silences(&self) -> Result<Vec<SilenceRecord>, StateError> {
        self.scan(keys::SILENCES)
    }

    pub(crate) fn silence_lifetime(&self, selector: &Selector) -> Result<Option<SilenceLifetime>, StateError> {
        self.get(&keys::silence_lifetime(selector))
    }

    pub(crate) fn vetting(&self, repo: &RepoName, commit: Oid) -> Result<Option<VettingRecord>, StateError> {
        self.get(&keys::vetting(repo, commit))
    }

    pub(crate) fn maintenance(&self) -> Result<MaintenanceRecord, StateError> {
        Ok(self.get(keys::MAINTENANCE)?.unwrap_or_default())
    }

    pub(crate) fn backup_taken_ms(&self) -> Result<Option<u64>, StateError> {
        self.get(keys::BACKUP_TAKEN)
    }

    pub(crate) fn way_back(&self) -> Result<Option<crate::entry::WayBackRecord>, StateError> {
        self.get(keys::WAY_BACK)
    }

    /// All alerts that have not ended.
    pub fn alerts(&self) -> Result<Vec<AlertRecord>, StateError> {
        self.scan(keys::ALERTS)
    }

    /// The recorded commands, oldest first.
    pub fn commands(&self) -> Result<Vec<CommandRecord>, StateError> {
        self.scan(keys::COMMANDS)
    }

    /// All records.
    #[cfg(test)]
    pub(crate) fn dump(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let table = self.db.load().begin_read().unwrap().open_table(TABLE).unwrap();
        table.iter().unwrap().map(|item| item.unwrap()).map(|(k, v)| (k.value().to_vec(), v.value().to_vec())).collect()
    }
}
