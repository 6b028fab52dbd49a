//! Finds single files of a node's plan by their names, for a person who asks what the node gets.

use std::collections::BTreeSet;
use std::rc::Rc;

use config_documents::{EffectiveFile, FileKind};
use config_templates::{LayerFile, rendered_name};
use ec_wire::spec::InstalledDirectory;

use crate::tree::{NodeTree, below, most_specific, name_in_layer};
use crate::{FileKey, Names, NodeSpec, PlanError, PlannedFile, Planner, Service, Usage, blocks};

/// What a node has under a name of the layers.
pub enum Found<'a> {
    /// The file of that name, or those that `.files.toml` makes of it under other names.
    Files(Vec<PlannedFile<'a>>),
    /// The same, but `files` of the node's services leaves them out.
    LeftOut(Vec<PlannedFile<'a>>),
    /// A layer has this file, but `.files.toml` keeps it from the node.
    Withheld(String),
    Nothing,
}

impl<'a> Planner<'a> {
    /// Finds what a node gets under a name such as `nginx/nginx.conf`. If none of the node's known services installs the
    /// name, the result is what a service would get that did. Fails for a file with a secret that its service may not use.
    pub fn find(&self, spec: &NodeSpec, name: &str) -> Result<Found<'a>, PlanError> {
        let tree = self.tree(&spec.name, &spec.subcluster);
        let Some(source) = most_specific(&tree, name)? else {
            let files = self.made_of(spec, &tree, name, None)?;
            return self.found_or(spec, files, Found::Nothing);
        };
        if self.directories_above(spec, &tree, name)?.is_empty() {
            return Ok(Found::Files(vec![lone_file(&tree, name, source)]));
        }
        let files = self.made_of(spec, &tree, name, Some(&source.path))?;
        self.found_or(spec, files, Found::Withheld(source.path))
    }

    /// Returns what a node makes of the template at a path of the working copy, even if another layer's file covers it.
    pub fn render(&self, spec: &NodeSpec, path: &str) -> Result<Vec<PlannedFile<'a>>, PlanError> {
        let tree = self.tree(&spec.name, &spec.subcluster);
        let name = name_in_layer(path).and_then(rendered_name).unwrap_or(path);
        let mut files = self.made_of(spec, &tree, name, Some(path))?;
        files.retain(|file| file.source.path == path);
        self.require_grants(spec, &files)?;
        // Only `each` gives a template more than its own text.
        files.retain(|file| file.source.item.is_some());
        if files.is_empty() {
            files.push(lone_file(&tree, name, LayerFile::new(path.to_owned(), FileKind::File { executable: false })));
        }
        Ok(files)
    }

    /// Returns the text of a block on a node.
    pub fn block(&self, spec: &NodeSpec, name: &str) -> Result<String, PlanError> {
        let content = blocks::file(&self.tree(&spec.name, &spec.subcluster), name)?.content()?;
        Ok(String::from_utf8_lossy(&content.data).into_owned())
    }

    /// Whether a change of these paths may change a block on a node. There are no false negatives.
    pub fn may_change_block(&self, spec: &NodeSpec, name: &str, changed: &BTreeSet<String>) -> bool {
        blocks::is_touched(&self.tree(&spec.name, &spec.subcluster), name, changed)
    }

    /// Whether one of the node's services installs the directory that has a name.
    pub fn installs(&self, spec: &NodeSpec, name: &str) -> bool {
        let services = self.services(spec);
        services.iter().flat_map(|service| service.declared.sources()).any(|from| below(name, from).is_some())
    }

    /// Returns a file that no service installs as programs read it: the layers of a TOML file are merged.
    pub fn effective(&self, spec: &NodeSpec, name: &str) -> Result<EffectiveFile, PlanError> {
        Ok(self.tree(&spec.name, &spec.subcluster).renderer().conf().file(name)?)
    }

    /// `files` are a result of [`Planner::made_of`].
    fn found_or(
        &self,
        spec: &NodeSpec,
        files: Vec<PlannedFile<'a>>,
        otherwise: Found<'a>,
    ) -> Result<Found<'a>, PlanError> {
        self.require_grants(spec, &files)?;
        Ok(match files.first().map(|file| file.key.usage) {
            None => otherwise,
            Some(Usage::LeftOut) => Found::LeftOut(files),
            Some(_) => Found::Files(files),
        })
    }

    /// Fails if one of the node's services installs one of these files with a secret that it may not use.
    fn require_grants(&self, spec: &NodeSpec, files: &[PlannedFile<'a>]) -> Result<(), PlanError> {
        let mut mistakes = BTreeSet::new();
        for service in self.services(spec).iter().filter(|service| service.has_real_name()) {
            for file in files.iter().filter(|file| self.is_installed_by(service, file)) {
                mistakes.extend(file.secret_refusals(service.name()).into_values());
            }
        }
        if mistakes.is_empty() { Ok(()) } else { Err(PlanError::Mistake(Vec::from_iter(mistakes).into())) }
    }

    fn is_installed_by(&self, service: &Service, file: &PlannedFile<'_>) -> bool {
        let name = file.name();
        service.declared.directories.iter().any(|directory| {
            let Some(inner) = below(&name, &directory.from) else { return false };
            directory.files.as_ref().is_none_or(|patterns| self.patterns.any(patterns, inner))
        })
    }

    /// Returns the file of a name. Without one, returns the files that are made of `source`. Those that `files` leaves out
    /// are returned only if none is installed.
    fn made_of(
        &self,
        spec: &NodeSpec,
        tree: &Rc<NodeTree<'a>>,
        name: &str,
        source: Option<&str>,
    ) -> Result<Vec<PlannedFile<'a>>, PlanError> {
        let mut left_out = Vec::new();
        for directory in self.directories_above(spec, tree, name)? {
            let mut names = Names::All;
            if !tree.renderer().has_file_rules(&directory.from)? {
                names = Names::Only(BTreeSet::from_iter(below(name, &directory.from).map(str::to_owned)));
            }
            let mut files = self.directory_files(tree, &directory, 0, &names)?;
            files.retain(|file| !file.source.is_absent);
            if files.iter().any(|file| file.name() == name && file.source.item.is_none()) || source.is_none() {
                files.retain(|file| file.name() == name);
            } else {
                files.retain(|file| Some(file.source.path.as_str()) == source || file.name() == name);
            }
            if files.iter().any(|file| file.key.usage == Usage::Installed) {
                files.retain(|file| file.key.usage == Usage::Installed);
                return Ok(files);
            }
            if left_out.is_empty() {
                left_out = files;
            }
        }
        Ok(left_out)
    }

    /// Returns the node's entries of `install` that have a name. Without any, returns the nearest directory above the
    /// name that has a `.files.toml`.
    fn directories_above(
        &self,
        spec: &NodeSpec,
        tree: &NodeTree<'a>,
        name: &str,
    ) -> Result<Vec<InstalledDirectory>, PlanError> {
        let services = self.services(spec);
        let all = services.iter().flat_map(|service| &service.declared.directories);
        let declared: Vec<_> = all.filter(|directory| below(name, &directory.from).is_some()).cloned().collect();
        if !declared.is_empty() {
            return Ok(declared);
        }
        for (end, _) in name.rmatch_indices('/') {
            if tree.renderer().has_file_rules(&name[..end])? {
                return Ok(vec![InstalledDirectory { from: name[..end].to_owned(), ..InstalledDirectory::default() }]);
            }
        }
        Ok(Vec::new())
    }
}

/// Returns files as one text for a person. Each file that `each` has made follows a line with its name.
pub fn text_of(files: &[PlannedFile<'_>], asked: &str) -> Result<Vec<u8>, PlanError> {
    let mut text = Vec::new();
    for (index, file) in files.iter().enumerate() {
        if index > 0 {
            text.push(b'\n');
        }
        if files.len() > 1 || (file.source.item.is_some() && file.name() != asked) {
            text.extend(format!("==> {} <==\n", file.name()).into_bytes());
        }
        text.extend(&file.content()?.data);
    }
    Ok(text)
}

fn lone_file<'a>(tree: &Rc<NodeTree<'a>>, name: &str, source: LayerFile) -> PlannedFile<'a> {
    let key = FileKey { usage: Usage::Installed, from: String::new(), name: name.to_owned(), repetition: 0 };
    PlannedFile::new(tree, key, source, None)
}
