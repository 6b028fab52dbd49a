//! Whether a file with the known lines of a log is that log's rotated copy.
//!
//! Equal text does not prove it: two instances of a service begin with the same lines, and `mail.log` and
//! `mail.info` may have the same ones all day. Rotation also has to explain the file's name and its directory.
//! Where it could, but another service could as well, a long text with times decides. If that fails, too, the file
//! is not read, and the log says that lines may be missing.

use std::ffi::OsStr;
use std::path::Path;

use super::rotated::{has_archive_name, is_rotated_name, stem, without_compression};

/// What operators and editors add to the name of a file that they keep.
const KEPT_ENDINGS: [&str; 9] = ["old", "bak", "backup", "orig", "save", "saved", "prev", "last", "rotated"];
/// How the names of directories for rotated files begin.
const ARCHIVE_DIRS: [&str; 5] = ["old", "archiv", "rotat", "backup", "bak"];

/// What name and directory say about a file, the closest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kinship {
    /// Rotation makes such a file of the log.
    Rotated,
    /// It may be a rotated file, or that of another instance.
    Unclear,
    /// It belongs to another log.
    Foreign,
}

impl Kinship {
    /// The kinship of a file with a log. The `originals` are the log's path, and the file that it links to.
    pub(super) fn of(file: &Path, originals: &[impl AsRef<Path>]) -> Self {
        let with = |original: &Path| by_name(file, original).max(by_directory(file, original));
        originals.iter().map(|original| with(original.as_ref())).min().unwrap_or(Self::Foreign)
    }
}

fn by_name(file: &Path, original: &Path) -> Kinship {
    let [found, name] = [file, original].map(|path| path.file_name().unwrap_or_default().to_string_lossy());
    let plain = without_compression(&found);
    // The log may be a rotated file itself, whose number has changed.
    let unnumbered = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let base = unnumbered.strip_suffix('.').filter(|_| unnumbered != name).unwrap_or(&name);
    let stem = stem(original);
    let is_kept = |kept: &str| {
        let ending = plain.strip_prefix(kept).map(|ending| ending.trim_matches(is_numbering));
        ending.is_some_and(|ending| ending == "~" || KEPT_ENDINGS.contains(&ending))
    };
    let has_number_before = plain
        .strip_suffix(&*name)
        .is_some_and(|before| before.ends_with(['.', '-', '_']) && before.chars().all(is_numbering));
    let is_rotated = |name: &str| is_rotated_name(OsStr::new(name), OsStr::new(plain));
    if plain == name || is_rotated(&name) || is_rotated(base) || is_kept(&name) || is_kept(&stem) || has_number_before {
        return Kinship::Rotated;
    }
    // `app-2.log` is a rotated file of log4j, or the log of a second instance.
    let number = plain.strip_circumfix(&stem, &name[stem.len()..]);
    match number {
        Some(number) if !number.chars().all(is_numbering) => Kinship::Foreign,
        // No service writes to a compressed file.
        Some(number)
            if has_archive_name(file)
                && !file.with_file_name(plain).exists()
                && !number.starts_with(char::is_numeric) =>
        {
            Kinship::Rotated
        }
        Some(_) => Kinship::Unclear,
        None => Kinship::Foreign,
    }
}

fn is_numbering(c: char) -> bool {
    c.is_ascii_digit() || matches!(c, '.' | '-' | '_')
}

/// What the directory alone says.
pub(super) fn by_directory(file: &Path, original: &Path) -> Kinship {
    let [dir, own] = [file, original].map(|path| {
        let dir = path.parent().unwrap_or(path);
        std::fs::canonicalize(dir).unwrap_or_else(|_| dir.into())
    });
    let shared = dir.iter().zip(&own).take_while(|(one, other)| one == other).count();
    let apart: Vec<String> = dir.iter().skip(shared).map(|name| name.to_string_lossy().to_lowercase()).collect();
    let is_archive = |name: &String| ARCHIVE_DIRS.iter().any(|start| name.starts_with(start));
    // `archive/b` is for the rotated files of `b`.
    let has_own_name = |name: &OsStr| Some(name) == own.file_name();
    let is_for_sibling = |name: &OsStr| {
        let sibling = own.with_file_name(name);
        sibling != dir && !has_own_name(name) && sibling.join(original.file_name().unwrap_or_default()).exists()
    };
    if dir == own {
        return Kinship::Rotated;
    }
    if dir.file_name().is_some_and(is_for_sibling) {
        return Kinship::Foreign;
    }
    // A file of the log's name is a sign of another instance, even in `backup`.
    match (apart.iter().any(is_archive), dir.join(original.file_name().unwrap_or_default()).exists()) {
        (true, false) => Kinship::Rotated,
        (false, true) => Kinship::Foreign,
        _ => Kinship::Unclear,
    }
}

#[cfg(test)]
mod tests {
    use super::Kinship::{Foreign, Rotated, Unclear};
    use super::*;

    #[test]
    fn names_and_directories_decide_the_kinship() {
        let dir = tempfile::tempdir().unwrap();
        for live in ["a/app.log", "b/app.log", "a/tenant/app.log", "backup/app.log"] {
            std::fs::create_dir_all(dir.path().join(live).parent().unwrap()).unwrap();
            std::fs::write(dir.path().join(live), "").unwrap();
        }
        for (file, expected) in [
            ("a/app.log.1", Rotated),
            ("a/app.log.gz", Rotated),
            ("a/app-20261218.log.xz", Rotated),
            ("a/app.log.bak", Rotated),
            ("a/app.old", Rotated),
            ("a/2.app.log", Rotated),
            ("a/app-1.log.gz", Rotated),
            ("a/old/app.log.1", Rotated),
            ("archive/a/app.log.1.gz", Rotated),
            ("a/app-2.log", Unclear),
            ("a/app2.log.gz", Unclear),
            ("elsewhere/app.log.1", Unclear),
            ("backup/app.log", Unclear),
            ("a/app.info", Foreign),
            ("a/app.log.err", Foreign),
            ("a/app-error.log", Foreign),
            ("a/app-2.log.1", Foreign),
            ("b/app.log", Foreign),
            ("b/app.log.1.gz", Foreign),
            ("a/tenant/app.log.1", Foreign),
            ("archive/b/app.log.1.gz", Foreign),
        ] {
            assert_eq!(Kinship::of(&dir.path().join(file), &[dir.path().join("a/app.log")]), expected, "{file}");
        }
    }
}
