//! Every list that `blocked.never` names must exist on each node, and have entries.
//!
//! Only a change of that name or of that list is refused. Any other change gets a note, so a machine can enrol although
//! its layers lack the list. Its alarms then only report.

use std::collections::HashMap;

use config_documents::schema::cidr::never_lists;
use config_documents::{DocumentKind, FileKind, SearchPath};
use ec_blocks::list;

use super::layers::View;
use super::nodes::{in_repo, locate};
use super::{Collector, FilesError, LISTS, Mistake};

/// Checks the nodes with these search paths. Documents with syntax errors are reported elsewhere.
pub(super) fn check(
    view: &View<'_>,
    subcluster: &str,
    paths: &[SearchPath],
    collector: &mut Collector,
) -> Result<(), FilesError> {
    let mut lists = Lists { view, subcluster, states: HashMap::new() };
    for path in paths {
        let Ok(layers) = view.layers(subcluster, path, DocumentKind::Cidr)? else { continue };
        let document = layers.merged();
        for (name, location) in never_lists(&document) {
            let Some(message) = lists.mistake(path, name)? else { continue };
            let hint =
                format!("never takes networks, \"private\", and the names of files in {LISTS} of a node's layers");
            let mistake = in_repo(subcluster, Mistake::at_location(&location, message).with_hint(hint));
            if lists.is_changed(path, name) || !lists.was_named(path, name)? {
                collector.add(mistake);
            } else {
                collector.note(mistake);
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum State {
    Absent,
    /// Its target could change without the permission `control`.
    Link,
    Empty,
    Usable,
}

struct Lists<'v, 'a> {
    view: &'v View<'a>,
    subcluster: &'v str,
    /// By path in the working copy, so that each list is parsed once.
    states: HashMap<String, State>,
}

impl Lists<'_, '_> {
    fn mistake(&mut self, path: &SearchPath, name: &str) -> Result<Option<String>, FilesError> {
        for file in candidates(path, name) {
            if !self.states.contains_key(&file) {
                let state = self.read(&file)?;
                self.states.insert(file.clone(), state);
            }
            match self.states[&file] {
                State::Absent => {}
                State::Link => return Ok(Some(format!("the list {file} must be a file, not a link"))),
                State::Empty => return Ok(Some(format!("the list {file} is empty"))),
                State::Usable => return Ok(None),
            }
        }
        Ok(Some(format!("unknown list \"{name}\"")))
    }

    fn read(&self, path: &str) -> Result<State, FilesError> {
        let (repo, file) = locate(self.subcluster, path);
        let Some(proposed) = self.view.proposal.repos.get(repo) else { return Ok(State::Absent) };
        match proposed.files.kind(file)? {
            None => return Ok(State::Absent),
            Some(FileKind::File { .. }) => {}
            Some(_) => return Ok(State::Link),
        }
        match proposed.files.read(file) {
            Ok(Some(data)) if list::parse(&data).entries.iter().any(|entry| !entry.excluded) => Ok(State::Usable),
            Ok(_) => Ok(State::Empty),
            Err(error) if error.is_too_large() => Ok(State::Usable),
            Err(error) => Err(error),
        }
    }

    fn is_changed(&self, path: &SearchPath, name: &str) -> bool {
        candidates(path, name).iter().any(|candidate| {
            let (repo, file) = locate(self.subcluster, candidate);
            let proposed = self.view.proposal.repos.get(repo);
            proposed.is_some_and(|proposed| proposed.changes.iter().any(|change| change.path == file.as_bytes()))
        })
    }

    fn was_named(&self, path: &SearchPath, name: &str) -> Result<bool, FilesError> {
        let Some(former) = self.view.former(self.subcluster, path, DocumentKind::Cidr)? else { return Ok(false) };
        Ok(never_lists(&former).iter().any(|(known, _)| *known == name))
    }
}

/// Returns the paths at which a node searches a list, most specific first.
pub(crate) fn candidates(path: &SearchPath, name: &str) -> Vec<String> {
    path.directories().iter().map(|layer| format!("{layer}/{LISTS}{name}")).collect()
}
