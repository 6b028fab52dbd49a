//! Which commits cannot have caused a service's failure, because the node overrides their files.
//!
//! One update can bring a commit to a shared file, and a later commit that gives the node its own version of that file.
//! Both change the node's plan, but the service loads only the second. In doubt, a commit stays a suspect.

use std::collections::BTreeSet;

use config_documents::{Files, Overlay};
use config_plan::{Change, NodeSpec};
use ec_wire::changes::CommitEffect;

use super::changes;
use super::trees::{self, Heads};
use crate::entry::NodeRecord;
use crate::error::Result;
use crate::state::{State, View};

/// An update in which a service has failed on a node.
pub(crate) struct FailedUpdate<'a> {
    pub(crate) node: &'a NodeRecord,
    pub(crate) service: &'a str,
    pub(crate) from: &'a Heads,
    pub(crate) to: &'a Heads,
}

impl FailedUpdate<'_> {
    /// Returns those of the update's `effects` that change the service. If one overrides all others, returns only that
    /// one. Blocks.
    pub(crate) fn suspects(&self, state: &State, view: &View, effects: &[CommitEffect]) -> Result<Vec<CommitEffect>> {
        let all: Vec<_> = effects.iter().filter(|effect| effect.services.contains(self.service)).cloned().collect();
        if all.len() < 2 {
            return Ok(all);
        }
        let spec = view.spec(self.node);
        let first_tree = trees::files(view, &self.node.subcluster, self.from)?;
        let last_tree = trees::files(view, &self.node.subcluster, self.to)?;

        let mut effective = Vec::new();
        let mut effective_paths = BTreeSet::new();
        let mut overridden_paths = BTreeSet::new();
        let commits = changes::commits(state, view, self.from, self.to)?.unwrap_or_default();
        for commit in commits.iter().filter(|commit| !commit.is_cancelled()) {
            let Some(effect) = all.iter().find(|effect| effect.parts == commit.parts) else { continue };
            let paths = trees::changed_paths(view, &commit.before, &commit.after)?;
            let before = trees::files(view, &self.node.subcluster, &commit.before)?;
            if self.would_change(&spec, &last_tree, before, &paths) {
                effective.push(effect.clone());
                effective_paths.extend(paths);
            } else {
                overridden_paths.extend(paths);
            }
        }

        // The override may be good if another commit can be the cause. Without it, the node must not get the shared change.
        if effective.len() != 1 {
            return Ok(all);
        }
        // Reverting only some commits to a file could conflict, or bring back a change that one of them has undone.
        if overridden_paths.is_empty() || !overridden_paths.is_disjoint(&effective_paths) {
            return Ok(all);
        }
        // The override must be a suspect itself. A mere copy of a bad shared file is not, because it changes no plan.
        let reverted = Overlay::new(&last_tree, &first_tree, effective_paths.iter().map(String::as_str));
        let ends_override = self.would_change(&spec, reverted, &first_tree, &overridden_paths);
        Ok(if ends_override { effective } else { all })
    }

    /// Whether the service's plan changes if `tree` takes these paths from `other`. True if either has no plan.
    fn would_change(&self, spec: &NodeSpec, tree: impl Files, other: impl Files, paths: &BTreeSet<String>) -> bool {
        let mixed = Overlay::new(&tree, other, paths.iter().map(String::as_str));
        let Ok(change) = Change::new(&mixed, &tree, paths) else { return true };
        let Ok(services) = change.services_on(spec) else { return true };
        services.contains(self.service)
    }
}
