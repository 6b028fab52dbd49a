//! Whether the listed people can really log in.
//!
//! Invariants: nothing that a person can change fails an update. No refusal blocks a revert or a person's removal.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use eccfg_agent_core::{Cause, Discrepancy};

use super::account::Account;
use super::admission::{Admission, Barrier, has_expired};
use super::key::Key;
use super::list::{self, People, Person};
use super::{read_record, sudo};
use crate::recipe_steps::error::Result;
use crate::recipe_steps::machine::files;
use crate::recipe_steps::openssh::Sshd;
use crate::recipe_steps::step::Step;

/// Never reports [`Cause::Refused`]. The check refuses instead, before any key is replaced.
pub(crate) fn prove(step: &Step) -> Result<Vec<Discrepancy>> {
    let people = list::read(Path::new(list::DIRECTORY))?;
    let record = read_record()?;
    // A machine need not have sshd.
    let sshd = Sshd::ask().ok();
    let mut found = Vec::new();
    let mut has_sudo = BTreeMap::new();
    for name in record.keys() {
        let Ok(Some(account)) = Account::find(name) else {
            continue;
        };
        has_sudo.insert(name.as_str(), people.get(name).is_some_and(|person| person.sudo));
        let Some(person) = people.get(name).filter(|person| !person.keys.is_empty()) else {
            continue;
        };
        found.extend(password_obstacle(name, &account, sshd.as_ref()));
        found.extend(ignored_key(name, person));
        let barrier = sshd.as_ref().and_then(|sshd| any_barrier(sshd, name, person));
        found.extend(barrier.map(|barrier| overridden(name, barrier)));
    }
    found.extend(sudo::prove(step, &has_sudo));
    Ok(found)
}

/// For the check: returns what sshd would refuse of the people and keys that the update adds.
pub(super) fn new_refusals(people: &People) -> Vec<String> {
    let Ok(former) = list::read(&files::before_update(Path::new(list::DIRECTORY))) else {
        return Vec::new();
    };
    if std::env::var_os("EC_UNDOES").is_some()
        || former.iter().any(|(name, before)| loses_access(before, people.get(name)))
    {
        return Vec::new();
    }
    let sshd = Sshd::ask().ok();
    let unlisted = Person::default();
    let mut refusals = Vec::new();
    for (name, person) in people {
        let before = former.get(name).unwrap_or(&unlisted);
        let added: Vec<&String> = person.keys.iter().filter(|key| !before.keys.contains(key)).collect();
        if added.is_empty() {
            continue;
        }
        refusals.extend(added.iter().filter_map(|key| option_refusal(name, key)));
        if let Some(sshd) = &sshd
            && refusal(sshd, name, before).is_none()
            && let Some(barrier) = refusal(sshd, name, person)
        {
            refusals.push(overridden(name, barrier).to_string());
        }
    }
    refusals
}

/// For the recipe `openssh`: returns the listed people whom its committed keywords shut out.
pub(crate) fn shut_out_by(sshd: &Sshd, step: &Step, is_committed: impl Fn(&str) -> bool) -> Vec<Discrepancy> {
    let people = list::read(Path::new(list::DIRECTORY)).unwrap_or_default();
    let mut found = Vec::new();

    let admins = people.iter().filter(|(_, person)| person.is_admin());
    let of_all_admins: Option<Vec<Barrier>> = admins.map(|(name, person)| refusal(sshd, name, person)).collect();
    if let Some(barrier) = of_all_admins.into_iter().flatten().find(|barrier| is_committed(barrier.keyword)) {
        let message = format!("no listed person with sudo can log in: {}", barrier.message);
        found.push(discrepancy(Cause::Refused, "logins".to_owned(), message, barrier.remedy));
    }

    // Outside an update, the recipe `logins` reports single people.
    if found.is_empty() && step.changed.is_some() {
        for (name, person) in &people {
            let barrier = any_barrier(sshd, name, person).filter(|barrier| is_committed(barrier.keyword));
            found.extend(barrier.map(|barrier| overridden(name, barrier)));
        }
    }
    found
}

/// True if a person leaves, loses sudo, or loses a key without getting another.
fn loses_access(before: &Person, after: Option<&Person>) -> bool {
    let Some(after) = after else { return true };
    let loses_key = before.keys.iter().any(|key| !after.keys.contains(key));
    let gains_key = after.keys.iter().any(|key| !before.keys.contains(key));
    (before.sudo && !after.sudo) || (loses_key && !gains_key)
}

fn refusal(sshd: &Sshd, name: &str, person: &Person) -> Option<Barrier> {
    Admission::of(sshd, name).ok()?.refusal(person)
}

/// Returns a setting that keeps at least one key of the person from working.
fn any_barrier(sshd: &Sshd, name: &str, person: &Person) -> Option<Barrier> {
    let admission = Admission::of(sshd, name).ok()?;
    let of_person = admission.refusal(person).or_else(|| admission.unread_keys(person));
    of_person.or_else(|| person.keys.iter().find_map(|key| admission.refused_key(key)))
}

fn option_refusal(name: &str, key: &str) -> Option<String> {
    Key::parse(key).refused_option().map(|option| format!("sshd refuses the option `{option}` in a key of {name}"))
}

fn ignored_key(name: &str, person: &Person) -> Option<Discrepancy> {
    let message = match person.keys.iter().find_map(|key| option_refusal(name, key)) {
        Some(message) => message,
        None if person.keys.iter().all(|key| has_expired(key)) => {
            format!("the keys of {name} are past their expiry-time")
        }
        None => return None,
    };
    let remedy = "correct or remove the key in the list".to_owned();
    Some(discrepancy(Cause::NotLoaded, format!("keys of {name}"), message, remedy))
}

/// The state of the password can refuse a login by key.
fn password_obstacle(name: &str, account: &Account, sshd: Option<&Sshd>) -> Option<Discrepancy> {
    let shadow = account.shadow().ok()?;
    let (state, command) = if shadow.ages_without_password() {
        ("ages, although there is none to change", "chage --maxdays -1")
    } else if shadow.is_password_expired() {
        ("has expired", "passwd")
    } else if shadow.is_locked && sshd.is_some_and(|sshd| sshd.settings.value("UsePAM") == "no") {
        ("is locked, and sshd has `UsePAM no`", "usermod --password '*'")
    } else {
        return None;
    };
    let message = format!("/etc/shadow: the password of {name} {state}, which ends logins by key too");
    Some(discrepancy(Cause::NotLoaded, format!("password of {name}"), message, format!("run `{command} {name}`")))
}

fn overridden(name: &str, barrier: Barrier) -> Discrepancy {
    discrepancy(Cause::Overridden, name.to_owned(), barrier.message, barrier.remedy)
}

fn discrepancy(cause: Cause, subject: String, message: String, remedy: String) -> Discrepancy {
    Discrepancy { cause, subject, committed: String::new(), files: BTreeSet::new(), message, remedy }
}
