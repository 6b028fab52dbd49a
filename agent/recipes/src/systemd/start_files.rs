//! The files that systemd loads for a unit at its start: its environment and its credentials.

use std::path::{Path, PathBuf};

use agent_machine::files;
use agent_machine::unit::Unit;

use super::settings::{self, Setting};

/// Where systemd looks for a credential that has no absolute path.
const STORES: [&str; 6] = [
    "/etc/credstore",
    "/run/credstore",
    "/usr/lib/credstore",
    "/etc/credstore.encrypted",
    "/run/credstore.encrypted",
    "/usr/lib/credstore.encrypted",
];

/// Each is a file, a directory of credentials, or a pattern.
pub(super) struct StartFiles(Vec<String>);

impl StartFiles {
    pub(super) fn of(unit: &Unit) -> Self {
        let mut paths = credentials(unit.get("Id"), &settings::of_unit(unit));
        paths.extend(Self::environment_of(unit).0);
        Self(paths)
    }

    pub(super) fn environment_of(unit: &Unit) -> Self {
        // Each entry is `PATH (ignore_errors=no)`.
        let words = unit.get("EnvironmentFiles").split_whitespace();
        Self(words.filter(|word| word.starts_with('/')).map(str::to_owned).collect())
    }

    /// The file need not exist.
    pub(super) fn contains(&self, file: &Path) -> bool {
        self.0.iter().any(|pattern| file.starts_with(pattern) || matches_pattern(pattern, file))
    }

    pub(super) fn existing(&self) -> Vec<PathBuf> {
        let found = self.0.iter().flat_map(|pattern| files::matching(Path::new(pattern)));
        found.flat_map(|path| files::below(&path)).filter(|path| path.is_file()).collect()
    }
}

fn matches_pattern(pattern: &str, file: &Path) -> bool {
    let glob = || globset::GlobBuilder::new(pattern).literal_separator(true).build();
    files::is_pattern(pattern) && glob().is_ok_and(|glob| glob.compile_matcher().is_match(file))
}

fn credentials(unit: &str, settings: &[Setting]) -> Vec<String> {
    let mut loaded = std::collections::BTreeMap::new();
    let mut imported = Vec::new();
    for Setting { key, value, .. } in settings {
        let (name, path) = value.split_once(':').unwrap_or((value, value));
        match key.as_str() {
            "LoadCredential" | "LoadCredentialEncrypted" if value.is_empty() => loaded.clear(),
            "LoadCredential" | "LoadCredentialEncrypted" => drop(loaded.insert(name, path)),
            "ImportCredential" if value.is_empty() => imported.clear(),
            "ImportCredential" => imported.push(name),
            _ => {}
        }
    }
    let mut paths = Vec::new();
    for path in loaded.into_values().chain(imported).map(|path| expand(path, unit)) {
        if path.starts_with('/') {
            paths.push(path);
        } else if !path.is_empty() {
            paths.extend(STORES.map(|store| format!("{store}/{path}")));
        }
    }
    paths
}

/// Replaces the specifiers of `systemd.unit(5)` that can be part of a path.
fn expand(path: &str, unit: &str) -> String {
    let stem = unit.rsplit_once('.').map_or(unit, |(stem, _)| stem);
    let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let specifiers = [
        ("%n", unit),
        ("%N", stem),
        ("%p", prefix),
        ("%i", instance),
        ("%I", &instance.replace('-', "/").replace("\\x2d", "-")),
        ("%H", &host),
        ("%l", host.split('.').next().unwrap_or_default()),
        ("%E", "/etc"),
        ("%S", "/var/lib"),
        ("%t", "/run"),
        ("%h", "/root"),
    ];
    specifiers.iter().fold(path.to_owned(), |path, (specifier, value)| path.replace(specifier, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_found_in_every_notation() {
        let text = "[Service]\nLoadCredential=a:/cleared\nLoadCredential=\nLoadCredential=b:/replaced\n\
                    LoadCredential = b:%E/%p/%i.key\r\nLoadCredentialEncrypted=stored\nImportCredential=app.*\n\
                    LoadCredential=all:/etc/keys\n# LoadCredential=c:/comment";
        let loaded = StartFiles(credentials("app@one.service", &settings::parse(Path::new("f"), text)));
        for file in ["/etc/app/one.key", "/etc/credstore.encrypted/stored", "/etc/credstore/app.x", "/etc/keys/a/b"] {
            assert!(loaded.contains(Path::new(file)), "{file}");
        }
        for file in ["/cleared", "/replaced", "/comment", "/etc/app/two.key", "/etc/credstore/other", "/etc/keys2"] {
            assert!(!loaded.contains(Path::new(file)), "{file}");
        }
    }
}
