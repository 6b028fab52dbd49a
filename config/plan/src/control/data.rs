//! Data: the files of a service that cannot start anything, so that changing them needs no `control`.
//!
//! A file is data if the service names it so, it is regular and not executable, no link gives it another name, and it
//! has no directive that reaches beyond it.

use std::cell::RefCell;
use std::collections::HashMap;

use crate::tree::with_parents;
use crate::{FileKey, LayerPath, Patterns, PlannedFile};
use config_documents::{FileKind, Files, FilesError};
use ec_wire::spec::DeclaredService;

pub(super) const PLAIN: FileKind = FileKind::File { executable: false };

/// False for a zone with `$INCLUDE`, which reads any file of the machine, and for an access table with `FILTER`, which
/// hands mail to any program of `master.cf`.
pub fn is_inert(name: &str, content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content).to_ascii_lowercase();
    let is_in_word = |next: char| next.is_alphanumeric() || next == '_';
    let includes = text.split("$include").skip(1).any(|rest| !rest.starts_with(is_in_word));
    let mut pairs = text.split_whitespace().zip(text.split_whitespace().skip(1));
    // A comment may stand between the action and its transport.
    let filters =
        name.contains("access") && pairs.any(|(action, next)| action == "filter" && next.contains([':', '#']));
    !includes && !filters
}

/// Which names are data in the installed directories of one tree.
pub(crate) struct DataNames<'a> {
    files: &'a dyn Files,
    pub(crate) patterns: Patterns,
    /// Where links lead, by the directory of a layer that has them.
    links: RefCell<HashMap<String, Vec<String>>>,
}

impl<'a> DataNames<'a> {
    pub(crate) fn new(files: &'a dyn Files) -> Self {
        Self { files, patterns: Patterns::default(), links: RefCell::default() }
    }

    /// Whether a file of an installed directory is data by its name and its type. Its content has to be [inert](is_inert)
    /// too.
    pub(crate) fn includes(&self, service: &DeclaredService, file: &PlannedFile<'_>) -> Result<bool, FilesError> {
        let FileKey { from, name, .. } = &file.key;
        Ok(self.is_named(service, file, name) && !self.is_linked(file, from, name)?)
    }

    /// The same for a guest's file, which would have this name among the files of a program.
    pub(crate) fn includes_guest(
        &self,
        program: &DeclaredService,
        file: &PlannedFile<'_>,
        LayerPath { from, name }: &LayerPath,
    ) -> Result<bool, FilesError> {
        let is_linked = self.is_linked(file, from, name)? || self.is_linked(file, &file.key.from, &file.key.name)?;
        Ok(self.is_named(program, file, name) && !is_linked)
    }

    fn is_named(&self, service: &DeclaredService, file: &PlannedFile<'_>, name: &str) -> bool {
        file.source.kind == PLAIN && !file.source.is_absent && self.patterns.any(&service.data, name)
    }

    /// Whether a link in a directory of the file's layers may lead to a name there.
    fn is_linked(&self, file: &PlannedFile<'_>, from: &str, name: &str) -> Result<bool, FilesError> {
        let mut links = self.links.borrow_mut();
        for layer in file.tree.layers.directories() {
            let directory = format!("{layer}/{from}");
            if !links.contains_key(&directory) {
                links.insert(directory.clone(), self.links_in(&directory)?);
            }
            if links[&directory].iter().any(|target| may_lead_to(target, name)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn links_in(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let mut targets = Vec::new();
        for path in self.files.list(directory)? {
            if let Some(FileKind::Link(target)) = self.files.kind(&path)? {
                targets.push(link_target(&path[directory.len() + 1..], &target));
            }
        }
        Ok(targets)
    }
}

/// Where the link at a path leads, without `.` and `..`. An absolute target loses its first slash.
pub(super) fn link_target(link: &str, target: &[u8]) -> String {
    let target = String::from_utf8_lossy(target);
    let mut names: Vec<&str> = if target.starts_with('/') { Vec::new() } else { link.split('/').collect() };
    names.pop();
    for name in target.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names.join("/")
}

/// Whether a [`link_target`] may be this file or a directory above it. Only the ends are compared, because servers do
/// not know where a machine has the directory.
pub(super) fn may_lead_to(target: &str, path: &str) -> bool {
    with_parents(path).filter_map(|path| target.strip_suffix(path)).any(|rest| rest.is_empty() || rest.ends_with('/'))
}
