//! What accounts may do, compiled from their records. [`actions`] decides with it.
//!
//! An account has the permissions of its own record and those of its groups; a limited token has of these only what its
//! limit allows. They are compiled once per change of accounts, because every request needs them.

mod actions;
mod advice;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;

pub use self::actions::{Action, refusal};
use super::db::{State, StateError};
use crate::entry::{AccountRecord, BadPattern, GrantRecord, Limits, PathSet, Role, UserRecord};

/// More than a cluster has; at this number the cache starts over.
const MAX_CACHED: usize = 10_000;

/// What a login may do.
#[derive(Debug)]
pub struct Permissions {
    /// Those of the account and of its groups. Each permission needs one that has it.
    pub grants: Vec<Grant>,
    /// What a token is limited to.
    pub limit: Option<Grant>,
    /// Whether this is a token for metrics. Any login may read those, and this one may do nothing else.
    is_metrics_only: bool,
    /// Whether the account has the permission to read the audit log.
    pub is_auditor: bool,
    /// Whether the account is limited to the files. Unlike its other limits, that also holds for its groups.
    pub is_files_only: bool,
    /// The names of the account's groups.
    pub groups: Vec<String>,
    /// The records that it was compiled from, to notice changes.
    records: Vec<GrantRecord>,
}

/// A role with the files that it holds for.
#[derive(Debug)]
pub struct Grant {
    pub role: Role,
    pub write: PathSet,
    pub read: PathSet,
    pub control: bool,
}

impl Permissions {
    /// The permissions of an account without limits.
    pub fn of_role(role: Role) -> Self {
        Self::new(vec![GrantRecord { role, limits: Limits::default() }], None)
    }

    /// A record with a mistake grants no file, and neither does the limit of a token for metrics.
    pub fn new(grants: Vec<GrantRecord>, limit: Option<GrantRecord>) -> Self {
        let grant = |record: &GrantRecord| Grant::new(record).unwrap_or_else(|_| Grant::nothing());
        Self {
            grants: grants.iter().map(grant).collect(),
            limit: limit.as_ref().map(grant),
            is_metrics_only: limit.as_ref().is_some_and(GrantRecord::is_metrics),
            is_auditor: false,
            is_files_only: false,
            groups: Vec::new(),
            records: grants.into_iter().chain(limit).collect(),
        }
    }

    /// Whether both allow the same.
    pub fn is_same(&self, other: &Self) -> bool {
        self.records == other.records
            && self.limit.is_some() == other.limit.is_some()
            && self.is_files_only == other.is_files_only
    }

    /// Whether nothing is refused.
    pub fn is_admin(&self) -> bool {
        self.limit.is_none() && self.role() == Role::Admin
    }

    /// The highest role that holds everywhere, for daemons that know no limits.
    pub fn role(&self) -> Role {
        let has = |role| {
            let is_allowed =
                |grant: &Grant| grant.role == Role::Admin || (grant.role == role && grant.write.is_everything());
            self.grants.iter().any(is_allowed) && self.limit.as_ref().is_none_or(is_allowed)
        };
        [Role::Admin, Role::Committer].into_iter().find(|role| has(*role)).unwrap_or(Role::Reader)
    }
}

impl Grant {
    pub fn new(record: &GrantRecord) -> Result<Self, BadPattern> {
        let Limits { paths, read, control } = &record.limits;
        let set = |patterns: &[&Vec<String>]| PathSet::new(patterns.iter().copied().flatten().map(String::as_str));
        let all_without = |patterns: &Vec<String>, set: PathSet| {
            if patterns.is_empty() { PathSet::everything() } else { set }
        };
        let (write, read) = match record.role {
            Role::Admin => (PathSet::everything(), PathSet::everything()),
            Role::Committer => (all_without(paths, set(&[paths])?), all_without(read, set(&[read, paths])?)),
            Role::Reader if paths.is_empty() => (PathSet::default(), all_without(read, set(&[read])?)),
            Role::Reader => (PathSet::default(), set(&[read, paths])?),
        };
        Ok(Self { role: record.role, write, read, control: *control || record.role == Role::Admin })
    }

    fn nothing() -> Self {
        Self { role: Role::Reader, write: PathSet::default(), read: PathSet::default(), control: false }
    }
}

/// Permissions by account and token, as of one version of the accounts.
#[derive(Default)]
pub(super) struct PermissionsCache(Mutex<(u64, PermissionsByLogin)>);

type PermissionsByLogin = HashMap<(String, Option<String>), Arc<Permissions>>;

impl State {
    /// The permissions of a login; `None` if the account or its token does not exist.
    pub fn permissions(&self, user: &str, token: Option<&str>) -> Result<Option<Arc<Permissions>>, StateError> {
        // Read before the records: they may be newer, but never older.
        let version = self.view().accounts;
        let login = (user.to_owned(), token.map(str::to_owned));
        let cached = {
            let cache = locked(&self.permissions.0);
            (cache.0 == version).then(|| cache.1.get(&login).cloned()).flatten()
        };
        if cached.is_some() {
            return Ok(cached);
        }
        let Some(record) = self.user(user)? else { return Ok(None) };
        if let Some(id) = token
            && self.token(id)?.is_none_or(|token| token.user != user)
        {
            return Ok(None);
        }
        let permissions = Arc::new(self.compile_permissions(record, token)?);
        let mut cache = locked(&self.permissions.0);
        if cache.0 != version || cache.1.len() >= MAX_CACHED {
            *cache = (version, HashMap::new());
        }
        cache.1.insert(login, permissions.clone());
        Ok(Some(permissions))
    }

    fn compile_permissions(&self, user: UserRecord, token: Option<&str>) -> Result<Permissions, StateError> {
        let AccountRecord { limits, groups: named } = self.account(&user.name)?;
        let mut grants = vec![GrantRecord { role: user.role, limits }];
        let mut groups = Vec::new();
        for group in named {
            let Some(grant) = self.account_group(&group)? else { continue };
            grants.push(grant);
            groups.push(group);
        }
        let limit = token.map(|id| self.token_limit(id)).transpose()?.flatten();
        let is_files_only = self.is_files_only(&user.name)?;
        Ok(Permissions {
            is_auditor: self.is_auditor(&user.name)?,
            is_files_only,
            groups,
            ..Permissions::new(grants, limit)
        })
    }
}
