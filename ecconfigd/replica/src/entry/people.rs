//! People who log in through the OpenID provider, and the mappings that give them permissions. The order of variants
//! and fields is the format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::TokenRecord;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum PeopleChange {
    /// Creates a mapping, or replaces its permissions.
    Map {
        claim: Claim,
        groups: Vec<String>,
        is_admin: bool,
    },
    Unmap {
        claim: Claim,
    },
    /// Creates or updates a person's account, and stores the session or token of the login.
    LogIn(Box<ProviderLogin>),
    /// Takes all permissions and logins from a person who has matched no mapping at a login.
    Exclude {
        account: String,
    },
    /// Names the only accounts that may log in with a password. `None`: all local accounts.
    LimitPasswords {
        only: Option<Vec<String>>,
    },
}

/// What the provider says about a person, and a mapping can name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
// Keys of the state and lines of the audit log have this text.
pub enum Claim {
    /// A value of the claim that lists the person's groups.
    #[display("claim {_0}")]
    Group(String),
    /// A verified address, with ASCII letters in lower case.
    #[display("mail {_0}")]
    Mail(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MappingRecord {
    pub claim: Claim,
    pub groups: Vec<String>,
    pub is_admin: bool,
    /// The account that has first logged in with this mail address.
    pub bound_to: Option<String>,
    pub set_by: String,
}

impl MappingRecord {
    /// Whether the mapping gives its permissions to an account with these claims.
    pub fn admits(&self, account: &str, claims: &[Claim]) -> bool {
        claims.contains(&self.claim) && self.bound_to.as_ref().is_none_or(|owner| owner == account)
    }
}

/// Who is behind an account. The record outlasts the account, so that no name ever stands for two people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonRecord {
    pub account: String,
    pub issuer: String,
    pub subject: String,
    /// The claims of the latest login that a mapping admits.
    pub claims: Vec<Claim>,
}

impl PersonRecord {
    pub fn is(&self, issuer: &str, subject: &str) -> bool {
        self.issuer == issuer && self.subject == subject
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProviderLogin {
    pub person: PersonRecord,
    /// The name in commits.
    pub full_name: String,
    /// The mail address in commits.
    pub email: String,
    pub token: TokenRecord,
}

/// Who may know the password of a local account. The record outlasts the account, because what that has made stays.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MakerRecord {
    pub account: String,
    /// `None` for an account from before cluster version 5.
    pub created_by: Option<String>,
    /// The last other account that has set the password.
    pub password_by: Option<String>,
    /// The accounts that have set an earlier password, each with the ids of the tokens that have outlasted it.
    pub former_setters: BTreeMap<String, BTreeSet<String>>,
}
