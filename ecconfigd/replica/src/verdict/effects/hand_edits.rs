//! Which edits by hand are in the way of a new revision.

use std::collections::{BTreeMap, BTreeSet};

use config_plan::Comparison;
use config_plan::hand_edits::collisions;
use ec_wire::Mistake;

use super::Effects;
use crate::entry::{NodeName, RepoName};
use crate::error::Result;
use crate::revisions;

impl Effects<'_> {
    /// Whether any node reports an edit. It does not block.
    pub fn knows_hand_edits(self) -> bool {
        !self.state.view().edited.is_empty()
    }

    /// Returns a note for each edited file that a revision changes on one of the visible nodes.
    pub fn hand_edits(
        self,
        repo: &RepoName,
        revision: u64,
        is_visible: impl Fn(&NodeName) -> bool,
    ) -> Result<Vec<Mistake>> {
        let view = self.state.view();
        let mut edits = BTreeMap::new();
        let mut nodes = Vec::new();
        for (name, paths) in view.edited.iter().filter(|(name, _)| is_visible(name)) {
            edits.insert(name.to_string(), paths.clone());
            nodes.extend(view.nodes.get(name).filter(|node| repo.is_global() || node.subcluster == *repo));
        }

        let mut notes = Vec::new();
        for subcluster in nodes.iter().map(|node| &node.subcluster).collect::<BTreeSet<_>>() {
            let (from, to) = self.step_of(subcluster, repo, revision)?;
            let own = nodes.iter().filter(|node| node.subcluster == *subcluster);
            let comparison = Comparison {
                subcluster: subcluster.as_str(),
                nodes: &own.map(|node| view.spec(node)).collect::<Vec<_>>(),
                before: &revisions::files(&view, subcluster, &from)?,
                after: &revisions::files(&view, subcluster, &to)?,
                changed: &revisions::changed_paths(&view, &from, &to)?,
            };
            for note in collisions(comparison, &edits) {
                let file =
                    note.file.strip_prefix("global/").filter(|_| repo.is_global()).unwrap_or(&note.file).to_owned();
                notes.push(Mistake { repo: repo.to_string(), file, ..note.into() });
            }
        }
        Ok(notes)
    }
}
