//! Finds the edits that running containers have not loaded, before a service takes over their quadlets.

use std::collections::BTreeSet;
use std::path::Path;

use super::definition::{Quadlet, defines};
use super::generator::Generated;
use super::units::{Instance, has_changed_since, started};
use crate::recipe_steps::error::Result;

/// Returns those of `paths` that a restart would load for the first time. Only the quadlets that a `planned` file
/// defines count.
pub(crate) fn unloaded_by_containers(planned: &[String], paths: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let generated = Generated::read()?;
    let mut quadlets: Vec<&Quadlet> = generated.quadlets.iter().filter(|quadlet| quadlet.has_processes()).collect();
    quadlets.retain(|quadlet| planned.iter().any(|path| defines(Path::new(path), &quadlet.source)));
    let mut found = BTreeSet::new();
    for instance in Instance::all_of(&quadlets)? {
        if instance.state().is_up() && !instance.unit.is_oneshot() && !instance.is_overridden() {
            found.extend(paths.iter().filter(|path| is_unloaded(&instance, Path::new(path))).cloned());
        }
    }
    Ok(found)
}

fn is_unloaded(instance: &Instance, path: &Path) -> bool {
    if !path.is_file() || !instance.quadlet.reads(path) {
        return false;
    }
    // A restart without `systemctl daemon-reload` uses the unit that was generated before the edit.
    let generated = Path::new(instance.unit.get("FragmentPath")).metadata().and_then(|metadata| metadata.modified());
    let is_unit_outdated =
        defines(path, &instance.quadlet.source) && generated.is_ok_and(|time| has_changed_since(path, time));
    is_unit_outdated || has_changed_since(path, started(&instance.unit))
}
