//! Refuses a secret that reaches a unit through a variable or an included file.
//!
//! Invariant: only a change with a new line is refused. A node that joins, a rotation, a revert and a move bring none.

use std::collections::{BTreeMap, BTreeSet};

use super::credentials::{Precedents, content};
use super::{FilesError, Mistake};
use crate::credentials::{Unseen, secret_in_unit};
use crate::secrets::exposed_lines;
use crate::{Comparison, PlannedFile};

pub(super) struct UnitSecrets<'a> {
    comparison: Comparison<'a>,
    precedents: Precedents<'a>,
    /// Whether some changed files have a new line. Most nodes ask about the same ones.
    are_new: BTreeMap<BTreeSet<String>, bool>,
}

impl<'a> UnitSecrets<'a> {
    pub(super) fn new(comparison: Comparison<'a>, precedents: Precedents<'a>) -> Self {
        Self { comparison, precedents, are_new: BTreeMap::new() }
    }

    /// Returns the refusal of a template. `before` gave the same file before the change.
    pub(super) fn refusal(
        &mut self,
        after: &PlannedFile<'_>,
        before: Option<&PlannedFile<'_>>,
    ) -> Result<Option<Mistake>, FilesError> {
        let exposed = exposed_lines(after);
        if exposed.is_empty() || before.is_some_and(|before| exposed.is_subset(&exposed_lines(before))) {
            return Ok(None);
        }
        let source = &after.source.path;
        let changed = self.comparison.changed;
        let mut inputs = BTreeSet::from_iter(after.tree.inputs_among(source, changed));
        inputs.extend(changed.get(source).cloned());
        Ok(self.have_new_line(inputs)?.then(|| secret_in_unit(source)))
    }

    fn have_new_line(&mut self, paths: BTreeSet<String>) -> Result<bool, FilesError> {
        if let Some(known) = self.are_new.get(&paths) {
            return Ok(*known);
        }
        let mut unseen = Unseen::default();
        for path in &paths {
            unseen.insert_expressions(path, &content(self.comparison.after, path)?);
        }
        self.precedents.search(&mut unseen)?;
        self.are_new.insert(paths, !unseen.is_empty());
        Ok(!unseen.is_empty())
    }
}
