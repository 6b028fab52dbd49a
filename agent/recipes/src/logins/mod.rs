//! People's accounts with their keys, groups and sudo.
//!
//! Invariants: only an account that a list has named is touched, and none of the system. No account or home is deleted.
//! One that leaves the list is locked, unless that undoes the commit which has listed it: then it is as it was before.
//! An `absent` account is locked in the same way, and is never created.

mod account;
mod admission;
mod former_keys;
mod groups;
mod key;
mod list;
mod pam;
mod proof;
mod sudo;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use agent_core::{Discrepancy, RecipeProperties};
use agent_machine::error::{Error, Result, fail, fail_on};
use agent_machine::files::before_update;
use agent_machine::program::{print, run_with_input};
pub use config_documents::schema::logins::DIRECTORY as LISTS_OF_PEOPLE;
use config_documents::schema::logins::{People, Person};
use ec_daemon::os::files;
use serde::{Deserialize, Serialize};

use self::account::{ADMIN_GROUPS, Access, Account, is_group};
pub(crate) use self::proof::shut_out_by;
use crate::recipe::Recipe;
use crate::step::{Kind, Step};

const RECORD: &str = "/var/lib/eccluster/logins.json";
const SUDOERS: &str = "/etc/sudoers.d/eccluster-logins";

/// The accounts that a list has named, by name.
type Record = BTreeMap<String, Given>;

#[derive(Serialize, Deserialize)]
struct Given {
    /// What it had before it was listed.
    former: Access,
    /// The revision that has listed it.
    since: u64,
    /// It has left the list, and is locked.
    has_left: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    groups: groups::Memberships,
}

pub(crate) struct Logins;

impl Recipe for Logins {
    fn properties(&self) -> RecipeProperties {
        RecipeProperties { health_depends_on_users: true, ..RecipeProperties::default() }
    }

    fn check(&self, step: &Step) -> Result {
        let people = list::read(Path::new(super::LISTS_OF_PEOPLE))?;
        for (name, person) in &people {
            Account::find(name)?;
            for key in &person.keys {
                // A machine without ssh-keygen has no sshd yet.
                if let Err(Error::Service(_)) = run_with_input(&["ssh-keygen", "-l", "-f", "-"], key.trim()) {
                    return fail(format!("{name} has an invalid public key"));
                }
            }
        }
        if !people.values().any(Person::is_admin) {
            return fail("the lists leave no person with a key and sudo");
        }
        let record = read_record()?;
        let former = list::read(&before_update(Path::new(super::LISTS_OF_PEOPLE))).unwrap_or_default();
        warn_of_lost_sudo(&people, &record)?;
        former_keys::warn_of_lost_keys(&people, &former, &record);
        if step.undoes.is_some() {
            return Ok(());
        }
        warn_of_unknown(&people, &former);
        fail_on(proof::new_refusals(&people))
    }

    fn reload(&self, step: &Step) -> Result {
        let people = list::read(Path::new(super::LISTS_OF_PEOPLE))?;
        let mut record = read_record()?;
        write_sudoers(&people)?;
        // Departures first, so that no failure with another account delays them.
        let leaving: Vec<String> = record.keys().filter(|name| !people.contains_key(*name)).cloned().collect();
        for name in leaving {
            dismiss(&name, &mut record, step)?;
        }
        let (absent, present): (Vec<_>, Vec<_>) = people.iter().partition(|(_, person)| person.absent);
        for (name, person) in absent.into_iter().chain(present) {
            follow_list(name, person, &mut record, step)?;
        }
        Ok(())
    }

    fn probe(&self, step: &Step) -> Result {
        let people = list::read(Path::new(super::LISTS_OF_PEOPLE))?;
        let mut differences = Vec::new();
        for name in people.iter().filter(|(_, person)| person.absent).map(|(name, _)| name) {
            let Some(account) = Account::find(name)? else { continue };
            if account.access(&account.shadow()?)?.expiry != Access::none().expiry {
                differences.push(not_locked(name, "is listed as absent"));
            }
        }
        for (name, given) in read_record()? {
            let person = people.get(&name);
            if person.is_some_and(|person| person.absent) {
                continue;
            }
            let Some(account) = Account::find(&name)? else {
                if person.is_some() {
                    differences.push(format!("{name} has no account"));
                }
                continue;
            };
            let shadow = account.shadow()?;
            let access = account.access(&shadow)?;
            let Some(person) = person else {
                if access.expiry != Access::none().expiry {
                    differences.push(not_locked(&name, "has left the list"));
                }
                continue;
            };
            if step.kind == Kind::Health {
                differences.extend(account.obstacle(&shadow).map(|obstacle| format!("{name} {obstacle}")));
            }
            let wanted = access_of(person, &given);
            if access.expiry != wanted.expiry || access.admin_groups != wanted.admin_groups {
                differences.push(format!("the expiry or the groups of {name} differ from the list"));
            } else if access.keys != wanted.keys && step.kind == Kind::Health {
                differences.push(format!("the keys in the home of {name} differ from the list"));
            }
        }
        fail_on(differences)
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        proof::prove(step)
    }

    fn lists_people(&self) -> bool {
        true
    }

    fn displaced_keys(&self, list: &[u8]) -> BTreeMap<String, Vec<String>> {
        former_keys::displaced_keys(list)
    }
}

/// A misspelt name locks no account. Only the update that lists it says so, because most machines may lack the account.
fn warn_of_unknown(people: &People, former: &People) {
    for (name, person) in people {
        if person.absent && !former.contains_key(name) && matches!(Account::find(name), Ok(None)) {
            print(&format!("warning: {name} is not locked out, because this machine has no such account"));
        }
    }
}

/// The check does this, so that `eccfg try` warns before the commit.
fn warn_of_lost_sudo(people: &People, record: &Record) -> Result {
    for (name, person) in people {
        let is_listed = record.get(name).is_some_and(|given| !given.has_left);
        if is_listed || person.sudo || person.absent {
            continue;
        }
        let Some(account) = Account::find(name)? else { continue };
        let groups = account.access(&account.shadow()?)?.admin_groups;
        if !groups.is_empty() {
            print(&format!("warning: {name} leaves {}, because the list lacks `sudo = true`", groups.join(" and ")));
        }
    }
    Ok(())
}

/// Only a change of the lists runs the reload again, so the message has the command.
fn not_locked(name: &str, state: &str) -> String {
    format!("{name} {state}, and is not locked; run `chage --expiredate {} {name}`", Access::none().expiry)
}

fn follow_list(name: &str, person: &Person, record: &mut Record, step: &Step) -> Result {
    let account = Account::find(name)?;
    if person.absent && account.is_none() {
        return Ok(());
    }
    // Undoing a departure lists nobody anew.
    let is_known = record.get(name).is_some_and(|given| !given.has_left || step.undoes.is_some());
    if !is_known {
        let former = match &account {
            Some(account) => account.access(&account.shadow()?)?,
            None => Access::none(),
        };
        record
            .insert(name.to_owned(), Given { former, since: step.revision, has_left: false, groups: BTreeMap::new() });
    }
    let given = record.get_mut(name).expect("it was known, or has just been inserted");
    given.has_left = false;
    groups::leave(name, &person.groups, &mut given.groups, step)?;
    groups::record(name, person, &mut given.groups, step);
    store(record)?;

    let account = account.map_or_else(|| Account::create(name), Ok)?;
    if !person.absent {
        // A failure must not roll a departure back. The proof names the account.
        let _ = account.stop_ageing();
        if let Some(obstacle) = account.obstacle(&account.shadow()?) {
            print(&format!("warning: {name} {obstacle}"));
        }
    }
    groups::join(name, &account, person);
    account.set_access(&access_of(person, &record[name]))
}

fn dismiss(name: &str, record: &mut Record, step: &Step) -> Result {
    let given = record.get_mut(name).expect("only recorded accounts leave");
    groups::leave(name, &BTreeSet::new(), &mut given.groups, step)?;
    let is_undone = !given.has_left && step.undoes.is_some_and(|after| given.since > after);
    let access = if is_undone { given.former.clone() } else { Access::none() };
    if let Some(account) = Account::find(name)? {
        account.set_access(&access)?;
    }
    if access == Access::none() {
        record.entry(name.to_owned()).and_modify(|given| given.has_left = true);
    } else {
        record.remove(name);
    }
    store(record)
}

/// A person with sudo keeps the groups that gave it before.
fn access_of(person: &Person, given: &Given) -> Access {
    if person.absent {
        return Access::none();
    }
    let mut admin_groups = Vec::new();
    for group in ADMIN_GROUPS.map(str::to_owned) {
        let is_listed = person.groups.contains(&group) && is_group(&group);
        if person.sudo && (is_listed || given.former.admin_groups.contains(&group)) {
            admin_groups.push(group);
        }
    }
    Access { keys: person.authorized_keys(), expiry: String::new(), admin_groups }
}

/// The accounts have no passwords, so sudo asks for none.
fn sudo_rule(name: &str) -> String {
    format!("{name} ALL=(ALL:ALL) NOPASSWD: ALL")
}

fn write_sudoers(people: &People) -> Result {
    let admins = people.iter().filter(|(_, person)| person.sudo);
    let text: String = admins.map(|(name, _)| sudo_rule(name) + "\n").collect();
    if text.is_empty() {
        // A machine without sudo lacks the directory.
        return if Path::new(SUDOERS).exists() { Ok(files::remove(Path::new(SUDOERS))?) } else { Ok(()) };
    }
    write(Path::new(SUDOERS), text.as_bytes(), 0o440)
}

fn read_record() -> Result<Record> {
    match std::fs::read(RECORD) {
        Ok(text) => serde_json::from_slice(&text).map_err(|error| Error::file("read", Path::new(RECORD), error.into())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Record::new()),
        Err(error) => Err(Error::file("read", Path::new(RECORD), error)),
    }
}

fn store(record: &Record) -> Result {
    write(Path::new(RECORD), &serde_json::to_vec_pretty(record).expect("its keys are strings"), 0o600)
}

fn write(path: &Path, data: &[u8], mode: u32) -> Result {
    files::create_dirs(path.parent().unwrap_or(Path::new("/")), 0o755)?;
    Ok(files::write_atomic(path, data, mode)?)
}
