//! Finds the edits that running containers have not loaded, before a service takes over their quadlets.

use std::collections::BTreeSet;
use std::path::Path;

use agent_machine::error::Result;

use super::definition::{Quadlet, belongs_to, defines, drop_in_target};
use super::generator::Generated;
use super::units::{Instance, has_changed_since, started};

/// True for a drop-in, and for a file that the machine has already. Either may define a container that was set up by hand.
pub fn may_take_over_container(planned: &str) -> bool {
    let path = Path::new(planned);
    path.exists() || drop_in_target(path).is_some()
}

/// Returns those of `paths` that a restart would load for the first time. Only the quadlets that a `planned` file
/// adopts or belongs to count.
pub(super) fn unloaded_by_containers(planned: &[String], paths: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let generated = Generated::read()?;
    let mut quadlets: Vec<&Quadlet> = generated.quadlets.iter().filter(|quadlet| quadlet.has_processes()).collect();
    quadlets.retain(|quadlet| {
        is_adopted(quadlet, planned) || planned.iter().any(|path| belongs_to(Path::new(path), &quadlet.source))
    });
    let mut found = BTreeSet::new();
    for instance in Instance::all_of(&quadlets)? {
        if instance.state().is_up() && !instance.unit.is_oneshot() && !instance.is_overridden() {
            let resources = generated.resources(&instance.quadlet);
            let counts_all = is_adopted(&instance.quadlet, planned);
            let settings = paths.iter().filter(|path| {
                counts_all || planned.contains(path) || !may_be_data(&instance.quadlet, Path::new(path))
            });
            found.extend(settings.filter(|path| is_unloaded(&instance, &resources, Path::new(path))).cloned());
        }
    }
    Ok(found)
}

/// Whether a planned file that defines the quadlet is on the machine already.
fn is_adopted(quadlet: &Quadlet, planned: &[String]) -> bool {
    planned.iter().map(Path::new).any(|path| defines(path, &quadlet.source) && path.exists())
}

/// A container may write to a directory that it mounts, so a newer file there need not be an edit. It must not hold
/// back each new drop-in.
fn may_be_data(quadlet: &Quadlet, path: &Path) -> bool {
    !defines(path, &quadlet.source) && quadlet.inputs().iter().any(|input| path != input && path.starts_with(input))
}

/// `resources` are the container's networks, volumes and images. An edit of those can change its command.
fn is_unloaded(instance: &Instance, resources: &[&Quadlet], path: &Path) -> bool {
    let is_definition =
        defines(path, &instance.quadlet.source) || resources.iter().any(|resource| defines(path, &resource.source));
    let is_read = is_definition || instance.quadlet.reads(path);
    if !is_read || !path.is_file() {
        return false;
    }
    // A restart without `systemctl daemon-reload` uses the unit that was generated before the edit.
    let generated = Path::new(instance.unit.get("FragmentPath")).metadata().and_then(|metadata| metadata.modified());
    let is_unit_outdated = is_definition && generated.is_ok_and(|time| has_changed_since(path, time));
    is_unit_outdated || has_changed_since(path, started(&instance.unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_quadlet_takes_no_container_over() {
        let existing = tempfile::Builder::new().suffix(".container").tempfile().unwrap();
        assert!(may_take_over_container(existing.path().to_str().unwrap()));
        assert!(may_take_over_container("/etc/containers/systemd/missing.container.d/a.conf"));
        assert!(!may_take_over_container("/etc/containers/systemd/missing.container"));
    }
}
