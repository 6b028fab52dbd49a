//! Logins through an OpenID provider: the mappings that give permissions, and the codes of `eccfg login`.

use serde::{Deserialize, Serialize};

use super::TokenInfo;

/// How the name of a provider's account ends. No local account can have an `@` in its name. The replicated state
/// depends on it.
pub const PROVIDER_SUFFIX: &str = "@sso";

/// Whether an account belongs to a person at the provider.
pub fn is_provider_account(name: &str) -> bool {
    name.ends_with(PROVIDER_SUFFIX)
}

/// What a mapping compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum MappingKind {
    /// A value of the claim that lists a person's groups at the provider.
    Claim,
    /// A mail address that the provider has verified.
    Mail,
}

impl MappingKind {
    /// The name in paths and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Mail => "mail",
        }
    }
}

/// The permissions that a mapping gives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MappingRequest {
    /// Groups of the cluster.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Whether the people who match are administrators.
    #[serde(default)]
    pub admin: bool,
}

/// Gives permissions to the people who have a claim or a mail address at the provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MappingInfo {
    pub kind: MappingKind,
    /// The value of the claim, or the mail address.
    pub value: String,
    /// Groups of the cluster.
    pub groups: Vec<String>,
    /// Whether the people who match are administrators.
    pub admin: bool,
    /// The account that a mail address is bound to, from its first login on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound_to: Option<String>,
    /// The account that has set the mapping.
    pub set_by: String,
}

impl MappingInfo {
    /// The permissions, for people.
    pub fn permissions(&self) -> String {
        let mut permissions: Vec<String> = self.groups.iter().map(|group| format!("group {group}")).collect();
        if self.admin {
            permissions.insert(0, "administrator".to_owned());
        }
        permissions.join(", ")
    }
}

/// Which local accounts may log in with a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PasswordAccounts {
    /// Missing if all local accounts may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<Vec<String>>,
}

/// Limits logins by password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PasswordAccountsRequest {
    /// Local accounts, of which at least one is an administrator.
    pub only: Vec<String>,
    /// Whether to revoke the tokens of the accounts that lose their password. Required if programs have such tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_tokens: Option<bool>,
}

/// A way into the cluster that an account has made, and that outlasts its logins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MadeItem {
    /// `account`, `password`, `mapping`, `pool`, `pool-token` or `token`.
    pub kind: String,
    pub name: String,
    /// The account that was asked about, or another one that the list has.
    pub by: String,
    /// The details of a `token`, which ends if the account is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenInfo>,
}

/// Begins a login that a person completes in a browser.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LoginCodeRequest {
    /// The name of the asking machine.
    pub host: String,
    /// Shortens the login, such as `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
}

/// A login that has begun. It has no `Debug`, because of its token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LoginCode {
    /// What the person types on the console's page `/login/code`.
    pub code: String,
    /// The API token that becomes valid when the person has logged in.
    pub token: String,
    /// How long the code lasts.
    pub expires_in_s: u64,
    /// Where browsers reach the servers. Empty: where other clients do.
    pub console: Vec<String>,
}

/// Asks whether the token of a [`LoginCode`] has become valid.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LoginPollRequest {
    pub token: String,
}

/// The answer to a [`LoginPollRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LoginPoll {
    /// Missing while the token is not valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<CompletedLogin>,
    /// Whether the login in the browser has failed. That has used up the code.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}

/// A login whose token is valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CompletedLogin {
    /// The account.
    pub user: String,
    /// The time of expiry.
    pub expires: String,
}
