//! Loading the state of a data directory at the start: tables, object stores and the view.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use ec_wire::version;
use redb::{Database, ReadableDatabase, ReadableTable, WriteTransaction};
use repos::{RefMap, Store};

use super::db::{LOCAL, StateError, TABLE};
use super::records::{damaged, decode, encode, scan_table};
use super::view::{RepoView, View};
use super::{database_file, keys};
use crate::entry::{
    KeyRecord, MemberRecord, NodeName, NodeRecord, PoolMemberRecord, PoolRecord, RepoName, RepoRecord, ReportRecord,
    RolloutsRecord, TargetRecord,
};
use crate::environment::Environment;
#[cfg(test)]
use crate::sim::mutants::{self, Mutant};
use crate::watch::TargetEvent;

/// Creates the tables of a new database. An error if it has a format that this build does not know: the
/// format's number is the cluster version.
pub(super) fn prepare(db: &Database, data: &Path) -> Result<(), StateError> {
    let write: WriteTransaction = db.begin_write()?;
    {
        write.open_table(LOCAL)?;
        let mut table = write.open_table(TABLE)?;
        let found = table.get(keys::FORMAT)?.map(|value| decode::<u32>(keys::FORMAT, value.value())).transpose()?;
        match found {
            Some(version) if (version::FIRST..=version::NEWEST).contains(&version) => {}
            Some(version) => return Err(StateError::Format { path: data.join(database_file::FILE), version }),
            None => {
                table.insert(keys::FORMAT, encode(&version::FIRST).as_slice())?;
            }
        }
    }
    write.commit()?;
    Ok(())
}

/// Opens the object store of a repository, or creates it.
pub(super) fn open_store(data: &Path, repo: &RepoName) -> Result<Store, StateError> {
    let path = data.join("repos").join(format!("{repo}.git"));
    Store::init(&path).map_err(|source| StateError::Repo { repo: repo.clone(), source })
}

/// Quarantines damaged packs of all repositories, before they are memory-mapped. Returns the repositories
/// that had some.
pub(super) fn quarantine_damaged_packs(data: &Path) -> Result<BTreeSet<RepoName>, StateError> {
    let dir = data.join("repos");
    let io = |source| StateError::Io { action: "list", path: dir.clone(), source };
    let mut suspects = BTreeSet::new();
    for entry in std::fs::read_dir(&dir).map_err(io)? {
        let file_name = entry.map_err(io)?.file_name();
        let name = file_name.to_str().and_then(|name| name.strip_suffix(".git")?.parse::<RepoName>().ok());
        let Some(name) = name else { continue };
        let failed = |source| StateError::Repo { repo: name.clone(), source };
        let store = open_store(data, &name)?;
        #[cfg(test)]
        if mutants::is_on(Mutant::TrustsPacks) {
            continue;
        }
        let bad = store.check_packs(&mut |_| true).map_err(failed)?;
        if bad.is_empty() {
            continue;
        }
        for pack in &bad {
            tracing::error!(repo = %name, pack = %pack.path.display(), "a pack is quarantined: {}", pack.reason);
        }
        let kept = super::quarantine::create_dir(data, &format!("packs-{name}")).map_err(io)?;
        store.quarantine_packs(&bad, &kept).map_err(failed)?;
        suspects.insert(name);
    }
    Ok(suspects)
}

/// Loads the view from the table.
pub(super) fn load_view(db: &Database, data: &Path, environment: &Arc<dyn Environment>) -> Result<View, StateError> {
    let table = db.begin_read()?.open_table(TABLE)?;
    let mut view = View::empty(environment.clone());
    let get = |key: &'static [u8]| table.get(key).map(|value| value.map(|value| value.value().to_vec()));
    if let Some(value) = get(keys::FORMAT)? {
        view.version = decode(keys::FORMAT, &value)?;
    }
    if let Some(value) = get(keys::APPLIED)? {
        view.applied = decode(keys::APPLIED, &value)?;
    }
    if let Some(value) = get(keys::MEMBERS)? {
        view.membership = serde_json::from_slice(&value).map_err(|e| damaged(keys::MEMBERS, e))?;
    }
    if let Some(value) = get(keys::HASH)? {
        view.hash = value.as_slice().try_into().map_err(|_| damaged(keys::HASH, "not 32 bytes"))?;
    }
    if let Some(value) = get(keys::CLOCK)? {
        view.clock_ms = decode(keys::CLOCK, &value)?;
    }
    if let Some(value) = get(keys::CLUSTER)? {
        view.cluster = decode(keys::CLUSTER, &value)?;
    }
    if let Some(value) = get(keys::ACCOUNTS)? {
        view.accounts = decode(keys::ACCOUNTS, &value)?;
    }
    if let Some(value) = get(keys::PIN)? {
        view.pin = Some(decode(keys::PIN, &value)?);
    }
    if let Some(value) = get(keys::BACKUP)? {
        view.backup = Arc::new(decode(keys::BACKUP, &value)?);
    }
    if let Some(value) = get(keys::BACKUP_SERVERS)? {
        view.backup_servers = Arc::new(decode(keys::BACKUP_SERVERS, &value)?);
    }
    if let Some(value) = get(keys::REBUILDS)? {
        view.rebuilds = Arc::new(decode(keys::REBUILDS, &value)?);
    }
    if let Some(value) = get(keys::RESTORES)? {
        view.restores = Arc::new(decode(keys::RESTORES, &value)?);
    }
    if let Some(value) = get(keys::AUTHORITY)? {
        view.authority = Some(Arc::new(decode(keys::AUTHORITY, &value)?));
    }
    if let Some(value) = get(keys::REFUSED)? {
        view.refused = Arc::new(decode(keys::REFUSED, &value)?);
    }
    view.keys = Arc::new(scan_table(&table, keys::NODE_KEYS, node_keys)?.into_iter().collect());
    view.repos = Arc::new(load_repos(&table, data)?);
    let nodes: Vec<NodeRecord> = scan_table(&table, keys::NODES, decode)?;
    view.nodes = Arc::new(nodes.into_iter().map(|node| (node.name.clone(), Arc::new(node))).collect());
    let pools: Vec<PoolRecord> = scan_table(&table, keys::POOLS, decode)?;
    view.pools = Arc::new(pools.into_iter().map(|pool| (pool.name.clone(), Arc::new(pool))).collect());
    let in_pools: Vec<PoolMemberRecord> = scan_table(&table, keys::POOL_MEMBERS, decode)?;
    view.pool_members = Arc::new(in_pools.into_iter().map(|member| (member.node.clone(), Arc::new(member))).collect());
    let reports: Vec<ReportRecord> = scan_table(&table, keys::REPORTS, decode)?;
    reports.iter().for_each(|report| view.note_report(report));
    let members: Vec<MemberRecord> = scan_table(&table, keys::DESIRED_MEMBERS, decode)?;
    view.members = Arc::new(members.into_iter().map(|member| (member.node.clone(), Arc::new(member))).collect());
    let targets: Vec<(RepoName, TargetRecord)> =
        scan_table(&table, keys::TARGETS, |key, value| Ok((repo_name(key, keys::TARGETS)?, decode(key, value)?)))?;
    let event = |(name, record)| {
        let event = TargetEvent::new(record, view.frozen(&name));
        (name, event)
    };
    view.targets = Arc::new(targets.into_iter().map(event).collect());
    view.rollouts = Arc::new(view.targets.keys().map(|name| (name.clone(), Arc::default())).collect());
    let rollouts: Vec<(RepoName, RolloutsRecord)> =
        scan_table(&table, keys::ROLLOUTS, |key, value| Ok((repo_name(key, keys::ROLLOUTS)?, decode(key, value)?)))?;
    rollouts.into_iter().for_each(|(name, record)| view.set_rollouts(&name, record));
    if let Some(value) = get(keys::ANNOUNCEMENTS)? {
        view.announcements = Arc::new(decode(keys::ANNOUNCEMENTS, &value)?);
    }
    Ok(view)
}

pub(super) fn repo_name(key: &[u8], prefix: &[u8]) -> Result<RepoName, StateError> {
    let name = std::str::from_utf8(&key[prefix.len()..]).map_err(|e| damaged(key, e))?;
    name.parse().map_err(|e| damaged(key, e))
}

fn node_keys(key: &[u8], value: &[u8]) -> Result<(NodeName, Arc<[KeyRecord]>), StateError> {
    let name = std::str::from_utf8(&key[keys::NODE_KEYS.len()..]).map_err(|e| damaged(key, e))?;
    let records: Vec<KeyRecord> = decode(key, value)?;
    Ok((name.parse().map_err(|e| damaged(key, e))?, records.into()))
}

fn load_repos(
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
    data: &Path,
) -> Result<BTreeMap<RepoName, RepoView>, StateError> {
    let records: Vec<(RepoName, RepoRecord)> =
        scan_table(table, keys::REPOS, |key, value| Ok((repo_name(key, keys::REPOS)?, decode(key, value)?)))?;
    let mut found = BTreeMap::new();
    for (name, record) in records {
        let prefix = [keys::REFS, name.as_str().as_bytes(), b"/"].concat();
        let refs: Vec<_> = scan_table(table, &prefix, |key, value| {
            let name = repos::RefName::try_from(&key[prefix.len()..]).map_err(|e| damaged(key, e))?;
            Ok((name, decode(key, value)?))
        })?;
        let refs: RefMap = refs.into_iter().collect();
        let store = open_store(data, &name)?;
        found.insert(name, RepoView { record: Arc::new(record), refs: Arc::new(refs), store });
    }
    Ok(found)
}
