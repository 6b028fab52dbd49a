//! The aggregated files on disk: found by the pattern of their names, and opened whether they are compressed
//! or not.
//!
//! Invariant: a file that the writer reaches through symbolic links is found, and only once.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use config_documents::schema::logd::PathPattern;
use globset::Glob;
use regex::Regex;

use super::record;
use super::scope::{Layout, Scope};
use crate::path::{Names, as_glob, as_regex, as_regex_of_log, root};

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
    /// Its path has a symbolic link below the root of the archive.
    pub is_linked: bool,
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
    remove_aliases(&mut found);
    found
}

/// Removes the linked files that are in the list under another path too.
pub(crate) fn remove_aliases(files: &mut Vec<AggregatedFile>) {
    if !files.iter().any(|file| file.is_linked) {
        return;
    }
    let mut seen: HashSet<(u64, u64)> = files.iter().filter(|file| !file.is_linked).filter_map(inode_of).collect();
    files.retain(|file| !file.is_linked || inode_of(file).is_none_or(|inode| seen.insert(inode)));
}

fn inode_of(file: &AggregatedFile) -> Option<(u64, u64)> {
    let found = std::fs::metadata(&file.path).ok()?;
    Some((found.dev(), found.ino()))
}

/// True if a scope has a file.
pub fn has_any(pattern: &PathPattern, scope: &Scope<'_>) -> bool {
    visit(pattern, &root(pattern), scope, &mut |_| ControlFlow::Break(())).is_break()
}

/// The links whose targets are missing, and that may have led to files of a scope. Sorted.
pub(crate) fn dangling_links(pattern: &PathPattern, scope: &Scope<'_>) -> Vec<PathBuf> {
    let Some(regex) = as_regex(pattern) else { return Vec::new() };
    let layout = Layout::new(pattern);
    let may_have = |path: &Path| path.to_str().is_some_and(|path| layout.may_have(path, scope));
    let mut links = Vec::new();
    let _ = Walk::new(pattern, &may_have).list(&root(pattern), 0, false, &mut |path, entry| {
        if entry == Entry::DanglingLink {
            let is_wanted = match parse(&regex, path) {
                Some((plain, ..)) => may_have(&plain),
                None => is_needed(pattern, path) && may_have(path),
            };
            links.extend(is_wanted.then(|| path.to_owned()));
        }
        ControlFlow::Continue(())
    });
    links.sort();
    links
}

/// True if a directory below the root has a file.
pub(super) fn has_any_below(pattern: &PathPattern, dir: &Path) -> bool {
    visit(pattern, dir, &Scope::default(), &mut |_| ControlFlow::Break(())).is_break()
}

/// True if the pattern can produce a path below a directory.
pub(super) fn is_needed(pattern: &PathPattern, dir: &Path) -> bool {
    let glob = glob_of_all(pattern);
    if glob.iter().count() <= dir.iter().count() {
        return false;
    }
    let mut pairs = glob.iter().zip(dir).skip(root(pattern).iter().count());
    pairs.all(|(part, name)| match Glob::new(&part.to_string_lossy()) {
        Ok(part) => part.compile_matcher().is_match(name),
        Err(_) => true,
    })
}

fn glob_of_all(pattern: &PathPattern) -> PathBuf {
    as_glob(pattern, &Names { log: "*".into(), node: "*".into(), subcluster: "*".into() })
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
    let walk = Walk::new(pattern, &may_have);
    walk.list(dir, 0, false, &mut |path, entry| {
        let Entry::File { is_linked } = entry else { return ControlFlow::Continue(()) };
        match of_known_log(path).or_else(|| parse(&regex, path)) {
            Some((plain, names, compressed)) if scope.has(&names) && may_have(&plain) => {
                each(AggregatedFile { path: path.into(), plain, names, compressed, is_linked })
            }
            _ => ControlFlow::Continue(()),
        }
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
    let plain = plain.trim_suffix(LATE_EXTENSION);
    let captures = regex.captures(plain)?;
    let group = |name: &str| captures.name(name).map(|found| found.as_str().to_owned()).unwrap_or_default();
    Some((plain.into(), Names { log: group("l"), node: group("n"), subcluster: group("s") }, compressed))
}

/// A walk through the directories of a pattern.
struct Walk<'a> {
    pattern: &'a PathPattern,
    root: PathBuf,
    /// The number of components in the path of a file. Behind a link the walk goes no deeper, which ends loops.
    components: usize,
    may_have: &'a dyn Fn(&Path) -> bool,
}

/// What a walk finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entry {
    File { is_linked: bool },
    DanglingLink,
}

impl<'a> Walk<'a> {
    fn new(pattern: &'a PathPattern, may_have: &'a dyn Fn(&Path) -> bool) -> Self {
        Self { pattern, root: root(pattern), components: glob_of_all(pattern).iter().count(), may_have }
    }

    /// Passes what it finds to `each`.
    fn list(
        &self,
        dir: &Path,
        depth: usize,
        is_behind_link: bool,
        each: &mut dyn FnMut(&Path, Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(mut kind) = entry.file_type() else { continue };
            let path = entry.path();
            let is_linked = is_behind_link || kind.is_symlink();
            if kind.is_symlink() {
                // Hidden links record the owners of files.
                if path.strip_prefix(&self.root).is_ok_and(|relative| relative.iter().any(is_hidden)) {
                    continue;
                }
                let Ok(target) = std::fs::metadata(&path) else {
                    each(&path, Entry::DanglingLink)?;
                    continue;
                };
                // The writer cannot have used such a link.
                if !target.is_file() && !is_needed(self.pattern, &path) {
                    continue;
                }
                kind = target.file_type();
            }
            if kind.is_dir() {
                let is_too_deep = depth >= MAX_DEPTH || (is_linked && path.iter().count() >= self.components);
                if !is_too_deep && !path.ends_with(record::DIRECTORY) && (self.may_have)(&path) {
                    self.list(&path, depth + 1, is_linked, each)?;
                }
            } else if kind.is_file() && !is_hidden(&entry.file_name()) {
                each(&path, Entry::File { is_linked })?;
            }
        }
        ControlFlow::Continue(())
    }
}

fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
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
    fn linked_files_are_found_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for file in ["archive/2025/mail/n1", "moved/mail/n1"] {
            std::fs::create_dir_all(path(file).parent().unwrap()).unwrap();
            std::fs::write(path(file), "line\n").unwrap();
        }
        // A moved directory, a second name, a loop and a dangling link.
        for (link, target) in [
            ("archive/2026", "moved"),
            ("archive/2024", "archive/2025"),
            ("moved/loop", "moved"),
            ("archive/2023", "gone"),
        ] {
            std::os::unix::fs::symlink(path(target), path(link)).unwrap();
        }
        let pattern = format!("{}/archive/%Y/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
        let found: Vec<_> = find(&pattern).into_iter().map(|file| (file.path, file.is_linked)).collect();
        assert_eq!(found, [(path("archive/2025/mail/n1"), false), (path("archive/2026/mail/n1"), true)]);
        assert_eq!(dangling_links(&pattern, &Scope::default()), [path("archive/2023")]);
        let since_2025 = Scope { since_us: Some(1_750_000_000_000_000), ..Scope::default() };
        assert!(dangling_links(&pattern, &since_2025).is_empty());
    }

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
