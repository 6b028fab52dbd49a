//! Whether the listed people can really log in.
//!
//! Invariants: nothing that a person can change fails an update. No refusal blocks a revert. A person's removal is
//! refused only if no administrator could log in afterwards.

use std::collections::BTreeMap;
use std::path::Path;

use agent_core::{Cause, Discrepancy};
use agent_machine::error::{Error, Result};
use agent_machine::files;
use config_documents::schema::logins::{People, Person};

use super::account::Account;
use super::admission::{Admission, Barrier, has_expired};
use super::key::Key;
use super::list;
use super::{groups, read_record, sudo};
use crate::shared::discrepancy;
use crate::shared::sshd::Sshd;
use crate::step::Step;

/// Never reports [`Cause::Refused`]. The check refuses instead, before any key is replaced.
pub(super) fn prove(step: &Step) -> Result<Vec<Discrepancy>> {
    let people = list::read(Path::new(super::LISTS_OF_PEOPLE))?;
    let record = read_record()?;
    let mut found = Vec::new();
    let answer = Sshd::ask_if_installed();
    // Like a proof that fails, this is a warning and no finding. The rest can still be proven.
    if let Err(error) = &answer
        && step.changed.is_some()
    {
        found.push(unknown_admission(error));
    }
    let sshd = answer.unwrap_or_default();
    let mut has_sudo = BTreeMap::new();
    for name in record.keys() {
        let Ok(Some(account)) = Account::find(name) else {
            continue;
        };
        has_sudo.insert(name.as_str(), people.get(name).is_some_and(|person| person.sudo));
        found.extend(people.get(name).and_then(|person| lacking_group(name, &account, person)));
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

/// For the check: returns why the update would lock all administrators out, or what sshd would refuse of its additions.
pub(super) fn new_refusals(people: &People) -> Vec<String> {
    let Ok(former) = list::read(&files::before_update(Path::new(super::LISTS_OF_PEOPLE))) else {
        return Vec::new();
    };
    // If sshd does not answer, the proof warns of that after the reload.
    let sshd = Sshd::ask_if_installed().unwrap_or_default();
    // An account that no list has named may be the only way in so far.
    let locks_out = people.iter().any(|(name, person)| is_locked_anew(name, person, &former));
    if !admits_an_admin(sshd.as_ref(), people) && (locks_out || admits_an_admin(sshd.as_ref(), &former)) {
        let mut refusals = vec!["the lists leave no person with a usable key and sudo".to_owned()];
        for (name, person) in people.iter().filter(|(_, person)| person.is_admin()) {
            let barrier = sshd.as_ref().and_then(|sshd| any_barrier(sshd, name, person));
            let reason = ignored_key(name, person).or_else(|| barrier.map(|barrier| overridden(name, barrier)));
            refusals.extend(reason.map(|reason| reason.to_string()));
        }
        return refusals;
    }
    if locks_out || former.iter().any(|(name, before)| loses_access(before, people.get(name))) {
        return Vec::new();
    }
    refused_additions(sshd.as_ref(), &former, people)
}

/// For the recipe `openssh`: returns the listed people whom sshd shuts out.
pub(crate) fn shut_out_by(sshd: &Sshd) -> Vec<Discrepancy> {
    let people = list::read(Path::new(super::LISTS_OF_PEOPLE)).unwrap_or_default();
    if let Some(barrier) = lockout_of_all(sshd, &admins_with_valid_keys(&people)) {
        let message = format!("no listed person with sudo can log in: {}", barrier.message);
        return vec![discrepancy(Cause::Refused, "logins".to_owned(), message, barrier.remedy)];
    }
    people.iter().filter_map(|(name, person)| Some(overridden(name, any_barrier(sshd, name, person)?))).collect()
}

fn is_locked_anew(name: &str, person: &Person, former: &People) -> bool {
    let was_absent = former.get(name).is_some_and(|before| before.absent);
    person.absent && !was_absent && matches!(Account::find(name), Ok(Some(_)))
}

fn lacking_group(name: &str, account: &Account, person: &Person) -> Option<Discrepancy> {
    let group = groups::lacking(account, person).pop()?;
    let message = format!("{name} is not in the listed group {group}");
    let remedy = format!("run `gpasswd --add {name} {group}`");
    Some(discrepancy(Cause::NotLoaded, format!("groups of {name}"), message, remedy))
}

fn unknown_admission(error: &Error) -> Discrepancy {
    let text = error.to_string();
    let reason = text.lines().next_back().unwrap_or_default().trim();
    let message = format!("it is unknown whether sshd admits the listed people: {reason}");
    discrepancy(Cause::NotLoaded, "sshd".to_owned(), message, "correct what `sshd -T` reports".to_owned())
}

fn admits_an_admin(sshd: Option<&Sshd>, people: &People) -> bool {
    let admins = admins_with_valid_keys(people);
    !admins.is_empty() && sshd.is_none_or(|sshd| lockout_of_all(sshd, &admins).is_none())
}

/// Leaves out the keys that have expired or have an invalid option.
fn admins_with_valid_keys(people: &People) -> People {
    let mut admins = People::new();
    for (name, person) in people.iter().filter(|(_, person)| person.sudo) {
        let mut keys = person.keys.clone();
        keys.retain(|key| Key::parse(key).refused_option().is_none() && !has_expired(key));
        if !keys.is_empty() {
            admins.insert(name.clone(), Person { keys, ..person.clone() });
        }
    }
    admins
}

/// If all of these people are locked out, returns the barrier of one.
fn lockout_of_all(sshd: &Sshd, people: &People) -> Option<Barrier> {
    let all: Option<Vec<Barrier>> =
        people.iter().map(|(name, person)| Admission::of(sshd, name).ok()?.lockout(person)).collect();
    all?.pop()
}

fn refused_additions(sshd: Option<&Sshd>, former: &People, people: &People) -> Vec<String> {
    let unlisted = Person::default();
    let mut refusals = Vec::new();
    for (name, person) in people {
        let before = former.get(name).unwrap_or(&unlisted);
        let added: Vec<&String> = person.keys.iter().filter(|key| !before.keys.contains(key)).collect();
        if added.is_empty() {
            continue;
        }
        refusals.extend(added.iter().filter_map(|key| option_refusal(name, key)));
        if let Some(sshd) = sshd
            && refusal(sshd, name, before).is_none()
            && let Some(barrier) = refusal(sshd, name, person)
        {
            refusals.push(overridden(name, barrier).to_string());
        }
    }
    refusals
}

/// True if a person leaves, loses sudo or a group, or loses a key without getting another.
fn loses_access(before: &Person, after: Option<&Person>) -> bool {
    let Some(after) = after else { return true };
    let loses_key = before.keys.iter().any(|key| !after.keys.contains(key));
    let gains_key = after.keys.iter().any(|key| !before.keys.contains(key));
    (before.sudo && !after.sudo) || !before.groups.is_subset(&after.groups) || (loses_key && !gains_key)
}

fn refusal(sshd: &Sshd, name: &str, person: &Person) -> Option<Barrier> {
    Admission::of(sshd, name).ok()?.refusal(person)
}

/// Returns a setting that keeps at least one key of the person from working.
fn any_barrier(sshd: &Sshd, name: &str, person: &Person) -> Option<Barrier> {
    let admission = Admission::of(sshd, name).ok()?;
    let of_person = admission.lockout(person).or_else(|| admission.unread_keys(person));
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
