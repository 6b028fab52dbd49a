//! Accounts, groups and what they may do.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::AccountRole;

/// A role, and where it holds.
///
/// A pattern is `REPO:GLOB`: a repository, or `*` for all, and the files in it. `**` crosses directories, `*` and
/// `?` do not, and the name of a directory stands for everything in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Grant {
    pub role: AccountRole,
    /// Where the role holds: the files that a committer may write, or a reader may read. Empty: everywhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// The files that a committer may read, besides those that it may write. Empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<String>,
    /// Whether it may also change what runs commands on the nodes. Administrators always may.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub control: bool,
}

/// An account, without its password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UserInfo {
    /// The login name.
    pub name: String,
    #[serde(flatten)]
    pub grant: Grant,
    /// The groups whose permissions the account has, too.
    pub groups: Vec<String>,
    /// Whether it has the permission to read the audit log. Administrators do not need it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
    /// Whether it is limited to the files: it gets no reports, logs or counts of nodes, and sends them no commands.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub files_only: bool,
    /// The name in commits; empty for the login name.
    pub full_name: String,
    /// The mail address in commits; empty for one of the cluster.
    pub email: String,
    /// The time of creation.
    pub created: String,
}

/// Creates an account, or changes one: what is left out stays as it is.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// Needed for a new account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<AccountRole>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// Needed for a new account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether to revoke all logins and tokens of the account. The default is `true` if the request has a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_tokens: Option<bool>,
}

impl fmt::Debug for UserRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserRequest").field("role", &self.role).field("paths", &self.paths).finish_non_exhaustive()
    }
}

/// Creates a group, or replaces its permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GroupRequest {
    pub role: AccountRole,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub control: bool,
}

/// A group: its members have its permissions, besides their own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct GroupInfo {
    pub name: String,
    #[serde(flatten)]
    pub grant: Grant,
    /// The accounts in it.
    pub members: Vec<String>,
}

/// What an account may do in effect, by its own role and by its groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = AccountRights))]
pub struct AccountPermissions {
    /// The login name.
    pub name: String,
    #[serde(rename = "rights")]
    pub permissions: Vec<EffectivePermission>,
    /// One for each group that lets the account read more than its own limits allow.
    pub warnings: Vec<String>,
}

/// One permission of an account, and where it comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = EffectiveRight))]
pub struct EffectivePermission {
    /// `read`, `write`, `control`, `audit` or `administer`.
    #[serde(rename = "right")]
    pub permission: String,
    /// The files that it holds for, as `REPO:GLOB`. Empty: all.
    pub paths: Vec<String>,
    /// The role that includes it.
    pub role: AccountRole,
    /// The group that has the role. Without it, the role is the account's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl EffectivePermission {
    /// The files, for people.
    pub fn scope(&self) -> String {
        if self.paths.is_empty() { "everywhere".to_owned() } else { self.paths.join(", ") }
    }

    /// Where it comes from, for people.
    pub fn source(&self) -> String {
        let role = format!("{:?}", self.role).to_lowercase();
        match &self.group {
            Some(group) => format!("group {group} ({role})"),
            None => format!("own role ({role})"),
        }
    }
}
