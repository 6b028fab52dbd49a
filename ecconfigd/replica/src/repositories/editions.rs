//! Which files the newest edition of the rules for templates would change.

use std::collections::BTreeMap;
use std::time::Instant;

use config_plan::editions::{Corrections, corrections};

use crate::core::Core;
use crate::entry::RepoName;
use crate::error::Result;
use crate::revisions;

impl Core {
    /// Blocks. A subcluster without plans is left out, since it has a finding of its own.
    pub fn corrections(&self, deadline: Instant) -> Result<BTreeMap<RepoName, Corrections>> {
        let view = self.view();
        let mut found = BTreeMap::new();
        for subcluster in view.targets.keys() {
            let files = revisions::files(&view, subcluster, &view.target_heads(subcluster))?;
            if let Ok(corrections) = corrections(&files, &view.specs(subcluster), deadline) {
                found.insert(subcluster.clone(), corrections);
            }
        }
        Ok(found)
    }
}
