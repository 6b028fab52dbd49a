//! The labels that the policy of SELinux gives the paths of a plan.
//!
//! They are looked up before the first change, so that a file has its label before it gets its name. If the lookup
//! fails, the installation goes on, because a rollback has to end. A file then has the label of the one that it
//! replaces, or else that of its directory.

use std::collections::BTreeMap;

use super::access::{FileState, Kind};
use super::plan::ChangeSet;
use ec_client::selinux::{self, Class, Label};

/// Empty where SELinux is off.
#[derive(Debug, Default)]
pub(super) struct Labels(BTreeMap<(Class, String), Label>);

impl Labels {
    /// Looks up the labels for both sides of a plan.
    pub(super) fn of(plan: &ChangeSet) -> Labels {
        let mut labels = Labels::default();
        if !selinux::is_enabled() {
            return labels;
        }
        for (class, paths) in paths_by_class(plan) {
            match selinux::labels_of(class, &paths) {
                Ok(found) => labels.add(class, &paths, found),
                Err(error) => tracing::warn!(%error, "files are installed without the labels of the SELinux policy"),
            }
        }
        labels
    }

    pub(super) fn of_file(&self, path: &str, state: &FileState) -> Option<&Label> {
        self.0.get(&(class_of(state), path.to_owned()))
    }

    pub(super) fn of_directory(&self, path: &str) -> Option<&Label> {
        self.0.get(&(Class::Directory, path.to_owned()))
    }

    fn add(&mut self, class: Class, paths: &[&str], found: Vec<Option<Label>>) {
        for (path, label) in paths.iter().zip(found) {
            if let Some(label) = label {
                self.0.insert((class, (*path).to_owned()), label);
            }
        }
    }
}

fn paths_by_class(plan: &ChangeSet) -> BTreeMap<Class, Vec<&str>> {
    let mut paths: BTreeMap<Class, Vec<&str>> = BTreeMap::new();
    for change in &plan.changes {
        for state in change.before.iter().chain(&change.after) {
            paths.entry(class_of(state)).or_default().push(&change.path);
        }
    }
    for directory in plan.directories.iter().chain(&plan.replaced_directories) {
        paths.entry(Class::Directory).or_default().push(&directory.path);
    }
    paths.values_mut().for_each(Vec::dedup);
    paths
}

fn class_of(state: &FileState) -> Class {
    match state.kind {
        Kind::File { .. } => Class::File,
        Kind::Link { .. } => Class::Link,
    }
}
