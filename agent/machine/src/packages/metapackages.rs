//! Finds the daemons behind a name that has none of its own, such as `php-fpm`.
//!
//! Non-goal: indirect dependencies. `php` leads to Apache that way, and no service has asked for that.

use std::collections::BTreeSet;
use std::path::Path;

use super::{Database, manager};
use crate::enabled;

/// Below `/usr/share`.
const DOCUMENTATION: [&str; 7] = ["bug", "doc", "doc-base", "info", "licenses", "lintian", "man"];

/// Returns the installed packages with a unit or an init script that a name stands for: the direct dependencies of a
/// package that has only documentation, or the providers of a virtual name.
pub fn represented_by(name: &str, database: &Database) -> BTreeSet<String> {
    let manager = manager();
    let mut packages = BTreeSet::new();
    if database.is_virtual(name, manager) {
        packages = satisfying(name, database);
    } else if database.versions.contains_key(name) && has_only_documentation(&manager.files_of(name)) {
        for alternatives in manager.requirements_of(name) {
            let mut installed = alternatives.iter().map(|alternative| satisfying(alternative, database));
            packages.extend(installed.find(|found| !found.is_empty()).unwrap_or_default());
        }
    }
    packages.retain(|package| manager.files_of(package).iter().any(|path| enabled::unit_of(path).is_some()));
    packages
}

/// Returns the installed packages that satisfy a requirement.
pub(super) fn satisfying(name: &str, database: &Database) -> BTreeSet<String> {
    if database.versions.contains_key(name) {
        return BTreeSet::from([name.to_owned()]);
    }
    database.providers.get(name).cloned().unwrap_or_default()
}

/// The lists of dpkg and rpm also have directories, and remarks that are no paths.
fn has_only_documentation(listed: &[String]) -> bool {
    listed.iter().map(Path::new).filter(|path| path.is_absolute() && !path.is_dir()).all(is_documentation)
}

fn is_documentation(path: &Path) -> bool {
    DOCUMENTATION.iter().any(|directory| path.starts_with(Path::new("/usr/share").join(directory)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_other_file_makes_an_ordinary_package() {
        let listed = ["/.", "/usr", "(contains no files)", "/usr/share/doc/a/copyright", "/usr/share/docker/a"];
        let listed = listed.map(str::to_owned);
        assert!(has_only_documentation(&listed[..4]));
        assert!(!has_only_documentation(&listed));
    }
}
