//! People who log in through the OpenID provider, and the mappings that give them permissions.

use crate::actor::Actor;
use crate::core::Core;
use crate::core::replicated::Replicated;
use crate::entry::{Claim, MakerRecord, MappingRecord, Op, PeopleChange, PersonRecord, ProviderLogin};
use crate::error::Result;

/// The records of people and mappings.
#[derive(Clone, Copy)]
pub struct People<'a> {
    replicated: Replicated<'a>,
}

impl Core {
    pub fn people(&self) -> People<'_> {
        People { replicated: self.replicated() }
    }
}

impl People<'_> {
    /// All people who have ever logged in.
    pub fn all(self) -> Result<Vec<PersonRecord>> {
        Ok(self.replicated.state().people()?)
    }

    pub fn mappings(self) -> Result<Vec<MappingRecord>> {
        Ok(self.replicated.state().mappings()?)
    }

    /// The only provider for which a mapping holds. `None` until the first login after the mapping was set.
    pub fn mapping_issuer(self, claim: &Claim) -> Result<Option<String>> {
        Ok(self.replicated.state().mapping_issuer(claim)?)
    }

    /// Who has made each local account, including those that were removed.
    pub fn makers(self) -> Result<Vec<MakerRecord>> {
        Ok(self.replicated.state().makers()?)
    }

    /// Creates a mapping, or replaces its permissions. The groups must exist.
    pub async fn map(self, actor: &Actor, claim: Claim, groups: Vec<String>, is_admin: bool) -> Result<()> {
        let name = claim.to_string();
        self.change(actor, PeopleChange::Map { claim, groups, is_admin }, "mapping", &name).await
    }

    pub async fn unmap(self, actor: &Actor, claim: Claim) -> Result<()> {
        let name = claim.to_string();
        self.change(actor, PeopleChange::Unmap { claim }, "mapping", &name).await
    }

    /// Stores a login. It is refused unless a mapping admits the person.
    pub async fn log_in(self, actor: &Actor, login: ProviderLogin) -> Result<()> {
        let name = login.person.account.clone();
        self.change(actor, PeopleChange::LogIn(Box::new(login)), "user", &name).await
    }

    /// Takes all permissions and logins from a person.
    pub async fn exclude(self, actor: &Actor, account: &str) -> Result<()> {
        self.change(actor, PeopleChange::Exclude { account: account.to_owned() }, "user", account).await
    }

    /// The only accounts that may log in with a password. `None`: all local accounts.
    pub fn password_accounts(self) -> Result<Option<Vec<String>>> {
        Ok(self.replicated.state().password_accounts()?)
    }

    /// Replaces those accounts, and ends the logins of all other local accounts.
    pub async fn limit_passwords(self, actor: &Actor, only: Option<Vec<String>>) -> Result<()> {
        self.change(actor, PeopleChange::LimitPasswords { only }, "limit", "passwords").await
    }

    async fn change(self, actor: &Actor, change: PeopleChange, kind: &'static str, name: &str) -> Result<()> {
        self.replicated.propose_simple(actor, Op::People(change), kind, name).await
    }
}
