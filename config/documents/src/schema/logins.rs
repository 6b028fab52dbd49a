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

    fn has_all_rights_of(&self, other: &Self) -> bool {
        let has_keys = other.keys.iter().all(|key| self.keys.iter().any(|own| own.trim() == key.trim()));
        !self.absent && has_keys && (self.sudo || !other.sudo) && other.groups.is_subset(&self.groups)
    }
}

/// Whether a service installs such lists.
pub fn has_lists(service: &DeclaredService) -> bool {
    service.directories.iter().flat_map(|directory| &directory.destination).any(|place| place.to == DIRECTORY)
}

/// Whether a change of the lists takes an account, a key, a group or sudo from someone.
pub fn takes_access_away(before: &People, after: &People) -> bool {
    let loses_right = |(name, person): (&String, &Person)| {
        !person.absent && after.get(name).is_none_or(|later| !later.has_all_rights_of(person))
    };
    let is_locked_out = |(name, person): (&String, &Person)| person.absent && !before.contains_key(name);
    before.iter().any(loses_right) || after.iter().any(is_locked_out)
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
            assert_eq!(takes_access_away(&before, &toml::from_str(after).unwrap()), expected, "{after}");
        }
    }
}
