//! Reading the records of people and mappings.

use super::db::{State, StateError};
use super::keys;
use crate::entry::{Claim, MakerRecord, MappingRecord, PersonRecord};

impl State {
    pub(crate) fn people(&self) -> Result<Vec<PersonRecord>, StateError> {
        self.scan(keys::PEOPLE)
    }

    pub(crate) fn mappings(&self) -> Result<Vec<MappingRecord>, StateError> {
        self.scan(keys::MAPPINGS)
    }

    pub(crate) fn mapping_issuer(&self, claim: &Claim) -> Result<Option<String>, StateError> {
        self.get(&keys::mapping_issuer(claim))
    }

    pub(crate) fn password_accounts(&self) -> Result<Option<Vec<String>>, StateError> {
        self.get(keys::PASSWORD_ACCOUNTS)
    }

    pub(crate) fn makers(&self) -> Result<Vec<MakerRecord>, StateError> {
        self.scan(keys::MAKERS)
    }
}
