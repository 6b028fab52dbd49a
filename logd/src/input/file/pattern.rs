//! The files that a pattern names.
//!
//! `*`, `?`, `[…]` and `{…}` match within a name, `**` any number of directories, none included, as in shells,
//! git and logrotate's relatives. Hidden names need a pattern that begins with a dot. `**` does not follow
//! links to directories, so that it always ends.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path, PathBuf};

use config_documents::hint::nearest;
use config_documents::schema::logd::FilePattern;
use globset::{GlobBuilder, GlobMatcher};

use super::rotated::is_rotated_name;

#[derive(Debug)]
pub(super) struct Pattern {
    /// For messages.
    text: PathBuf,
    parts: Vec<Part>,
    exclude: Vec<FilePattern>,
}

#[derive(Debug)]
enum Part {
    Name(OsString),
    Glob { matcher: GlobMatcher, hidden: bool },
    AnyDepth,
}

impl Part {
    fn matches(&self, name: &OsStr) -> bool {
        match self {
            Self::Name(own) => own == name,
            Self::Glob { matcher, hidden } => (*hidden || !is_hidden(name)) && matcher.is_match(name),
            Self::AnyDepth => !is_hidden(name),
        }
    }
}

fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

/// The result of matching a pattern.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// In order. A path without wildcards need not exist.
    pub(super) paths: Vec<PathBuf>,
    /// The directories in which matching files can appear.
    pub(super) dirs: Vec<PathBuf>,
    /// Directories that could not be read.
    pub(super) errors: Vec<(PathBuf, io::Error)>,
}

impl Pattern {
    pub(super) fn new(text: PathBuf, exclude: Vec<FilePattern>) -> Self {
        let names = text.components().filter_map(|part| match part {
            Component::Normal(name) => Some(name),
            _ => None,
        });
        let parts = names.map(|name| {
            let text = name.to_string_lossy();
            let glob = GlobBuilder::new(&text).literal_separator(true).build();
            match glob {
                _ if text == "**" => Part::AnyDepth,
                Ok(glob) if text.contains(['*', '?', '[', '{']) => {
                    Part::Glob { matcher: glob.compile_matcher(), hidden: text.starts_with('.') }
                }
                _ => Part::Name(name.to_owned()),
            }
        });
        let parts = parts.collect();
        Self { text, parts, exclude }
    }

    /// Replaces the text in messages.
    pub(super) fn shown_as(self, text: PathBuf) -> Self {
        Self { text, ..self }
    }

    pub(super) fn find(&self) -> Found {
        let mut found = Found::default();
        walk(PathBuf::from("/"), &self.parts, &mut found);
        found.paths.retain(|path| !self.exclude.iter().any(|exclude| exclude.matches(path)));
        for list in [&mut found.paths, &mut found.dirs] {
            list.sort();
            list.dedup();
        }
        found
    }

    /// True if the pattern names this path.
    pub(super) fn matches(&self, path: &Path) -> bool {
        let names: Vec<&OsStr> = path.iter().skip(1).collect();
        matches(&self.parts, &names) && !self.exclude.iter().any(|exclude| exclude.matches(path))
    }

    /// Why no file matches.
    pub(super) fn explain_nothing(&self) -> String {
        let text = self.text.display();
        if self.text.is_dir() {
            return format!("{text} is a directory: write {text}/* for the files in it");
        }
        // The part of the path that exists, and the name that does not.
        let mut dir = PathBuf::from("/");
        for part in &self.parts {
            let Part::Name(name) = part else { break };
            let next = dir.join(name);
            if next.exists() {
                dir = next;
                continue;
            }
            if let Ok(target) = std::fs::read_link(&next) {
                return format!("{} links to {}, which does not exist", next.display(), target.display());
            }
            let names: Vec<String> = std::fs::read_dir(&dir)
                .map(|entries| entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
                .unwrap_or_default();
            let names = names.iter().filter(|other| !is_rotated_name(name, OsStr::new(other)));
            let near = nearest(&name.to_string_lossy(), names.map(String::as_str));
            let near = near.map(|near| format!("; did you mean {}?", dir.join(near).display())).unwrap_or_default();
            return format!("{} does not exist{near}", next.display());
        }
        format!("no file matches {text}")
    }
}

fn walk(dir: PathBuf, parts: &[Part], found: &mut Found) {
    let Some((part, rest)) = parts.split_first() else { return };
    if let Part::Name(name) = part {
        let path = dir.join(name);
        if rest.is_empty() {
            found.paths.push(path);
            found.dirs.push(dir);
        } else {
            walk(path, rest, found);
        }
        return;
    }
    let any_depth = matches!(part, Part::AnyDepth);
    if any_depth && !rest.is_empty() {
        walk(dir.clone(), rest, found);
    }
    match std::fs::read_dir(&dir) {
        Ok(entries) => {
            for entry in entries.flatten().filter(|entry| part.matches(&entry.file_name())) {
                let path = entry.path();
                let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
                let is_dir = if is_link { path.is_dir() } else { entry.file_type().is_ok_and(|kind| kind.is_dir()) };
                if is_dir && is_link && any_depth {
                    continue;
                }
                match is_dir {
                    true if any_depth => walk(path, parts, found),
                    true if !rest.is_empty() => walk(path, rest, found),
                    true => {}
                    false if rest.is_empty() => found.paths.push(path),
                    false => {}
                }
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound || error.kind() == io::ErrorKind::NotADirectory => {}
        Err(error) => found.errors.push((dir.clone(), error)),
    }
    found.dirs.push(dir);
}

fn matches(parts: &[Part], names: &[&OsStr]) -> bool {
    match (parts, names) {
        ([], names) => names.is_empty(),
        ([Part::AnyDepth, rest @ ..], names) => {
            let skipped = names.iter().take_while(|name| !is_hidden(name)).count();
            match rest.is_empty() {
                true => skipped == names.len() && skipped > 0,
                false => (0..=skipped).any(|skip| matches(rest, &names[skip..])),
            }
        }
        ([part, rest @ ..], [name, names @ ..]) => part.matches(name) && matches(rest, names),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [&str; 8] =
        ["0.log", "a/1.log", "a/b/2.log", "a/b/2.txt", "a/.old/3.log", "a/.4.log", "a/debug.log", "c[1]/5.log"];

    fn found(pattern: &str, exclude: &[&str]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        for name in FILES {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), dir.path().join("a/loop")).unwrap();
        let exclude = exclude.iter().map(|text| text.parse().unwrap()).collect();
        let pattern = Pattern::new(dir.path().join(pattern), exclude);
        let found = pattern.find();
        for name in FILES {
            let path = dir.path().join(name);
            assert_eq!(pattern.matches(&path), found.paths.contains(&path), "{name}");
        }
        let relative = found.paths.iter().map(|path| path.strip_prefix(dir.path()).unwrap().to_str().unwrap().into());
        relative.collect()
    }

    #[test]
    fn patterns_find_what_shells_find() {
        assert_eq!(found("**/*.log", &[]), ["0.log", "a/1.log", "a/b/2.log", "a/debug.log", "c[1]/5.log"]);
        assert_eq!(found("a/**", &[]), ["a/1.log", "a/b/2.log", "a/b/2.txt", "a/debug.log"]);
        assert_eq!(found("a/**/b/*.{log,txt}", &["*.txt"]), ["a/b/2.log"]);
        assert_eq!(found("*/*.log", &["debug*"]), ["a/1.log", "c[1]/5.log"]);
        assert_eq!(found("a/.*.log", &[]), ["a/.4.log"]);
        assert_eq!(found("a/loop/0.log", &[]), ["a/loop/0.log"]);
        assert_eq!(found("none.log", &[]), ["none.log"]);
    }

    #[test]
    fn missing_files_are_explained() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("nginx")).unwrap();
        let explain = |path: &str| Pattern::new(dir.path().join(path), Vec::new()).explain_nothing();
        assert!(explain("ngnix/*.log").ends_with("/nginx?"), "{}", explain("ngnix/*.log"));
        assert!(explain("nginx").contains("is a directory"));
        assert!(explain("nginx/*.log").starts_with("no file matches"));
        assert!(explain("nginx/access.log").ends_with("access.log does not exist"));
        std::os::unix::fs::symlink("data/a.log", dir.path().join("link.log")).unwrap();
        assert!(explain("link.log").ends_with("/link.log links to data/a.log, which does not exist"));
    }
}
