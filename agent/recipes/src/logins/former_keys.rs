//! The keys that an account has, and that the list lacks.

use std::collections::BTreeMap;

use agent_machine::program::print;
use config_documents::schema::logins::People;

use super::account::Account;
use super::key::Key;
use super::{Record, read_record};

/// The files that an account's keys replace.
const KEY_FILES: [&str; 2] = [".ssh/authorized_keys", ".ssh/authorized_keys2"];
const SHOWN_KEY_CHARS: usize = 12;

/// Returns the public keys that this list would remove from accounts which no list has named before, by file. The check
/// refuses a list that cannot be read.
pub(super) fn displaced_keys(list: &[u8]) -> BTreeMap<String, Vec<String>> {
    let people: People = toml::from_str(&String::from_utf8_lossy(list)).unwrap_or_default();
    let record = read_record().unwrap_or_default();
    let mut displaced = BTreeMap::new();
    // `absent` asks for the removal of all keys, and must not wait for a decision.
    for (name, person) in people.iter().filter(|(name, person)| !record.contains_key(*name) && !person.absent) {
        let Ok(Some(account)) = Account::find(name) else { continue };
        for path in KEY_FILES.map(|file| account.expand(file)) {
            let lost = match account.read_file(&path) {
                Some(present) => unlisted(&present, &person.keys),
                None => vec![format!("those in this file, which {name} cannot read")],
            };
            if !lost.is_empty() {
                displaced.insert(path.display().to_string(), lost);
            }
        }
    }
    displaced
}

/// Warns of the keys of listed people that were added by hand, and of a person's last keys. The update does not wait for
/// a decision, because a key would then delay the departure of another person.
pub(super) fn warn_of_lost_keys(people: &People, former: &People, record: &Record) {
    for (name, person) in people.iter().filter(|(name, person)| record.contains_key(*name) && !person.absent) {
        let Ok(Some(account)) = Account::find(name) else { continue };
        let mut expected = person.keys.clone();
        if let Some(before) = former.get(name).filter(|_| !person.keys.is_empty()) {
            expected.extend_from_slice(&before.keys);
        }
        for present in KEY_FILES.iter().filter_map(|file| account.read_file(&account.expand(file))) {
            for (_, key, comment) in unlisted_lines(&present, &expected) {
                // A whole RSA key is too long for a warning.
                let end = key.base64.get(key.base64.len().saturating_sub(SHOWN_KEY_CHARS)..).unwrap_or_default();
                print(&format!("warning: {name} loses a key that the list lacks: {} …{end}{comment}", key.kind));
            }
        }
    }
}

/// Options stay on the machine: a forced command may have a password.
fn unlisted(present: &str, listed: &[String]) -> Vec<String> {
    let describe = |(line, key, comment): (&str, Key<'_>, &str)| {
        if line.starts_with(key.kind) {
            format!("\"{} {}{comment}\"", key.kind, key.base64)
        } else {
            // Not ready for pasting, which would drop the key's restrictions.
            format!("the whole line with the options for {}{comment}", key.base64)
        }
    };
    unlisted_lines(present, listed).into_iter().map(describe).collect()
}

/// Returns each line with its key and its comment.
fn unlisted_lines<'a>(present: &'a str, listed: &[String]) -> Vec<(&'a str, Key<'a>, &'a str)> {
    let mut lost = Vec::new();
    for line in present.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        let key = Key::parse(line);
        let Some((start, comment)) = line.rsplit_once(key.base64) else { continue };
        // With other options, the key could do more or less than before.
        let is_same = |other: &String| {
            let other_start = other.rsplit_once(key.base64).map(|(start, _)| start.trim());
            other_start == Some(start.trim())
        };
        if key.base64.starts_with("AAAA") && !listed.iter().any(is_same) {
            lost.push((line, key, comment));
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unlisted_keys_are_lost() {
        let present =
            "# ssh-rsa AAAA0\r\nssh-rsa AAAA1 old\r\n\ncommand=\"x secret\" ssh-ed25519 AAAA2 backup\nno key here\n";
        assert_eq!(
            unlisted(present, &["ssh-rsa AAAA1 new".into(), "ssh-ed25519 AAAA2".into()]),
            ["the whole line with the options for AAAA2 backup"]
        );
    }
}
