//! Which files a service installs on a node: one directory of all layers of the node's search path.
//!
//! Invariants: the gate, the agent and the command line call `Renderer::install_set`, so they agree on which
//! layer's file counts, and on what cannot be installed. A rendered name belongs to one file, whichever layer it is
//! from and whether it is a template there. A relative link stays inside the directory.
//!
//! Non-goals: rendering, and writing files.

use std::collections::BTreeMap;

use super::{Item, rendered_name};
use config_documents::{ConfError, FileKind, Files, Mistake, SearchPath};

/// Names that mean something to git alone.
const GIT_FILES: [&str; 3] = [".gitattributes", ".gitignore", ".gitkeep"];

/// A file of the layers that is installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerFile {
    /// In the working copy: `default/nginx/nginx.conf.j2`.
    pub path: String,
    pub kind: FileKind,
    /// The permissions that it may have at most.
    pub mode: Option<u32>,
    /// The node must not have a file of this name. `path` is that of the `.files.toml` that says so.
    pub is_absent: bool,
    /// With `is_absent`: the repository has no file for this name, and what the machine has there stays.
    pub is_left: bool,
    pub item: Option<Item>,
}

impl LayerFile {
    pub fn new(path: String, kind: FileKind) -> Self {
        Self { path, kind, mode: None, is_absent: false, is_left: false, item: None }
    }

    /// Whether two files differ at most in their source and their content.
    pub fn is_installed_like(&self, other: &Self) -> bool {
        // A new field does not compile until it is decided whether it counts.
        let Self { kind, mode, is_absent, is_left, path: _, item: _ } = self;
        *kind == other.kind && *mode == other.mode && *is_absent == other.is_absent && *is_left == other.is_left
    }

    /// True if the file is rendered for each node. A link is none, whatever its name.
    pub fn is_template(&self) -> bool {
        matches!(self.kind, FileKind::File { .. }) && rendered_name(&self.path).is_some()
    }
}

/// The files of a directory of the layers by their name on the node, relative to where they are installed.
/// Per name the file of the most specific layer counts. This is the set without `.files.toml`, which
/// [`Renderer::install_set`](super::Renderer::install_set) applies.
pub fn install_set(
    files: &dyn Files,
    search_path: &SearchPath,
    from: &str,
) -> Result<BTreeMap<String, LayerFile>, ConfError> {
    let (set, mistakes) = most_specific(files, search_path, from)?;
    validated(set, mistakes)
}

/// The files that count, and the names that one layer has twice.
pub(super) fn most_specific(
    files: &dyn Files,
    search_path: &SearchPath,
    from: &str,
) -> Result<(BTreeMap<String, LayerFile>, Vec<Mistake>), ConfError> {
    let mut set: BTreeMap<String, LayerFile> = BTreeMap::new();
    let mut mistakes = Vec::new();
    for layer in search_path.directories() {
        let directory = format!("{layer}/{from}");
        let mut own = BTreeMap::new();
        for path in files.list(&directory)? {
            let name = &path[directory.len() + 1..];
            if GIT_FILES.contains(&name.rsplit('/').next().unwrap_or(name)) {
                continue;
            }
            let Some(kind) = files.kind(&path)? else { continue };
            let file = LayerFile::new(path.clone(), kind);
            let name = if file.is_template() { rendered_name(name).unwrap_or(name) } else { name };
            if let Some(other) = own.insert(name.to_owned(), file) {
                let message = format!("{path} and {} are both {name} on a node", other.path);
                mistakes.push(Mistake::whole(&path, message).with_hint("remove one of them"));
            }
        }
        for (name, file) in own {
            set.entry(name).or_insert(file);
        }
    }
    Ok((set, mistakes))
}

pub(super) fn validated(
    set: BTreeMap<String, LayerFile>,
    mut mistakes: Vec<Mistake>,
) -> Result<BTreeMap<String, LayerFile>, ConfError> {
    mistakes.extend(files_that_are_directories(&set));
    mistakes.extend(set.iter().filter_map(|(name, file)| link_that_leaves(name, file)));
    if mistakes.is_empty() { Ok(set) } else { Err(ConfError::Refused(mistakes.into())) }
}

/// A name that is a file in one layer cannot be a directory in another one.
fn files_that_are_directories(set: &BTreeMap<String, LayerFile>) -> Vec<Mistake> {
    let parents = |name: &str| name.match_indices('/').map(|(end, _)| end).collect::<Vec<_>>();
    let mut found: BTreeMap<&str, Mistake> = BTreeMap::new();
    for (name, inner) in set {
        let above = parents(name).into_iter().find_map(|end| set.get_key_value(&name[..end]));
        let Some((above, file)) = above else { continue };
        let message = format!("{above} is a file here, and a directory in {}", inner.path);
        found.entry(above).or_insert_with(|| Mistake::whole(&file.path, message).with_hint("rename one of them"));
    }
    found.into_values().collect()
}

/// A link could otherwise lead a service, or the next installation, to any file of the machine. Where an
/// absolute one leads depends on the directory into which an agent installs it.
fn link_that_leaves(name: &str, file: &LayerFile) -> Option<Mistake> {
    let FileKind::Link(target) = &file.kind else { return None };
    if target.starts_with(b"/") || stays_inside(name, target) {
        return None;
    }
    let target = String::from_utf8_lossy(target);
    let mistake = Mistake::whole(&file.path, format!("it is a link to {target}, outside of the installed directory"));
    Some(mistake.with_hint("a link may lead to another file of the directory, or to /dev/null"))
}

/// Whether the relative target of a link is below the directory that the link's name is relative to. A `..`
/// behind another name may lead anywhere, since that name may be a link.
fn stays_inside(name: &str, target: &[u8]) -> bool {
    let mut parts = target.split(|byte| *byte == b'/').filter(|part| *part != b".").peekable();
    let mut up = 0;
    while parts.next_if(|part| *part == b"..").is_some() {
        up += 1;
    }
    up <= name.matches('/').count() && !parts.any(|part| part == b"..")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use config_documents::MemoryFiles;

    fn set(paths: &[&str]) -> Result<Vec<(String, String)>, String> {
        let files = MemoryFiles::from_texts(paths.iter().map(|path| (*path, "")));
        let search_path = SearchPath::of_node("n1", &["relays".to_owned()]);
        let set = install_set(&files, &search_path, "nginx").map_err(|error| error.to_string())?;
        Ok(set.into_iter().map(|(name, file)| (name, file.path)).collect())
    }

    #[test]
    fn most_specific_layer_counts_for_each_file() {
        let expected = [
            ("conf.d/a.conf", "n1/nginx/conf.d/a.conf"),
            ("conf.d/b.conf", "relays/nginx/conf.d/b.conf.j2"),
            ("mime.types", "global/nginx/mime.types"),
            ("nginx.conf", "default/nginx/nginx.conf.j2"),
        ];
        let expected: Vec<_> = expected.iter().map(|(name, path)| ((*name).to_owned(), (*path).to_owned())).collect();
        let paths = [
            "default/nginx/.gitkeep",
            "default/nginx/conf.d/a.conf.j2",
            "default/nginx/conf.d/b.conf",
            "default/nginx/nginx.conf.j2",
            "default/nginx2/other",
            "global/nginx/mime.types",
            "global/nginx/nginx.conf",
            "n1/nginx/conf.d/a.conf",
            "n2/nginx/conf.d/c.conf",
            "relays/nginx/conf.d/b.conf.j2",
        ];
        assert_eq!(set(&paths).unwrap(), expected);
        assert_eq!(set(&["default/other/x"]).unwrap(), []);
    }

    #[test]
    fn links_stay_inside_the_directory() {
        for target in ["b", "./b", "b/c", "../x", ".././x", "a..b"] {
            assert!(stays_inside("conf.d/a", target.as_bytes()), "{target}");
        }
        for target in ["../../x", "../..", "b/../../x", "b/..", "./../../x"] {
            assert!(!stays_inside("conf.d/a", target.as_bytes()), "{target}");
        }
        let link = |target: &[u8]| LayerFile::new("default/nginx/a".into(), FileKind::Link(target.to_vec()));
        assert_eq!(link_that_leaves("a", &link(b"/dev/null")), None);
        let mistake = link_that_leaves("a", &link(b"../x")).unwrap().to_string();
        assert!(mistake.starts_with("default/nginx/a: it is a link to ../x, outside"), "{mistake}");
    }

    #[test]
    fn ambiguous_names_are_refused() {
        for (paths, message) in [
            (
                ["default/nginx/a", "default/nginx/a.j2"],
                "default/nginx/a.j2: default/nginx/a.j2 and default/nginx/a are both a on a node; hint: remove one of them",
            ),
            (
                ["default/nginx/conf", "n1/nginx/conf/x"],
                "default/nginx/conf: conf is a file here, and a directory in n1/nginx/conf/x; hint: rename one of them",
            ),
        ] {
            assert_eq!(set(&paths).unwrap_err(), message);
        }
    }
}
