//! The aggregated files on disk: found by the pattern of their names, and opened whether they are compressed
//! or not.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use cluster_documents::schema::logd::PathPattern;
use regex::Regex;

use super::scope::{Layout, Scope};
use crate::path::{Names, as_regex, as_regex_of_log, root};

/// The extensions of compressed files.
pub const COMPRESSED_EXTENSIONS: [&str; 2] = [".gz", ".zst"];
/// The extension of files with lines that arrived after their own file was compressed.
pub const LATE_EXTENSION: &str = ".late";

/// Deeper than any sensible pattern; this ends loops of mounts.
const MAX_DEPTH: usize = 32;

/// Appends an extension to a path.
pub fn with_extension(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(extension);
    PathBuf::from(name)
}

/// A file whose name the pattern can produce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregatedFile {
    pub path: PathBuf,
    /// The path without the extensions of compressed and late files.
    pub plain: PathBuf,
    /// Log, node and subcluster as far as the path contains them; otherwise empty.
    pub names: Names,
    /// Its extension, if it is compressed.
    pub compressed: Option<&'static str>,
}

impl AggregatedFile {
    /// The name that the file had before it was compressed, by which its time index is found.
    pub fn plain_name(&self) -> &Path {
        if self.compressed.is_some() { &self.plain } else { &self.path }
    }

    /// The file under its present name: it may have been compressed since it was found.
    pub fn present(&self) -> io::Result<(Self, Metadata)> {
        let missing = match std::fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.compressed.is_none() => error,
            found => return Ok((self.clone(), found?)),
        };
        let compressed = |extension: &'static str| {
            let path = with_extension(&self.path, extension);
            let found = std::fs::metadata(&path).ok()?;
            Some((Self { path, compressed: Some(extension), ..self.clone() }, found))
        };
        COMPRESSED_EXTENSIONS.into_iter().find_map(compressed).ok_or(missing)
    }
}

/// All files whose names a pattern can produce, sorted by path.
pub fn find(pattern: &PathPattern) -> Vec<AggregatedFile> {
    find_in(pattern, &Scope::default())
}

/// The same within a scope. Directories outside of it are not listed.
pub fn find_in(pattern: &PathPattern, scope: &Scope<'_>) -> Vec<AggregatedFile> {
    let mut found = Vec::new();
    let _ = visit(pattern, &root(pattern), scope, &mut |file| {
        found.push(file);
        ControlFlow::Continue(())
    });
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// True if a scope has a file.
pub fn has_any(pattern: &PathPattern, scope: &Scope<'_>) -> bool {
    visit(pattern, &root(pattern), scope, &mut |_| ControlFlow::Break(())).is_break()
}

/// True if a directory below the root has a file.
pub(super) fn has_any_below(pattern: &PathPattern, dir: &Path) -> bool {
    visit(pattern, dir, &Scope::default(), &mut |_| ControlFlow::Break(())).is_break()
}

fn visit(
    pattern: &PathPattern,
    dir: &Path,
    scope: &Scope<'_>,
    each: &mut dyn FnMut(AggregatedFile) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let Some(regex) = as_regex(pattern) else { return ControlFlow::Continue(()) };
    let layout = Layout::new(pattern);
    let may_have = |path: &Path| path.to_str().is_some_and(|path| layout.may_have(path, scope));
    // The longest name that fits is the log's.
    let mut logs: Vec<&String> = scope.known_logs.iter().chain(scope.logs).filter(|_| layout.is_ambiguous()).collect();
    logs.sort_by_key(|log| std::cmp::Reverse(log.len()));
    let logs: Vec<_> = logs.into_iter().filter_map(|log| Some((log, as_regex_of_log(pattern, Some(log))?))).collect();
    let of_known_log = |path: &Path| {
        logs.iter().find_map(|(log, regex)| {
            let (plain, names, compressed) = parse(regex, path)?;
            Some((plain, Names { log: (*log).clone(), ..names }, compressed))
        })
    };
    walk(dir, 0, &may_have, &mut |path| match of_known_log(path).or_else(|| parse(&regex, path)) {
        Some((plain, names, compressed)) if scope.has(&names) && may_have(&plain) => {
            each(AggregatedFile { path: path.into(), plain, names, compressed })
        }
        _ => ControlFlow::Continue(()),
    })
}

/// The names in the path of a file, if the pattern of `regex` can produce it.
pub(super) fn names_of(regex: &Regex, path: &Path) -> Option<Names> {
    parse(regex, path).map(|(_, names, _)| names)
}

fn parse(regex: &Regex, path: &Path) -> Option<(PathBuf, Names, Option<&'static str>)> {
    let text = path.to_str()?;
    let compressed = COMPRESSED_EXTENSIONS.into_iter().find(|extension| text.ends_with(extension));
    let plain = compressed.and_then(|extension| text.strip_suffix(extension)).unwrap_or(text);
    let plain = plain.strip_suffix(LATE_EXTENSION).unwrap_or(plain);
    let captures = regex.captures(plain)?;
    let group = |name: &str| captures.name(name).map(|found| found.as_str().to_owned()).unwrap_or_default();
    Some((plain.into(), Names { log: group("l"), node: group("n"), subcluster: group("s") }, compressed))
}

fn walk(
    dir: &Path,
    depth: usize,
    may_have: &dyn Fn(&Path) -> bool,
    each: &mut dyn FnMut(&Path) -> ControlFlow<()>,
) -> ControlFlow<()> {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        match entry.file_type() {
            Ok(kind) if kind.is_dir() && depth < MAX_DEPTH && may_have(&entry.path()) => {
                walk(&entry.path(), depth + 1, may_have, each)?;
            }
            Ok(kind) if kind.is_file() && !hidden => each(&entry.path())?,
            _ => {}
        }
    }
    ControlFlow::Continue(())
}

/// Opens a file for reading and decompresses it if necessary.
pub fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    decompressed(File::open(path)?, path)
}

/// The text of a file that was opened under this path.
pub(super) fn decompressed(file: File, path: &Path) -> io::Result<Box<dyn Read>> {
    Ok(match path.extension().and_then(|ending| ending.to_str()) {
        Some("gz") => Box::new(flate2::read::MultiGzDecoder::new(file)),
        Some("zst") => Box::new(zstd::stream::read::Decoder::new(file)?),
        _ => Box::new(file),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn configured_logs_show_where_a_name_ends() {
        let dir = tempfile::tempdir().unwrap();
        ["mail-mx-1", "mail-audit-mx-1.gz"].iter().for_each(|name| drop(File::create(dir.path().join(name)).unwrap()));
        let pattern = format!("{}/%{{l}}-%{{n}}", dir.path().display()).parse().unwrap();
        let known_logs = &["mail".to_owned(), "mail-audit".to_owned()];
        for log in known_logs {
            let found = find_in(&pattern, &Scope { logs: std::slice::from_ref(log), known_logs, ..Scope::default() });
            let names: Vec<_> = found.iter().map(|file| (&file.names.log, file.names.node.as_str())).collect();
            assert_eq!(names, [(log, "mx-1")]);
        }
    }
}
