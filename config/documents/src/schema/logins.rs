//! The lists of people that the recipe `logins` installs.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::spec::DeclaredService;
use serde::Deserialize;

pub const DIRECTORY: &str = "/etc/logins";

/// By the names of their accounts.
pub type People = BTreeMap<String, Person>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Person {
    /// Lines of `authorized_keys`.
    pub keys: Vec<String>,
    pub sudo: bool,
    pub groups: BTreeSet<String>,
    /// The account is locked where it exists, whatever the other keys say.
    pub absent: bool,
}

impl Person {
    pub fn is_admin(&self) -> bool {
        self.sudo && !self.keys.is_empty()
    }

    pub fn authorized_keys(&self) -> String {
        self.keys.iter().map(|key| format!("{}\n", key.trim())).collect()
    }

    fn rights(&self) -> BTreeSet<Right> {
        let mut rights = BTreeSet::new();
        if self.absent {
            return rights;
        }
        rights.insert(Right::Account);
        if self.sudo {
            rights.insert(Right::Sudo);
        }
        rights.extend(self.keys.iter().map(|key| Right::Key(key.trim().to_owned())));
        rights.extend(self.groups.iter().cloned().map(Right::Group));
        rights
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    Account,
    Sudo,
    Key(String),
    Group(String),
}

/// Rights with the names of their people.
pub type Rights = BTreeSet<(String, Right)>;

/// Whether a service installs such lists.
pub fn has_lists(service: &DeclaredService) -> bool {
    service.directories.iter().flat_map(|directory| &directory.destination).any(|place| place.to == DIRECTORY)
}

/// Returns the rights that a change of the lists takes away.
pub fn lost_rights(before: &People, after: &People) -> Rights {
    let mut lost = Rights::new();
    for (name, person) in before {
        let kept = after.get(name).map(Person::rights).unwrap_or_default();
        lost.extend(person.rights().difference(&kept).map(|right| (name.clone(), right.clone())));
    }
    // The machine may have such an account.
    let locked_out = after.iter().filter(|(name, person)| person.absent && !before.contains_key(*name));
    lost.extend(locked_out.map(|(name, _)| (name.clone(), Right::Account)));
    lost
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_lost_right_takes_access_away() {
        let before: People = toml::from_str("bob = { keys = ['k'], sudo = true, groups = ['adm'] }").unwrap();
        for (after, expected) in [
            ("bob = { keys = ['l', ' k'], sudo = true, groups = ['adm', 'www'] }\neve = { sudo = true }", false),
            ("", true),
            ("bob = { keys = ['l'], sudo = true, groups = ['adm'] }", true),
            ("bob = { keys = ['k'], groups = ['adm'] }", true),
            ("bob = { keys = ['k'], sudo = true }", true),
            ("bob = { keys = ['k'], sudo = true, groups = ['adm'], absent = true }", true),
            ("bob = { keys = ['k'], sudo = true, groups = ['adm'] }\neve = { absent = true }", true),
        ] {
            assert_eq!(!lost_rights(&before, &toml::from_str(after).unwrap()).is_empty(), expected, "{after}");
        }
    }
}
