//! One edit: whether a text has it, how it is applied, and how it is undone.
//!
//! Invariant: applying a rule that holds changes nothing.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use config_documents::schema::values::Pattern;
use serde::{Deserialize, Serialize};

use super::LineError;
use super::text::{Line, Text};

/// An edit, with the text of its block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rule {
    pub(crate) name: String,
    pub(crate) goal: Goal,
    pub(crate) before: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    Line { line: String, matching: Option<String> },
    NoLines { matching: String },
    Block { lines: Vec<String> },
}

/// What applying a rule has done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Undo {
    Nothing,
    /// `has_ended_file`: the line before had no line break.
    Added {
        has_ended_file: bool,
    },
    /// `occurrences` count the lines that equal the rule's.
    Replaced {
        former: String,
        occurrences: Vec<usize>,
    },
    Removed(Vec<RemovedLine>),
}

/// A removed line, with what helps to find its place after other changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovedLine {
    line: Line,
    index: usize,
    previous: Option<String>,
    /// The next line that has stayed.
    next: Option<String>,
}

impl Rule {
    pub(crate) fn holds(&self, text: &Text) -> Result<bool, LineError> {
        Ok(match &self.goal {
            Goal::Line { line, matching } => {
                !text.find(line).is_empty() && self.rivals(text, line, matching.as_deref())?.is_empty()
            }
            Goal::NoLines { matching } => self.matches(text, matching)?.is_empty(),
            Goal::Block { lines } => self.block_in(text).ok().flatten().is_some_and(|block| {
                text.lines[block.start() + 1..*block.end()].iter().map(|line| &line.text).eq(lines)
            }),
        })
    }

    /// `vacated` is the index at which the earlier version of the edit had added its lines.
    pub(super) fn apply(&self, text: &mut Text, vacated: Option<usize>) -> Result<Undo, LineError> {
        match &self.goal {
            Goal::Line { line, matching } => self.set_line(text, line, matching.as_deref(), vacated),
            Goal::NoLines { matching } => {
                let indexes = self.matches(text, matching)?;
                Ok(remove(text, &indexes))
            }
            Goal::Block { lines } => self.set_block(text, lines, vacated),
        }
    }

    /// Applies it again after its lines were changed by hand. A line that was added beside its own one goes.
    pub(super) fn repair(&self, text: &mut Text) -> Result<(), LineError> {
        if let Goal::Line { line, matching } = &self.goal
            && !text.find(line).is_empty()
        {
            let rivals = self.rivals(text, line, matching.as_deref())?;
            remove(text, &rivals);
        }
        self.apply(text, None).map(drop)
    }

    /// Undoes it as far as its lines are still there. Returns the index of the lines that it had added. Idempotent, unless
    /// the file has further lines that equal the rule's.
    pub(super) fn undo(&self, text: &mut Text, undo: &Undo) -> Option<usize> {
        match (undo, &self.goal) {
            (Undo::Added { has_ended_file }, _) => {
                let added = self.added_lines(text)?;
                let index = *added.start();
                text.lines.drain(added);
                if *has_ended_file
                    && index == text.lines.len()
                    && let Some(last) = text.lines.last_mut()
                {
                    last.end.clear();
                }
                return Some(index);
            }
            (Undo::Replaced { former, occurrences }, Goal::Line { line, .. }) => {
                let found = text.find(line);
                for index in occurrences.iter().filter_map(|occurrence| found.get(*occurrence)) {
                    text.lines[*index].text.clone_from(former);
                }
            }
            (Undo::Removed(removed), _) => put_back(text, removed),
            (Undo::Nothing | Undo::Replaced { .. }, _) => {}
        }
        None
    }

    fn set_line(
        &self,
        text: &mut Text,
        line: &str,
        matching: Option<&str>,
        vacated: Option<usize>,
    ) -> Result<Undo, LineError> {
        let matches = matching.map(|pattern| self.matches(text, pattern)).transpose()?.unwrap_or_default();
        let distinct: BTreeSet<&str> = matches.iter().map(|index| text.lines[*index].text.as_str()).collect();
        if distinct.len() > 1 {
            let numbers = matches.iter().map(|index| index + 1).collect();
            return Err(LineError::Ambiguous { edit: self.name.clone(), numbers });
        }
        let Some(former) = distinct.first().filter(|former| **former != line).map(|former| (*former).to_owned()) else {
            let is_there = !text.find(line).is_empty();
            return if is_there { Ok(Undo::Nothing) } else { self.add(text, &[line.to_owned()], vacated) };
        };
        for index in &matches {
            line.clone_into(&mut text.lines[*index].text);
        }
        let own = text.find(line).into_iter().enumerate().filter(|(_, index)| matches.contains(index));
        Ok(Undo::Replaced { former, occurrences: own.map(|(occurrence, _)| occurrence).collect() })
    }

    fn set_block(&self, text: &mut Text, lines: &[String], vacated: Option<usize>) -> Result<Undo, LineError> {
        let [begin, end] = self.markers();
        if lines.contains(&begin) || lines.contains(&end) {
            return Err(LineError::MarkerInBlock { edit: self.name.clone() });
        }
        let Some(block) = self.block_in(text)? else {
            return self.add(text, &[&[begin], lines, &[end]].concat(), vacated);
        };
        if !self.holds(text)? {
            text.lines.drain(block.start() + 1..*block.end());
            text.insert(block.start() + 1, lines);
        }
        // Only an edit of this name can have written these markers.
        Ok(Undo::Added { has_ended_file: false })
    }

    fn add(&self, text: &mut Text, lines: &[String], vacated: Option<usize>) -> Result<Undo, LineError> {
        let anchors = self.before.as_deref().map(|pattern| self.matches(text, pattern)).transpose()?;
        let index = vacated.or_else(|| anchors?.first().copied()).unwrap_or(text.lines.len());
        Ok(Undo::Added { has_ended_file: text.insert(index, lines) })
    }

    fn added_lines(&self, text: &Text) -> Option<RangeInclusive<usize>> {
        match &self.goal {
            Goal::Line { line, .. } => text.find(line).first().map(|index| *index..=*index),
            Goal::Block { .. } => self.block_in(text).ok()?,
            Goal::NoLines { .. } => None,
        }
    }

    fn markers(&self) -> [String; 2] {
        ["BEGIN", "END"].map(|word| format!("# {word} eccluster {}", self.name))
    }

    /// Returns the lines of its block, with both markers.
    fn block_in(&self, text: &Text) -> Result<Option<RangeInclusive<usize>>, LineError> {
        let [begins, ends] = self.markers().map(|marker| text.find(&marker));
        match (begins.as_slice(), ends.as_slice()) {
            ([], []) => Ok(None),
            ([begin], [end]) if begin < end => Ok(Some(*begin..=*end)),
            _ => Err(LineError::BrokenBlock { edit: self.name.clone() }),
        }
    }

    /// Returns the matching lines that differ from the rule's own.
    fn rivals(&self, text: &Text, line: &str, matching: Option<&str>) -> Result<Vec<usize>, LineError> {
        let Some(pattern) = matching else { return Ok(Vec::new()) };
        let mut indexes = self.matches(text, pattern)?;
        indexes.retain(|index| text.lines[*index].text != line);
        Ok(indexes)
    }

    fn matches(&self, text: &Text, pattern: &str) -> Result<Vec<usize>, LineError> {
        let parsed = pattern.parse::<Pattern>();
        let pattern = parsed.map_err(|error| LineError::Pattern { edit: self.name.clone(), why: error.to_string() })?;
        Ok(text.indexes(|line| pattern.regex().is_match(line)))
    }
}

/// `indexes` ascend.
fn remove(text: &mut Text, indexes: &[usize]) -> Undo {
    let text_at = |index: usize| text.lines[index].text.clone();
    let mut removed = Vec::new();
    for &index in indexes {
        let previous = index.checked_sub(1).map(text_at);
        let next = (index..text.lines.len()).find(|later| indexes.binary_search(later).is_err()).map(text_at);
        removed.push(RemovedLine { line: text.lines[index].clone(), index, previous, next });
    }
    for index in indexes.iter().rev() {
        text.lines.remove(*index);
    }
    if removed.is_empty() { Undo::Nothing } else { Undo::Removed(removed) }
}

fn put_back(text: &mut Text, removed: &[RemovedLine]) {
    let mut present: Vec<String> = text.lines.iter().map(|line| line.text.clone()).collect();
    for one in removed {
        // The line has come back by other means.
        if let Some(found) = present.iter().position(|line| *line == one.line.text) {
            present.swap_remove(found);
            continue;
        }
        text.lines.insert(place_of(text, one), one.line.clone());
    }
    text.end_inner_lines();
}

/// Returns the index beside a former neighbour that is nearest to the former index.
fn place_of(text: &Text, removed: &RemovedLine) -> usize {
    let Some(previous) = &removed.previous else { return 0 };
    let distance = |index: &usize| index.abs_diff(removed.index);
    let after_previous = text.find(previous).into_iter().map(|index| index + 1).min_by_key(distance);
    let before_next = || text.find(removed.next.as_deref()?).into_iter().min_by_key(distance);
    after_previous.or_else(before_next).unwrap_or(removed.index.min(text.lines.len()))
}
