//! The accounts of people who log in through the provider, and who has made a local account.
//!
//! Invariant: a person's account has exactly the permissions of the mappings that admit the claims of the latest login.
//! Without such a mapping it has no token or session, and is no auditor.
//!
//! The first login after a mapping was set binds the mapping to its provider, because another provider may give the same
//! group names to other people.

use std::collections::BTreeSet;

use super::Applying;
use crate::entry::{
    AccountRecord, Claim, Limits, MakerRecord, MappingRecord, NO_FILES, Outcome, PeopleChange, PersonRecord,
    ProviderLogin, Role, TokenRecord, UserRecord, versions,
};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_people(&mut self, change: &PeopleChange) -> Result<Outcome, StateError> {
        match change {
            PeopleChange::Map { claim, groups, is_admin } => self.map(claim, groups, *is_admin),
            PeopleChange::Unmap { claim } => self.unmap(claim),
            PeopleChange::LogIn(login) => self.log_in(login),
            PeopleChange::Exclude { account } => self.exclude(account),
            PeopleChange::LimitPasswords { only } => self.limit_passwords(only.as_deref()),
        }
    }

    /// Removes a deleted group from all mappings: a later group of the name would have their people.
    pub(super) fn unmap_group(&mut self, group: &str) -> Result<(), StateError> {
        for mut mapping in self.mappings()? {
            if !mapping.groups.iter().any(|name| name == group) {
                continue;
            }
            mapping.groups.retain(|name| name != group);
            if mapping.groups.is_empty() && !mapping.is_admin {
                self.unmap(&mapping.claim)?;
            } else {
                self.table.put_record(&keys::mapping(&mapping.claim), &mapping)?;
            }
        }
        Ok(())
    }

    /// Binds the mappings of earlier releases to the provider of the newest account that a mapping admits.
    pub(super) fn bind_earlier_mappings(&mut self) -> Result<(), StateError> {
        let mut issuers = Vec::new();
        for (_, person) in self.table.scan::<PersonRecord>(keys::PEOPLE)? {
            if let Some(user) = self.table.get::<UserRecord>(&keys::user(&person.account))?
                && !person.claims.is_empty()
            {
                issuers.push((user.created_time_ms, person.issuer));
            }
        }
        let Some((_, issuer)) = issuers.into_iter().max() else { return Ok(()) };
        self.bind_mappings(&issuer)
    }

    pub(super) fn record_creator(&mut self, account: &str) -> Result<(), StateError> {
        let Some(creator) = self.maker() else { return Ok(()) };
        let record = MakerRecord { account: account.to_owned(), created_by: Some(creator), ..MakerRecord::default() };
        self.table.put_record(&keys::maker(account), &record)
    }

    /// An account's own change keeps the record, because the one who had set the password may have made it.
    pub(super) fn record_password_setter(&mut self, account: &str, setter: Option<String>) -> Result<(), StateError> {
        let Some(setter) = setter.filter(|setter| setter != account) else { return Ok(()) };
        let MakerRecord { created_by, password_by, mut former_setters, .. } =
            self.table.get::<MakerRecord>(&keys::maker(account))?.unwrap_or_default();
        let mut tokens = BTreeSet::new();
        for (_, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            if token.user == account {
                tokens.insert(token.id);
            }
        }
        if let Some(former) = password_by {
            former_setters.insert(former, tokens.clone());
        }
        former_setters.retain(|former, ids| *former != setter && !ids.is_disjoint(&tokens));
        let record = MakerRecord { account: account.to_owned(), created_by, password_by: Some(setter), former_setters };
        self.table.put_record(&keys::maker(account), &record)
    }

    /// A token may outlast the login that creates it, so it counts for the same former passwords as that login.
    pub(super) fn inherit_former_setters(&mut self, token: &TokenRecord) -> Result<(), StateError> {
        let Some(creator) = self.origin.and_then(|origin| origin.token.as_deref()) else { return Ok(()) };
        let key = keys::maker(&token.user);
        let Some(mut record) = self.table.get::<MakerRecord>(&key)? else { return Ok(()) };
        for ids in record.former_setters.values_mut() {
            if ids.contains(creator) {
                ids.insert(token.id.clone());
            }
        }
        self.table.put_record(&key, &record)
    }

    /// The account that causes this operation, if the cluster records that.
    pub(super) fn maker(&self) -> Option<String> {
        if self.view.version < versions::PROVIDER_LOGINS {
            return None;
        }
        self.origin?.account().map(str::to_owned)
    }

    fn map(&mut self, claim: &Claim, groups: &[String], is_admin: bool) -> Result<Outcome, StateError> {
        let known = self.table.keys(keys::GROUPS)?;
        if let Some(unknown) = groups.iter().find(|group| !known.contains(&keys::group(group))) {
            return Ok(Outcome::Refused(format!("there is no group {unknown}")));
        }
        let before: Option<MappingRecord> = self.table.get(&keys::mapping(claim))?;
        let mapping = MappingRecord {
            claim: claim.clone(),
            groups: groups.to_vec(),
            is_admin,
            bound_to: before.and_then(|before| before.bound_to),
            set_by: self.maker().unwrap_or_default(),
        };
        self.table.put_record(&keys::mapping(claim), &mapping)?;
        self.unbind_mapping(claim)?;
        self.update_people_with(claim)?;
        Ok(Outcome::Done)
    }

    fn unmap(&mut self, claim: &Claim) -> Result<Outcome, StateError> {
        if !self.table.remove(&keys::mapping(claim))? {
            return Ok(Outcome::NotFound);
        }
        self.unbind_mapping(claim)?;
        self.update_people_with(claim)?;
        Ok(Outcome::Done)
    }

    /// Binds all mappings that have no provider yet.
    fn bind_mappings(&mut self, issuer: &str) -> Result<(), StateError> {
        if self.view.version < versions::NARROW_CREDENTIALS {
            return Ok(());
        }
        for mapping in self.mappings()? {
            let key = keys::mapping_issuer(&mapping.claim);
            if !self.table.contains(&key)? {
                self.table.put_record(&key, &issuer)?;
            }
        }
        Ok(())
    }

    /// Writes nothing for an unbound mapping, so entries of released servers keep their hashes.
    fn unbind_mapping(&mut self, claim: &Claim) -> Result<(), StateError> {
        let key = keys::mapping_issuer(claim);
        if self.table.contains(&key)? {
            self.table.remove(&key)?;
        }
        Ok(())
    }

    fn log_in(&mut self, login: &ProviderLogin) -> Result<Outcome, StateError> {
        let person = &login.person;
        for (_, known) in self.table.scan::<PersonRecord>(keys::PEOPLE)? {
            let is_same_person = known.is(&person.issuer, &person.subject);
            let is_same_account = known.account == person.account;
            if is_same_person != is_same_account {
                return Ok(Outcome::Refused("a concurrent login has taken the name of the account".into()));
            }
        }
        let mappings = self.mappings_of(person)?;
        if mappings.is_empty() {
            return Ok(Outcome::Refused("no mapping admits this person any more".into()));
        }
        for mapping in mappings.into_iter().filter(|mapping| matches!(mapping.claim, Claim::Mail(_))) {
            let bound = MappingRecord { bound_to: Some(person.account.clone()), ..mapping };
            self.table.put_record(&keys::mapping(&bound.claim), &bound)?;
        }
        self.bind_mappings(&person.issuer)?;
        let before: Option<UserRecord> = self.table.get(&keys::user(&person.account))?;
        let user = UserRecord {
            name: person.account.clone(),
            password_hash: String::new(),
            role: Role::Reader,
            full_name: login.full_name.clone(),
            email: login.email.clone(),
            created_time_ms: before.map_or(self.proposal.time_ms, |before| before.created_time_ms),
            // It never changes, so that a login leaves the person's other sessions valid.
            generation: 0,
        };
        self.table.put_record(&keys::user(&user.name), &user)?;
        self.update_person(person.clone())?;
        self.put_token(&login.token)
    }

    fn exclude(&mut self, account: &str) -> Result<Outcome, StateError> {
        let Some(person) = self.table.get::<PersonRecord>(&keys::person(account))? else {
            return Ok(Outcome::NotFound);
        };
        self.update_person(PersonRecord { claims: Vec::new(), ..person })?;
        Ok(Outcome::Done)
    }

    fn update_people_with(&mut self, claim: &Claim) -> Result<(), StateError> {
        for (_, person) in self.table.scan::<PersonRecord>(keys::PEOPLE)? {
            if person.claims.contains(claim) {
                self.update_person(person)?;
            }
        }
        Ok(())
    }

    /// Stores a person, and gives the account the permissions that follow from the mappings.
    fn update_person(&mut self, mut person: PersonRecord) -> Result<(), StateError> {
        let mappings = self.mappings_of(&person)?;
        // A later mapping of the same claim needs a new login: the provider may say something else by then.
        person.claims = mappings.iter().map(|mapping| mapping.claim.clone()).collect();
        let name = &person.account;
        self.table.put_record(&keys::person(name), &person)?;
        let Some(user) = self.table.get::<UserRecord>(&keys::user(name))? else { return Ok(()) };
        let (role, account) = permissions_of(&mappings);
        self.table.put_record(&keys::user(name), &UserRecord { role, ..user })?;
        self.table.put_record(&keys::account(name), &account)?;
        if role != Role::Admin {
            self.end_join_tokens(name)?;
        }
        if mappings.is_empty() {
            self.end_logins(name)?;
            self.table.remove(&keys::auditor(name))?;
        }
        self.accounts_changed()
    }

    fn end_logins(&mut self, account: &str) -> Result<(), StateError> {
        for (_, token) in self.table.scan::<TokenRecord>(keys::TOKENS)? {
            if token.user == account {
                self.delete_token(&token.id)?;
            }
        }
        Ok(())
    }

    fn mappings(&self) -> Result<Vec<MappingRecord>, StateError> {
        Ok(self.table.scan(keys::MAPPINGS)?.into_iter().map(|(_, mapping)| mapping).collect())
    }

    fn mappings_of(&self, person: &PersonRecord) -> Result<Vec<MappingRecord>, StateError> {
        let mut mappings = self.mappings()?;
        mappings.retain(|mapping| mapping.admits(&person.account, &person.claims));
        Ok(mappings)
    }
}

/// A person who is no administrator may do nothing beside what the groups allow.
fn permissions_of(mappings: &[MappingRecord]) -> (Role, AccountRecord) {
    let groups: BTreeSet<&String> = mappings.iter().flat_map(|mapping| &mapping.groups).collect();
    let groups = groups.into_iter().cloned().collect();
    if mappings.iter().any(|mapping| mapping.is_admin) {
        return (Role::Admin, AccountRecord { limits: Limits::default(), groups });
    }
    let limits = Limits { paths: vec![NO_FILES.to_owned()], ..Limits::default() };
    (Role::Reader, AccountRecord { limits, groups })
}
