//! Sets of files in repositories, written as patterns `REPO:GLOB`.
//!
//! `REPO` is a repository, or `*` for all. The glob is that of watches: `**` crosses directories, `*` and `?` do not,
//! and the name of a directory stands for everything in it. Most patterns name a file or directory, and are found
//! by hashing, so that ten thousand of them cost a decision no more than ten.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};

use super::RepoName;

/// A longer one is a mistake.
const MAX_PATTERN_BYTES: usize = 1024;
/// The pattern for no file. An empty list of patterns would mean no limit.
pub(crate) const NO_FILES: &str = "none";
const WILDCARDS: [char; 7] = ['*', '?', '[', ']', '{', '}', '\\'];

/// Why a text is no pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{pattern:?} is not a pattern for files: {reason}")]
pub struct BadPattern {
    pattern: String,
    reason: String,
}

/// Files in repositories.
#[derive(Debug, Clone, Default)]
pub struct PathSet {
    /// In every repository.
    everywhere: Files,
    by_repo: BTreeMap<RepoName, Files>,
}

/// Files in one repository.
#[derive(Debug, Clone, Default)]
struct Files {
    all: bool,
    /// Files and directories, each with everything in it.
    names: HashSet<Box<[u8]>>,
    globs: Option<GlobSet>,
}

impl PathSet {
    pub fn everything() -> Self {
        Self { everywhere: Files { all: true, ..Files::default() }, by_repo: BTreeMap::new() }
    }

    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Result<Self, BadPattern> {
        let mut globs: BTreeMap<Option<RepoName>, (Files, Vec<&str>)> = BTreeMap::new();
        for pattern in patterns.into_iter().filter(|pattern| *pattern != NO_FILES) {
            let (repo, glob) = split(pattern)?;
            let (files, others) = globs.entry(repo).or_default();
            let name = glob.trim_suffix("/**").trim_end_matches('/');
            if matches!(name, "*" | "**" | "**/*") {
                files.all = true;
            } else if !name.contains(WILDCARDS) {
                files.names.insert(name.as_bytes().into());
            } else {
                others.push(pattern);
            }
        }
        let mut set = Self::default();
        for (repo, (files, others)) in globs {
            let files = Files { globs: compile(&others)?, ..files };
            match repo {
                None => set.everywhere = files,
                Some(repo) => drop(set.by_repo.insert(repo, files)),
            }
        }
        Ok(set)
    }

    /// Whether a file is in the set.
    pub fn contains(&self, repo: &RepoName, path: &[u8]) -> bool {
        self.of(repo).any(|files| files.contains(path))
    }

    /// Whether all files of a repository are in the set, those of the future included.
    pub fn covers(&self, repo: &RepoName) -> bool {
        self.of(repo).any(|files| files.all)
    }

    /// Whether all files of a pattern are in the set, judged by the pattern's directory before its first wildcard.
    pub fn includes(&self, pattern: &str) -> bool {
        let Ok((repo, glob)) = split(pattern) else { return pattern == NO_FILES };
        let literal = glob.trim_end_matches('/').split('/').take_while(|part| !part.contains(WILDCARDS));
        let directory = literal.collect::<Vec<_>>().join("/");
        match repo {
            Some(repo) => self.contains(&repo, directory.as_bytes()),
            None => self.everywhere.contains(directory.as_bytes()),
        }
    }

    /// Whether the set has everything there is.
    pub fn is_everything(&self) -> bool {
        self.everywhere.all
    }

    /// Whether files of a repository may be in the set.
    pub fn touches(&self, repo: &RepoName) -> bool {
        self.of(repo).any(|files| files.all || !files.names.is_empty() || files.globs.is_some())
    }

    fn of(&self, repo: &RepoName) -> impl Iterator<Item = &Files> {
        [Some(&self.everywhere), self.by_repo.get(repo)].into_iter().flatten()
    }
}

impl Files {
    fn contains(&self, path: &[u8]) -> bool {
        if self.all {
            return true;
        }
        let ends = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| at);
        let is_named = |end: usize| self.names.contains(&path[..end]);
        (!self.names.is_empty() && (is_named(path.len()) || ends.into_iter().any(is_named)))
            || self.globs.as_ref().is_some_and(|globs| globs.is_match(Path::new(OsStr::from_bytes(path))))
    }
}

/// The repository of a pattern, `None` for all, and its glob.
fn split(pattern: &str) -> Result<(Option<RepoName>, &str), BadPattern> {
    let bad = |reason: &str| BadPattern { pattern: pattern.chars().take(80).collect(), reason: reason.to_owned() };
    let Some((repo, glob)) = pattern.split_once(':') else {
        return Err(bad("write REPO:GLOB, such as \"default:web/**\""));
    };
    if pattern.len() > MAX_PATTERN_BYTES || pattern.chars().any(char::is_control) {
        return Err(bad("it is too long, or has control characters"));
    }
    if glob.is_empty() || glob.starts_with('/') || glob.split('/').any(|part| matches!(part, "." | "..")) {
        return Err(bad("the part after the colon is a path from the repository's root; ** stands for all files"));
    }
    if repo == "*" {
        return Ok((None, glob));
    }
    let repo: RepoName = repo.parse().map_err(|error: super::BadName| bad(&error.to_string()))?;
    let mounted = glob == "global" || glob.starts_with("global/");
    if mounted && !repo.is_global() {
        return Err(bad("global/ in a working copy is a repository of its own: write \"global:…\""));
    }
    Ok((Some(repo), glob))
}

fn compile(patterns: &[&str]) -> Result<Option<GlobSet>, BadPattern> {
    if patterns.is_empty() {
        return Ok(None);
    }
    let bad = |pattern: &str, error: &globset::Error| BadPattern {
        pattern: pattern.chars().take(80).collect(),
        reason: error.kind().to_string(),
    };
    let mut set = GlobSetBuilder::new();
    for pattern in patterns {
        let glob = pattern.split_once(':').map_or(*pattern, |(_, glob)| glob).trim_end_matches('/');
        for form in [glob.to_owned(), format!("{glob}/**")] {
            set.add(GlobBuilder::new(&form).literal_separator(true).build().map_err(|error| bad(pattern, &error))?);
        }
    }
    set.build().map(Some).map_err(|error| bad(patterns[0], &error))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn repo(name: &str) -> RepoName {
        name.parse().unwrap()
    }

    #[test]
    fn patterns_match_files_and_directories() {
        for (pattern, path, expected) in [
            ("default:**", "a/b", true),
            ("default:*", "a/b", true),
            ("default:web/**", "web/a/b", true),
            ("default:web", "web/a/b", true),
            ("default:web/", "web/a", true),
            ("default:web", "web", true),
            ("default:web", "website/a", false),
            ("default:web/a.toml", "web/a.toml", true),
            ("default:web/a.toml", "web/b.toml", false),
            ("default:*/nginx/**", "n1/nginx/conf.d/a", true),
            ("default:*/nginx", "n1/nginx/a", true),
            ("default:*/nginx", "a/b/nginx/a", false),
            ("default:**/vars.toml", "a/b/vars.toml", true),
            ("default:web/*.toml", "web/x/a.toml", false),
            ("default:web[[:digit:]]", "web1/a", true),
            ("default:web[!x]a", "web/a", false),
            ("*:web", "web/a", true),
            ("east:web", "web/a", false),
            ("global:cluster.toml", "cluster.toml", false),
        ] {
            let set = PathSet::new([pattern]).unwrap();
            assert_eq!(set.contains(&repo("default"), path.as_bytes()), expected, "{pattern} {path}");
        }
        assert!(PathSet::new(["default:web"]).unwrap().contains(&repo("default"), b"web/\xff"));
    }

    #[test]
    fn a_set_knows_which_repositories_it_covers() {
        let set = PathSet::new(["default:**", "east:web/**", "global:*.toml"]).unwrap();
        let found =
            ["default", "east", "global", "west"].map(|name| (set.covers(&repo(name)), set.touches(&repo(name))));
        assert_eq!(found, [(true, true), (false, true), (false, true), (false, false)]);
        assert!(!set.is_everything() && PathSet::new(["*:**"]).unwrap().is_everything());
        assert!(!PathSet::default().touches(&repo("default")));
    }

    #[test]
    fn errors_say_what_to_write() {
        for (pattern, reason) in [
            ("web/**", "write REPO:GLOB"),
            ("default:", "** stands for all files"),
            ("default:/web", "from the repository's root"),
            ("default:../x", "from the repository's root"),
            ("Default:web", "is not a name"),
            ("default:global/cluster.toml", "write \"global:"),
            ("default:a[", "unclosed character class"),
        ] {
            let error = PathSet::new([pattern]).unwrap_err().to_string();
            assert!(error.contains(reason) && error.contains(pattern), "{pattern}: {error}");
        }
    }
}
