//! Finds the files around a log that may be rotated ones, also while they are being rotated.
//!
//! A rotation gives every file the name of another one. So files are held open from the moment they are found, and a
//! search counts only if the names were the same before and after that.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::position::{Inode, of_archive};
use super::rotated::{Compression, has_archive_name, stem};

/// Directory entries that one listing reads: a few ten milliseconds of work.
const MAX_ENTRIES: usize = 20_000;
/// Listings after which a search takes what it has: a directory may never be at rest.
const MAX_LISTINGS: usize = 10;

/// A file that may be a rotated one.
#[derive(Debug)]
pub(super) struct Candidate {
    /// The name that it had when it was found.
    pub(super) path: PathBuf,
    pub(super) file: File,
    pub(super) compression: Option<Compression>,
    /// What its position is stored under.
    pub(super) inode: Inode,
    pub(super) bytes: u64,
    /// The time of the last change, in seconds and nanoseconds.
    pub(super) changed: (i64, i64),
}

impl Candidate {
    pub(super) fn new(path: PathBuf, file: File) -> Option<Self> {
        let found = file.metadata().ok()?;
        let (inode, compression) = ((found.dev(), found.ino()), Compression::of(&path, &file));
        let inode = if compression.is_some() { of_archive(inode) } else { inode };
        Some(Self { path, file, compression, inode, bytes: found.len(), changed: (found.mtime(), found.mtime_nsec()) })
    }

    pub(super) fn open(path: &Path) -> Option<Self> {
        Self::new(path.into(), File::open(path).ok()?)
    }
}

/// How far a search goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Range {
    /// The file's directory and those in it.
    Directory,
    /// Also the directories beside it.
    Neighbours,
}

/// The directories around a path.
#[derive(Debug)]
pub(super) struct Nearby {
    /// The path, and the file that it links to.
    pub(super) originals: [PathBuf; 2],
    /// Each with the depth to which it is searched.
    dirs: Vec<(PathBuf, u32)>,
}

impl Nearby {
    /// One directory, for files with the name of a path.
    pub(super) fn in_dir(dir: &Path, path: &Path) -> Self {
        Self { originals: [path.into(), without_links(path)], dirs: vec![(dir.into(), 0)] }
    }

    /// The directories of a path and of the file that it links to.
    pub(super) fn around(path: &Path, range: Range) -> Self {
        let originals = [path.into(), without_links(path)];
        let mut dirs: Vec<(PathBuf, u32)> = Vec::new();
        for dir in originals.iter().filter_map(|path| path.parent()) {
            dirs.push((dir.into(), 1));
            let above = dir.parent().filter(|above| range == Range::Neighbours && above.parent().is_some());
            dirs.extend(above.map(|above| (above.into(), 2)));
        }
        // The nearest directories first, in case there are too many entries.
        dirs.sort_by_key(|(_, depth)| *depth);
        Self { originals, dirs }
    }

    /// The names of the path and of the file that it links to.
    pub(super) fn names(&self) -> [&OsStr; 2] {
        self.originals.each_ref().map(|path| path.file_name().unwrap_or_default())
    }

    /// The wanted files whose names begin like that of the path, perhaps behind a number; without those that are being
    /// compressed, whose original is still there. Beside `app.log.gz`, `app.log` is its successor.
    pub(super) fn by_name(&self, is_wanted: impl Fn(&Path, &Metadata) -> bool) -> Vec<Candidate> {
        let is_unfinished = |path: &Path| {
            let original = path.with_extension("");
            has_archive_name(path) && !self.originals.contains(&original) && original.exists()
        };
        let stems = self.originals.each_ref().map(|path| stem(path));
        let same_stem = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let behind_number = name.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, '.' | '-' | '_'));
            stems.iter().any(|stem| name.starts_with(stem.as_str()) || behind_number.starts_with(stem.as_str()))
        };
        let is_found = |path: &Path| std::fs::symlink_metadata(path).is_ok_and(|found| is_wanted(path, &found));
        self.search(&|path, _| same_stem(path), &|path| !is_unfinished(path) && is_found(path))
    }

    /// The files with these inode numbers, on any device.
    pub(super) fn by_number(&self, numbers: &[u64]) -> Vec<Candidate> {
        self.search(&|_, number| numbers.contains(&number), &|_| true)
    }

    /// Opens the wanted ones of the files that `is_related` chooses by path and inode number.
    fn search(&self, is_related: &dyn Fn(&Path, u64) -> bool, is_wanted: &dyn Fn(&Path) -> bool) -> Vec<Candidate> {
        let (mut before, mut found) = (self.list(is_related), Vec::new());
        for _ in 1..MAX_LISTINGS {
            let wanted = before.iter().map(|(path, _)| path).filter(|path| is_wanted(path));
            found = wanted.filter_map(|path| Candidate::open(path)).collect();
            let after = self.list(is_related);
            if after == before {
                break;
            }
            before = after;
        }
        found
    }

    /// Paths and inode numbers of files.
    fn list(&self, is_related: &dyn Fn(&Path, u64) -> bool) -> Vec<(PathBuf, u64)> {
        let (mut dirs, mut files) = (self.dirs.clone(), Vec::new());
        let (mut seen, mut next, mut entries) = (Vec::new(), 0, 0);
        while let Some((dir, depth)) = dirs.get(next).cloned() {
            next += 1;
            if seen.contains(&dir) {
                continue;
            }
            let Ok(listing) = std::fs::read_dir(&dir) else { continue };
            seen.push(dir);
            for entry in listing.flatten() {
                entries += 1;
                let path = entry.path();
                match entry.file_type() {
                    _ if entries > MAX_ENTRIES => return files,
                    Ok(kind) if kind.is_dir() && depth > 0 => dirs.push((path, depth - 1)),
                    Ok(kind) if kind.is_file() && is_related(&path, entry.ino()) => files.push((path, entry.ino())),
                    _ => {}
                }
            }
        }
        files
    }
}

/// A path without links, or as it is if its file is gone.
pub(super) fn without_links(path: &Path) -> PathBuf {
    std::fs::canonicalize(path).unwrap_or_else(|_| path.into())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::{fs, io};

    use super::*;

    #[test]
    fn a_rotation_during_the_search_hides_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let numbered = |number: u32| dir.path().join(format!("app.log.{number}"));
        let rotate = |files: u32, text: &str| {
            (1..=files).rev().for_each(|number| fs::rename(numbered(number), numbered(number + 1)).unwrap());
            fs::write(numbered(1), text).unwrap();
        };
        rotate(0, "first");
        let is_rotated = Cell::new(false);
        let found = Nearby::in_dir(dir.path(), &dir.path().join("app.log")).by_name(|_, _| {
            if !is_rotated.replace(true) {
                rotate(1, "second");
            }
            true
        });
        rotate(2, "third");
        let mut texts: Vec<String> = found.iter().map(|found| io::read_to_string(&found.file).unwrap()).collect();
        texts.sort();
        assert_eq!(texts, ["first", "second"]);
    }
}
