//! Finds the lines of the machine that take precedence over committed ones.
//!
//! sshd uses the first value of a keyword. The first value in a matching `Match` block replaces it. The lines of a few
//! keywords add up instead. A committed line that overrides another committed one is the operator's choice.

use std::collections::BTreeSet;
use std::path::PathBuf;

use agent_core::{Cause, Discrepancy};

use crate::shared::sshd::config::Line;
use crate::shared::sshd::{Sshd, restart_command};

/// Their lines add up, so a further line lifts a restriction.
const RESTRICTING_LISTS: [&str; 4] = ["allowusers", "allowgroups", "listenaddress", "port"];
/// Their lines add up, and each stays in effect.
const OTHER_LISTS: [&str; 6] =
    ["acceptenv", "denygroups", "denyusers", "hostcertificate", "hostkey", "persourcepenalties"];

/// Returns at most one discrepancy for each setting of a file.
pub(super) fn find(sshd: &Sshd, own: &BTreeSet<PathBuf>) -> Vec<Discrepancy> {
    let mut found: Vec<Discrepancy> = Vec::new();
    for line in sshd.config.lines.iter().filter(|line| line.is_in(own)) {
        let lines = sshd.config.lines_of(&line.setting).filter(|other| is_same_subsystem(line, other)).collect();
        let setting = Setting { sshd, own, lines };
        let Some(new) = setting.discrepancy(line) else {
            continue;
        };
        if !found.iter().any(|known| known.subject == new.subject && known.files == new.files) {
            found.push(new);
        }
    }
    found
}

/// All lines of one setting.
struct Setting<'a> {
    sshd: &'a Sshd,
    own: &'a BTreeSet<PathBuf>,
    lines: Vec<&'a Line>,
}

impl Setting<'_> {
    fn discrepancy(&self, line: &Line) -> Option<Discrepancy> {
        if !is_list(line) && self.earlier(line).any(|other| other.is_in(self.own) && covers(other, line)) {
            return None;
        }
        let mut foreign = self.lines.iter().filter(|other| !other.is_in(self.own) && other.value != line.value);
        let rival = foreign.find(|other| self.overrides(other, line))?;
        let verb = if is_list(line) && covers(rival, line) { "adds to" } else { "overrides" };
        let scope = rival.blocks.last().map(|block| format!(" for `Match {}`", block.value)).unwrap_or_default();
        let remedy = if line.is_edited && rival.file == line.file && covers(rival, line) {
            "remove that line with an edit that has only `matching`".to_owned()
        } else if !rival.blocks.is_empty() {
            format!("remove that line and run {}, or commit that file", restart_command())
        } else if rival.file.is_some() {
            format!("remove that line, and run {}", restart_command())
        } else {
            format!("remove that option from the unit or its EnvironmentFile, and run {}", restart_command())
        };
        Some(Discrepancy {
            cause: Cause::Overridden,
            subject: line.keyword.clone(),
            committed: line.value.clone(),
            files: line.file.iter().cloned().collect(),
            message: format!("{}: {}: {} {verb} it{scope}", line.origin(), line.keyword, rival.origin()),
            remedy,
        })
    }

    fn overrides(&self, rival: &Line, line: &Line) -> bool {
        if is_list(line) {
            return self.changes_list(rival, line);
        }
        if self.earlier(rival).any(|other| covers(other, rival)) {
            return false;
        }
        match (line.blocks.is_empty(), rival.blocks.is_empty()) {
            (true, true) => {
                self.sshd.settings.value(&line.setting) != self.sshd.normalized(line) && self.differ(rival, line)
            }
            (true, false) => self.differ(rival, line),
            (false, true) => false,
            (false, false) => self.precedes_block(rival, line) && self.differ(rival, line),
        }
    }

    fn changes_list(&self, rival: &Line, line: &Line) -> bool {
        let replaces = line.blocks.is_empty() && !rival.blocks.is_empty();
        if RESTRICTING_LISTS.contains(&line.setting.as_str()) {
            let committed = self.words_of(|other| other.is_in(self.own));
            return (replaces || covers(rival, line)) && rival.words().any(|word| !committed.contains(word));
        }
        let kept = self.words_of(|other| covers(other, rival));
        replaces && line.words().any(|word| !kept.contains(word))
    }

    /// True if the rival comes first, and some connection is known to match the blocks of both lines.
    fn precedes_block(&self, rival: &Line, line: &Line) -> bool {
        if !self.earlier(line).any(|other| other == rival) {
            return false;
        }
        if covers(rival, line) || covers(line, rival) {
            return true;
        }
        let mut in_effect = users_of(line).into_iter().filter_map(|user| self.sshd.settings_for(user).ok());
        in_effect.any(|settings| settings.value(&line.setting) == self.sshd.normalized(rival))
    }

    fn differ(&self, one: &Line, other: &Line) -> bool {
        self.sshd.normalized(one) != self.sshd.normalized(other)
    }

    fn earlier(&self, line: &Line) -> impl Iterator<Item = &Line> {
        self.lines.iter().copied().take_while(move |other| *other != line)
    }

    fn words_of(&self, is_wanted: impl Fn(&Line) -> bool) -> BTreeSet<&str> {
        self.lines.iter().filter(|line| is_wanted(line)).flat_map(|line| line.words()).collect()
    }
}

/// True if both lines are global, or if the blocks of `wide` match every connection that those of `narrow` match.
fn covers(wide: &Line, narrow: &Line) -> bool {
    wide.blocks.is_empty() == narrow.blocks.is_empty() && wide.criteria().is_subset(&narrow.criteria())
}

/// Returns the accounts that a line's block names, if it has no other criterion.
fn users_of(line: &Line) -> Vec<&str> {
    match Vec::from_iter(line.criteria()).as_slice() {
        [(name, users)] if name == "user" && !users.contains(['*', '?', '!']) => users.split(',').collect(),
        _ => Vec::new(),
    }
}

fn is_list(line: &Line) -> bool {
    RESTRICTING_LISTS.contains(&line.setting.as_str()) || OTHER_LISTS.contains(&line.setting.as_str())
}

/// Each subsystem is a setting of its own.
fn is_same_subsystem(one: &Line, other: &Line) -> bool {
    one.setting != "subsystem" || one.words().next() == other.words().next()
}
