//! What a tree with the first edition of Ansible's rules would get from the second one.

use std::collections::BTreeSet;
use std::time::Instant;

use config_documents::{Files, MemoryFiles, Overlay};
use config_templates::{Dialect, Edition, RULES_FILE, Rules};

use crate::{Change, NodeSpec, PlanError, ServiceDiff, Usage};

#[derive(Debug, Default)]
pub struct Corrections {
    /// The paths of the templates that would give some node another file.
    pub templates: BTreeSet<String>,
    /// Whether the deadline has passed before all nodes were compared.
    pub is_incomplete: bool,
}

/// Compares the plans of these nodes. A tree with other rules has no corrections.
pub fn corrections(files: &dyn Files, nodes: &[NodeSpec], deadline: Instant) -> Result<Corrections, PlanError> {
    let mut found = Corrections::default();
    let dialect = Dialect::of(files)?;
    if dialect.rules != Rules::Ansible || dialect.edition != Edition::First {
        return Ok(found);
    }
    let corrected = Overlay::new(files, MemoryFiles::from_texts([(RULES_FILE, Edition::Second.rules())]), [RULES_FILE]);
    let changed = BTreeSet::from([RULES_FILE.to_owned()]);
    let change = Change::new(files, &corrected, &changed)?;
    for node in nodes {
        let diff = change.diff(node)?;
        for file in diff.services().iter().flat_map(ServiceDiff::files) {
            if Instant::now() > deadline {
                return Ok(Corrections { is_incomplete: true, ..found });
            }
            let path = &file.file().source.path;
            let is_used = file.file().key.usage != Usage::LeftOut;
            if is_used && !found.templates.contains(path) && file.differs().unwrap_or(true) {
                found.templates.insert(path.clone());
            }
        }
    }
    Ok(found)
}
