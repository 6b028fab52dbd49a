//! The Unix groups that a list gives to a person.
//!
//! Invariants: only a group that a list has named for the person is touched. No group is created, because its name may be
//! misspelt, or belong to a package that this machine lacks.

use std::collections::{BTreeMap, BTreeSet};

use agent_machine::error::Result;
use agent_machine::program::{attempt, print, run};
use config_documents::schema::logins::Person;
use serde::{Deserialize, Serialize};

use super::account::{Account, is_group, is_listed_in};
use crate::step::Step;

/// Their members can become root without sudo.
const ROOT_GROUPS: [&str; 7] = ["root", "disk", "shadow", "docker", "lxd", "incus-admin", "libvirt"];

/// The groups that a list has named for one person, by name.
pub(super) type Memberships = BTreeMap<String, Membership>;

#[derive(Serialize, Deserialize)]
pub(super) struct Membership {
    /// The person was in the group before the list named it.
    was_member: bool,
    /// The revision that has named it.
    since: u64,
}

/// Notes the groups that the list names anew. The caller stores the record before it calls [`join`].
pub(super) fn record(name: &str, person: &Person, memberships: &mut Memberships, step: &Step) {
    for group in &person.groups {
        if memberships.contains_key(group) {
            continue;
        }
        memberships.insert(group.clone(), Membership { was_member: is_listed_in(group, name), since: step.revision });
        if !is_group(group) {
            print(&format!("warning: {name} is not in {group}, because this machine has no such group"));
        } else if !person.sudo && ROOT_GROUPS.contains(&group.as_str()) {
            print(&format!("warning: {name} has no sudo, but can become root through the group {group}"));
        }
    }
}

/// A failure must not roll a departure back. The proof names the group.
pub(super) fn join(name: &str, account: &Account, person: &Person) {
    for group in lacking(account, person) {
        let _ = attempt(&["gpasswd", "--add", name, &group]);
    }
}

/// Ends the memberships that the list no longer names. Undoing the commit that named one leaves it as it was before.
pub(super) fn leave(name: &str, listed: &BTreeSet<String>, memberships: &mut Memberships, step: &Step) -> Result {
    for (group, membership) in memberships.iter().filter(|(group, _)| !listed.contains(*group)) {
        let is_undone = step.undoes.is_some_and(|after| membership.since > after);
        let stays = is_undone && membership.was_member;
        if !stays && is_listed_in(group, name) {
            run(&["gpasswd", "--delete", name, group])?;
        }
    }
    memberships.retain(|group, _| listed.contains(group));
    Ok(())
}

/// Returns the listed groups that the machine has, and that the account is not in.
pub(super) fn lacking(account: &Account, person: &Person) -> Vec<String> {
    let present = account.groups();
    person.groups.iter().filter(|group| is_group(group) && !present.contains(group)).cloned().collect()
}

/// Returns the groups that an account is going to have. Empty if they are unknown.
pub(super) fn after_reload(name: &str, account: Option<&Account>, person: &Person) -> Vec<String> {
    let mut groups = account.map_or_else(|| Account::first_groups(name), Account::groups);
    if groups.is_empty() {
        return groups;
    }
    let record = super::read_record().unwrap_or_default();
    if let Some(given) = record.get(name) {
        groups.retain(|group| !given.groups.contains_key(group) || !is_listed_in(group, name));
    }
    groups.extend(person.groups.iter().filter(|group| is_group(group)).cloned());
    groups
}
