//! Which units a file in `/etc/systemd/system` belongs to, by the rules of `systemd.unit(5)`.

use std::path::Path;

pub(crate) const DIRECTORY: &str = "/etc/systemd/system";
const TYPES: [&str; 11] =
    ["service", "socket", "timer", "path", "target", "mount", "automount", "swap", "slice", "scope", "device"];

/// A file that the update changes or removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// The file of a unit, or of a template.
    Unit(&'a str),
    /// For a unit, a template, a prefix such as `user-.slice`, or a type such as `service`.
    DropIn(&'a str),
    /// A link that enables this unit.
    Link(&'a str),
    /// Perhaps an `EnvironmentFile` or a credential.
    Other(&'a str),
}

impl<'a> Change<'a> {
    pub(crate) fn of(path: &'a Path) -> Change<'a> {
        let inner = path.strip_prefix(DIRECTORY).ok().and_then(Path::to_str).unwrap_or_default();
        let has_type = |name: &str| TYPES.iter().any(|known| *known == type_of(name));
        let (directory, file) = inner.split_once('/').unwrap_or(("", inner));
        match directory.rsplit_once('.') {
            None if directory.is_empty() && file.contains('.') && has_type(file) => Change::Unit(file),
            Some((name, "d")) if has_type(name) && file.ends_with(".conf") => Change::DropIn(name),
            Some((_, "wants" | "requires" | "upholds")) if has_type(file) => Change::Link(file),
            _ => Change::Other(path.to_str().unwrap_or_default()),
        }
    }
}

pub(crate) fn type_of(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or_default()
}

/// `a@.service` for `a@b.service`. Any other name stays.
pub(crate) fn template_of(name: &str) -> String {
    name.split_once('@').map_or_else(|| name.to_owned(), |(stem, _)| format!("{stem}@.{}", type_of(name)))
}

/// Whether the drop-ins in `DIRECTORY.d` are a unit's own. Those for a whole type are not: they would restart
/// everything on the machine.
pub(crate) fn is_drop_in_of(directory: &str, unit: &str) -> bool {
    let prefix = directory.rsplit_once('.').filter(|(stem, kind)| stem.ends_with('-') && *kind == type_of(unit));
    directory == unit || directory == template_of(unit) || prefix.is_some_and(|(stem, _)| unit.starts_with(stem))
}
