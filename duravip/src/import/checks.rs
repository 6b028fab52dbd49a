//! `vrrp_script` and `vrrp_track_process`, and the lines that track them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ec_wire::units::HumanDuration;

use super::commands::{command, note_keepalived};
use super::notes::Notes;
use super::syntax::Statement;
use super::values::{count, item_name, seconds};

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Check {
    pub(super) exec: Vec<String>,
    pub(super) interval: Option<HumanDuration>,
    pub(super) timeout: Option<HumanDuration>,
    pub(super) rise: Option<u32>,
    pub(super) fall: Option<u32>,
    /// With either sign, keepalived prefers the machines that pass. Zero makes the check a condition.
    pub(super) weight: u32,
    pub(super) reverse: bool,
}

#[derive(Debug, Default)]
pub(super) struct Checks {
    /// By the keyword that defines them and their name, with their place.
    defined: BTreeMap<(String, String), (Check, String)>,
    tracked: BTreeSet<(String, String)>,
    /// Those of the document. A script that is tracked with different options becomes several.
    pub(super) translated: BTreeMap<String, Check>,
}

impl Checks {
    pub(super) fn define(&mut self, statement: &Statement, dir: &Path, notes: &mut Notes) {
        let (mut check, name) = (Check::default(), notes.value(statement));
        for inner in statement.statements() {
            match inner.keyword() {
                "script" => check.exec = command(inner, name, dir, notes).unwrap_or_default(),
                "process" if inner.words.len() > 1 => {
                    check.exec = vec!["pidof".into(), notes.value(inner).into()];
                    note_keepalived(inner, name, dir, notes);
                }
                "interval" => check.interval = notes.parsed(inner, seconds),
                "timeout" => check.timeout = notes.parsed(inner, seconds),
                "rise" => check.rise = notes.parsed(inner, count),
                "fall" => check.fall = notes.parsed(inner, count),
                "weight" => check.read_options(inner, &inner.words, notes),
                _ => notes.untranslated(inner),
            }
        }
        let key = (statement.keyword().to_owned(), name.to_owned());
        if check.exec.is_empty() {
            notes.about(statement, "has no command, and is left out");
        } else if self.defined.insert(key, (check, statement.at.clone())).is_some() {
            notes.about(statement, "replaces an earlier one of this name");
        }
    }

    /// The names of the checks that `track_script` or `track_process` lists.
    pub(super) fn track(&mut self, statement: &Statement, notes: &mut Notes) -> Vec<String> {
        let kind = if statement.keyword() == "track_script" { "vrrp_script" } else { "vrrp_track_process" };
        notes.rest(statement, &statement.words[1..]);
        let mut names = Vec::new();
        for line in statement.statements() {
            let key = (kind.to_owned(), line.keyword().to_owned());
            let Some((mut check, _)) = self.defined.get(&key).cloned() else {
                notes.about(line, &format!("there is no {kind} {}", line.keyword()));
                continue;
            };
            check.read_options(line, &line.words[1..], notes);
            names.push(self.add(line.keyword(), check));
            self.tracked.insert(key);
        }
        names
    }

    /// Adds the checks that nothing tracks, for later use.
    pub(super) fn add_untracked(&mut self, notes: &mut Notes) {
        for (key, (check, at)) in std::mem::take(&mut self.defined) {
            if !self.tracked.contains(&key) {
                notes.add(format!("{at}: {}: no instance tracks it, so no address has this check", key.1));
                self.add(&key.1, check);
            }
        }
    }

    fn add(&mut self, name: &str, check: Check) -> String {
        let name = item_name(name, |name| self.translated.get(name).is_some_and(|other| *other != check));
        self.translated.insert(name.clone(), check);
        name
    }
}

impl Check {
    /// Reads `weight NUMBER [reverse|noreverse]`.
    fn read_options(&mut self, line: &Statement, mut words: &[String], notes: &mut Notes) {
        if let [keyword, number, rest @ ..] = words
            && let Some(weight) = number.parse::<i32>().ok().filter(|_| keyword == "weight")
        {
            (self.weight, words) = (weight.unsigned_abs(), rest);
            if weight != 0 {
                notes.about(
                    line,
                    "a soft check: the address moves to a node that passes it, whatever the priorities are",
                );
            }
            if let [direction, rest @ ..] = words
                && matches!(direction.as_str(), "reverse" | "noreverse")
            {
                (self.reverse, words) = (direction == "reverse", rest);
            }
            if self.reverse {
                notes.about(line, "reverse: the check passes when the command fails");
            }
        }
        notes.rest(line, words);
    }
}
