//! What follows from the place of a changed file, whichever service brings it.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::work::files::{Compared, Comparison};
use agent_core::{MachinePath, Service};
use agent_recipes::paths::has_check;
use config_plan::programs::name_in_program;

/// By service: the paths of the machine that an installation changes.
pub(super) type ChangedPaths = BTreeMap<String, BTreeSet<MachinePath>>;

/// Notes the paths that have checks of their own.
pub(super) fn note_checks(changed: &ChangedPaths, compared: &mut Compared) {
    for (service, paths) in changed {
        for path in paths.iter().filter(|path| has_check(path)) {
            compared.checked_paths.entry(service.clone()).or_default().push(path.clone());
        }
    }
}

/// Makes a guest's changes in the directory of a [program](config_plan::programs) changes of that program's service too.
pub(super) fn add_to_programs(comparison: &Comparison, changed: &mut ChangedPaths, compared: &mut Compared) {
    let Comparison { former, plan, to, .. } = comparison;
    for (name, paths) in changed.clone() {
        let Some(guest) = plan.get(&name).or(former.get(&name)) else { continue };
        // A service that waits for its first installation must not be started.
        for program in plan.services().iter().filter(|program| !to.of(&program.name).is_empty()) {
            for path in paths.iter().filter(|path| is_in_directory(program, guest, path)) {
                changed.entry(program.name.clone()).or_default().insert(path.clone());
                tie(program, guest, compared);
            }
        }
    }
}

fn is_in_directory(program: &Service, guest: &Service, path: &str) -> bool {
    name_in_program(&program.declaration, &guest.declaration, path).is_some()
}

fn tie(program: &Service, guest: &Service, compared: &mut Compared) {
    compared.installed.insert(program.name.clone());
    compared.with_guests.insert(program.name.clone());
    compared.shares_paths.entry(program.name.clone()).or_default().insert(guest.name.clone());
    compared.shares_paths.entry(guest.name.clone()).or_default().insert(program.name.clone());
}
