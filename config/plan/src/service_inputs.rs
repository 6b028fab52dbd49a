//! What decides which services a node has, and which of them have files. A usual commit changes none of that, so an agent
//! need not plan its services again before it plans their files.

use std::collections::BTreeSet;

use config_documents::{Files, FilesError};
use config_templates::{FILE_RULES, RULES_FILE};

use crate::Plan;
use crate::change::may_redeclare;

#[derive(Debug, Clone)]
pub struct ServiceInputs {
    variable_inputs: Vec<String>,
    /// A `.files.toml` has conditions that may read any file.
    has_file_rules: bool,
}

impl ServiceInputs {
    /// `files` is the tree of the plan.
    pub fn of(plan: &Plan<'_>, files: &dyn Files) -> Result<Self, FilesError> {
        let mut has_file_rules = false;
        for directory in plan.services.iter().flat_map(|one| &one.service.declared.directories) {
            let rules = format!("{}/{FILE_RULES}", directory.from);
            for path in plan.layers.iter().flat_map(|layers| layers.layers_of(&rules)) {
                has_file_rules |= files.kind(&path)?.is_some();
            }
        }
        Ok(Self { variable_inputs: plan.variable_inputs.clone(), has_file_rules })
    }

    /// Whether another tree has the same services, with the same names of files. `before` is the tree of the plan.
    pub fn are_kept(
        &self,
        before: &dyn Files,
        after: &dyn Files,
        changed: &BTreeSet<String>,
    ) -> Result<bool, FilesError> {
        let has_other_variables = self.variable_inputs.iter().any(|path| changed.contains(path));
        if self.has_file_rules || has_other_variables || may_redeclare(changed) || changed.contains(RULES_FILE) {
            return Ok(false);
        }
        for path in changed {
            if before.kind(path)? != after.kind(path)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
