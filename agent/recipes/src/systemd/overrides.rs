//! Finds the committed settings of a unit that a drop-in of the machine replaces, as after `systemctl edit`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use agent_core::{Cause, Discrepancy};

use super::settings::Setting;

/// The beginnings of keys that have one value. Any other key may be a list, to which a later line only adds.
const SINGLE: [&str; 21] = [
    "User",
    "Group",
    "DynamicUser",
    "Type",
    "RestartSec",
    "Timeout",
    "Limit",
    "Memory",
    "CPUQuota",
    "CPUWeight",
    "IOWeight",
    "TasksMax",
    "Nice",
    "OOM",
    "UMask",
    "WorkingDirectory",
    "Protect",
    "Private",
    "NoNewPrivileges",
    "StandardOutput",
    "Kill",
];

/// `settings` are those of one unit, in the order in which systemd applies them.
pub(super) fn find(unit: &str, settings: &[Setting], installed: &BTreeSet<PathBuf>) -> Vec<Discrepancy> {
    let mut found = Vec::new();
    for (at, own) in settings.iter().enumerate() {
        if !installed.contains(&own.file) || own.value.is_empty() {
            continue;
        }
        let later: Vec<&Setting> =
            settings[at + 1..].iter().filter(|other| other.section == own.section && other.key == own.key).collect();
        let Some(other) =
            later.iter().rev().take_while(|other| other.value != own.value).find(|other| replaces(other, own))
        else {
            continue;
        };
        if installed.contains(&other.file) {
            continue;
        }
        let Setting { key, file, line, .. } = own;
        found.push(Discrepancy {
            cause: Cause::Overridden,
            subject: format!("{unit}:{key}"),
            committed: own.value.clone(),
            files: BTreeSet::from([file.clone()]),
            message: format!("{}:{line}: {key}: {}:{} overrides it", file.display(), other.file.display(), other.line),
            remedy: format!("remove it there, and run `systemctl daemon-reload; systemctl try-restart {unit}`"),
        });
    }
    found
}

/// Both have the same key, and different values.
fn replaces(later: &Setting, own: &Setting) -> bool {
    if later.value.is_empty() {
        // Dependencies cannot be reset.
        return own.section != "Unit";
    }
    if own.key == "Environment" {
        let own = variables(own);
        return variables(later).iter().any(|new| own.iter().any(|old| old.0 == new.0 && old.1 != new.1));
    }
    own.key == "Restart" || SINGLE.iter().any(|start| own.key.starts_with(start))
}

/// Returns the names and values of an `Environment`.
fn variables(setting: &Setting) -> Vec<(String, String)> {
    let mut words = vec![String::new()];
    let mut quote = None;
    for letter in setting.value.chars() {
        match letter {
            '"' | '\'' if quote.is_none() => quote = Some(letter),
            _ if quote == Some(letter) => quote = None,
            ' ' | '\t' if quote.is_none() => words.push(String::new()),
            _ => words.last_mut().expect("the list begins with a word").push(letter),
        }
    }
    words.iter().filter_map(|word| word.split_once('=')).map(|(name, value)| (name.into(), value.into())).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::settings::parse;
    use super::*;

    #[test]
    fn only_a_replaced_value_is_overridden() {
        for (own, other, is_overridden) in [
            ("User=app", "User=root", true),
            ("User=app", "User = app", false),
            ("ExecStart=a", "ExecStart=\nExecStart=b", true),
            ("ExecStart=a \\\n -v", "ExecStart=\nExecStart=a -v", false),
            ("ExecStartPre=a", "ExecStartPre=b", false),
            ("Environment=A=1 B=2", "Environment=\"B=2 3\"", true),
            ("Environment=A=1 B=2", "Environment='B=2' \"C=x A=2\"", false),
        ] {
            let mut settings = parse(Path::new("own"), &format!("[Service]\n{own}"));
            settings.extend(parse(Path::new("other"), &format!("[Service]\n{other}")));
            assert_eq!(find("a", &settings, &["own".into()].into()).len(), usize::from(is_overridden), "{other}");
            assert_eq!(find("a", &settings, &["own".into(), "other".into()].into()), []);
        }
    }
}
