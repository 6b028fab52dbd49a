//! The key `edits`: lines that a service owns in a file of the machine. This module works on texts, and does no I/O.
//!
//! One function, [`transition`], takes a text from one list of edits to another. It serves updates and their rollbacks.
//!
//! Invariants: a line that no edit owns stays as it is. No error quotes the file, which may be private.

mod rule;
#[cfg(test)]
mod tests;
mod text;

use ec_wire::name_lists::many_names;
use serde::{Deserialize, Serialize};

use self::rule::Undo;
pub(super) use self::rule::{Goal, Rule};
pub(super) use self::text::{Encoding, Text};

/// The accepted edits of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EditedFile {
    pub(super) encoding: Encoding,
    edits: Vec<Applied>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Applied {
    rule: Rule,
    undo: Undo,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LineError {
    #[error("it does not exist, and an edit creates no file")]
    Missing,
    #[error("it is a link to {0}; edit the file that the link leads to")]
    Link(String),
    #[error("it is not a text file")]
    NoText,
    #[error("it is in UTF-16 without a byte order mark")]
    Unmarked,
    #[error("it is not in UTF-8, and its encoding has no {0:?}")]
    Unencodable(char),
    #[error("`matching` of the edit {edit} fits different lines ({}); make it fit only one", listed(numbers))]
    Ambiguous { edit: String, numbers: Vec<usize> },
    #[error(
        "the comments `# BEGIN eccluster {edit}` and `# END eccluster {edit}` must each be there once, in this order"
    )]
    BrokenBlock { edit: String },
    #[error("the block of the edit {edit} contains the comments that mark it")]
    MarkerInBlock { edit: String },
    #[error("another edit of this file undoes the edit {edit}")]
    Contradicted { edit: String },
    #[error("a pattern of the edit {edit}: {why}")]
    Pattern { edit: String, why: String },
}

impl EditedFile {
    pub(super) fn rules(&self) -> Vec<Rule> {
        self.edits.iter().map(|applied| applied.rule.clone()).collect()
    }

    /// Returns the lines that the edits put into the file.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut all = Vec::new();
        for applied in &self.edits {
            match &applied.rule.goal {
                Goal::Line { line, .. } => all.push(line.clone()),
                Goal::Block { lines } => all.extend_from_slice(lines),
                Goal::NoLines { .. } => {}
            }
        }
        all
    }

    /// Returns the edits whose lines were changed by hand.
    pub(super) fn drifted(&self, text: &Text) -> Vec<&Rule> {
        self.edits.iter().map(|applied| &applied.rule).filter(|rule| rule.holds(text) != Ok(true)).collect()
    }

    /// Returns the drifted edits whose present lines a transition would overwrite.
    pub(super) fn in_the_way(&self, text: &Text, desired: &[Rule]) -> Vec<&Rule> {
        let mut drifted = self.drifted(text);
        drifted.retain(|old| match desired.iter().find(|new| new.name == old.name) {
            Some(new) => new != *old && new.holds(text) != Ok(true),
            // Only a block is removed with whatever it contains.
            None => matches!(old.goal, Goal::Block { .. }),
        });
        drifted
    }

    fn get(&self, name: &str) -> Option<&Applied> {
        self.edits.iter().find(|applied| applied.rule.name == name)
    }
}

/// Drops what was done by hand to the lines of these edits.
pub(super) fn repair(text: &mut Text, rules: &[&Rule]) -> Result<(), LineError> {
    rules.iter().try_for_each(|rule| rule.repair(text))
}

/// Takes a text from the accepted edits to the desired ones. An edit that stays the same is left alone, also if it has drifted.
pub(super) fn transition(text: &mut Text, accepted: &EditedFile, desired: &[Rule]) -> Result<EditedFile, LineError> {
    let mut left_alone: Vec<&Rule> = accepted.drifted(text);
    left_alone.retain(|rule| desired.contains(rule));

    for old in accepted.edits.iter().rev().filter(|old| desired.iter().all(|new| new.name != old.rule.name)) {
        old.rule.undo(text, &old.undo);
    }
    let mut edits = Vec::new();
    for rule in desired {
        let undo = match accepted.get(&rule.name) {
            Some(old) => replace(text, old, rule)?,
            None => rule.apply(text, None)?,
        };
        edits.push(Applied { rule: rule.clone(), undo });
    }

    // Undoing one edit may have taken a line that another one needs, or brought back one that another removes.
    for applied in edits.iter_mut().filter(|applied| !left_alone.contains(&&applied.rule)) {
        if !applied.rule.holds(text)? {
            applied.undo = joined(applied.rule.apply(text, None)?, &applied.undo);
        }
    }
    for rule in desired.iter().filter(|rule| !left_alone.contains(rule)) {
        if !rule.holds(text)? {
            return Err(LineError::Contradicted { edit: rule.name.clone() });
        }
    }
    Ok(EditedFile { encoding: text.encoding, edits })
}

/// Applies the next version of an edit.
fn replace(text: &mut Text, old: &Applied, new: &Rule) -> Result<Undo, LineError> {
    if old.rule == *new {
        return Ok(old.undo.clone());
    }
    // A change by hand was committed, so the original is still what the first version has replaced.
    if has_same_subject(&old.rule, new) && !old.rule.holds(text)? && new.holds(text)? {
        return Ok(old.undo.clone());
    }
    let vacated = old.rule.undo(text, &old.undo);
    new.apply(text, vacated.filter(|_| old.rule.before == new.before))
}

fn has_same_subject(old: &Rule, new: &Rule) -> bool {
    match (&old.goal, &new.goal) {
        (Goal::Line { matching, .. }, Goal::Line { matching: other, .. }) => matching == other,
        (Goal::Block { .. }, Goal::Block { .. }) => true,
        _ => false,
    }
}

fn joined(later: Undo, earlier: &Undo) -> Undo {
    match (later, earlier) {
        (Undo::Removed(later), Undo::Removed(earlier)) => Undo::Removed([later, earlier.clone()].concat()),
        (later, _) => later,
    }
}

fn listed(numbers: &[usize]) -> String {
    let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    many_names(&numbers.iter().map(String::as_str).collect::<Vec<_>>())
}
