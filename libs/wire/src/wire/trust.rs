//! Certificates, tokens and passwords. The `Debug` output of a type never includes its secrets.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Grant, NodeRole};

/// Requests a certificate for a new node; the one-time token authorizes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct EnrollRequest {
    /// The one-time token.
    pub token: String,
    /// The requested name of the node: a single lower-case word.
    pub node: String,
    /// The certificate signing request.
    pub csr_pem: String,
    /// Further host names and IP addresses for the certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

impl fmt::Debug for EnrollRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrollRequest").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The answer to an [`EnrollRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct EnrollResponse {
    /// The node's certificate chain.
    pub certificate_pem: String,
    /// The cluster's CA.
    pub ca_pem: String,
    /// The subcluster that the token is valid for.
    pub subcluster: String,
    /// The cluster's name.
    pub cluster: String,
    /// What is left to the operator, with the reason: the entry for `global/cluster.toml`, if the server could
    /// not commit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Requests membership for a new server; the one-time token authorizes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The one-time token.
    pub token: String,
    /// The requested name of the node: a single lower-case word.
    pub node: String,
    /// The certificate signing request.
    pub csr_pem: String,
    /// The address at which other nodes connect, `HOST:PORT`.
    pub address: String,
    /// Additional host names and addresses for the certificate.
    #[serde(default)]
    pub names: Vec<String>,
    /// True for a learner, which replicates everything and never votes.
    #[serde(default)]
    pub learner: bool,
    /// True if the machine is the node of this name already, and its programs go on using that node's certificate.
    /// Otherwise the certificates of an existing node end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_enrolled: bool,
}

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest").field("node", &self.node).field("address", &self.address).finish_non_exhaustive()
    }
}

/// The answer to a [`JoinRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JoinResponse {
    /// The node's certificate chain.
    pub certificate_pem: String,
    /// The cluster's CA.
    pub ca_pem: String,
    /// The subcluster that the token is valid for.
    pub subcluster: String,
    /// The cluster's name.
    pub cluster: String,
    /// The node's id in the Raft group.
    pub raft_id: u64,
    /// What is left to the operator, with the reason: the entry for `global/cluster.toml`, if the server could
    /// not commit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Requests a new certificate; the node's current one authenticates the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RenewRequest {
    /// The certificate signing request.
    pub csr_pem: String,
}

/// Requests a new certificate for a node whose present one is not valid yet, so that TLS refuses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReissueRequest {
    /// The present certificate.
    pub certificate_pem: String,
    /// The certificate signing request, signed with the key of that certificate.
    pub csr_pem: String,
}

/// The answer to a [`RenewRequest`] or [`ReissueRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RenewResponse {
    /// The node's certificate chain.
    pub certificate_pem: String,
    /// The cluster's CA.
    pub ca_pem: String,
}

/// Creates a one-time token for a new node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeTokenRequest {
    /// The subcluster of the new node.
    #[serde(default = "default_subcluster")]
    pub subcluster: String,
    /// The validity of the token, such as `1h`; the server has a default and a maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The only node that may use the token; without it any new node may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether the token admits only a node without a server, which is the default. With `false`, its holder can join as
    /// a server, and gets the key of the cluster's CA.
    #[serde(default = "default_client")]
    pub client: bool,
}

fn default_client() -> bool {
    true
}

fn default_subcluster() -> String {
    "default".into()
}

impl Default for NodeTokenRequest {
    fn default() -> Self {
        Self { subcluster: default_subcluster(), ttl: None, node: None, client: default_client() }
    }
}

/// A one-time token. It cannot be retrieved again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeTokenResponse {
    /// The token, which includes the CA's fingerprint.
    #[debug(skip)]
    pub token: String,
    /// The subcluster that it is valid for.
    pub subcluster: String,
    /// The time of expiry.
    pub expires: String,
}

/// Creates an API token for the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// A description of its purpose.
    pub name: String,
    /// The validity, such as `30d`; the server has a default and a maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Limits the token to a role. Without any limit, it may do what its owner may. An administrator has to name a limit,
    /// or `admin` for a token without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<AccountRole>,
    /// Limits the token to files, as `REPO:GLOB`: those that it may write, or with the role `reader` those that it
    /// may read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// Limits what the token may read to these files and those of `paths`. With neither `role` nor `paths`, its role is
    /// `reader`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<String>,
    /// Limits the token to setting new values of these secrets, as `REPO:NAME`. With `paths` or `read` it is refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Limits the token to reading `/metrics`. With any other limit it is refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metrics: bool,
}

/// How the name of a token of `eccfg login` begins, in all releases. Nothing else distinguishes those that exist, and
/// the replicated state depends on it.
pub const LOGIN_TOKEN_PREFIX: &str = "eccfg on ";

/// A new API token. It cannot be retrieved again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TokenCreated {
    /// The id for listing and revoking the token.
    pub id: String,
    /// A description of its purpose.
    pub name: String,
    /// The token itself.
    #[debug(skip)]
    pub token: String,
    /// The time of expiry.
    #[debug(skip)]
    pub expires: String,
}

/// A secret that logs its user in to the console once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LoginLink {
    /// Belongs behind `https://SERVER/login#`.
    #[debug(skip)]
    pub secret: String,
    /// The time of expiry.
    pub expires: String,
}

/// An API token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TokenInfo {
    /// The id for revoking the token.
    pub id: String,
    /// A description of its purpose.
    pub name: String,
    /// The owner.
    pub user: String,
    /// The time of creation.
    pub created: String,
    /// The time of expiry.
    pub expires: String,
    /// The day of its last use in UTC, such as `2027-03-27`. Absent if no use is on record, and for a session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used: Option<String>,
    /// What the token is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<Grant>,
    /// The id of the token that created this one. This one ends with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The id of the login that created this token. This token ends only if that login is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<String>,
    /// A session of the console or a link to log in, which ends with the password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub session: bool,
    /// A login that has expired or logged out. It is listed while tokens that it has created are valid, so that you can
    /// revoke those with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

impl TokenInfo {
    /// Whether this is the token of a program, and no login, session or invitation.
    pub fn is_of_program(&self) -> bool {
        // The ids of sessions and invitations begin with other letters.
        let is_api_token = self.id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_login = self.name.starts_with(LOGIN_TOKEN_PREFIX) && self.parent.is_none() && self.creator.is_none();
        is_api_token && !is_login
    }

    /// Returns the name, the id and the last use, for messages.
    pub fn describe(&self) -> String {
        match &self.last_used {
            Some(day) => format!("{} ({}, last used {day})", self.name, self.id),
            None => format!("{} ({}, not used yet)", self.name, self.id),
        }
    }
}

/// Sets a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[debug("PasswordRequest {{ .. }}")]
pub struct PasswordRequest {
    /// The new password.
    pub password: String,
    /// Whether to revoke all logins and tokens of the account. The default is `true` for a reset, and `false` for a change
    /// of your own password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_tokens: Option<bool>,
}

/// The type of an authenticated caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CallerKind {
    /// A user, authenticated by password or token.
    User,
    /// A node, authenticated by its certificate.
    Node,
}

/// The role of a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AccountRole {
    /// May do everything.
    Admin,
    /// May read and commit.
    Committer,
    /// May read.
    Reader,
}

/// The authenticated identity of the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Whoami {
    /// User or node.
    pub kind: CallerKind,
    /// The user's or node's name.
    pub name: String,
    /// How the caller was authenticated: `password`, `token`, `session` or `certificate`.
    pub by: String,
    /// The node's subcluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcluster: Option<String>,
    /// The node's role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeRole>,
    /// The highest role that the user has everywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account_role: Option<AccountRole>,
    /// The user may not read everything. Daemons answer such a user nothing, because their logs and counts quote any
    /// file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub limited: bool,
}

/// The result of a liveness or readiness check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Health {
    /// `ok`, or the reason why not.
    pub status: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_has_no_token() {
        let created = TokenCreated { id: "1".into(), name: "n".into(), token: "hush".into(), expires: String::new() };
        assert!(!format!("{created:?}").contains("hush"));
    }
}
