//! Which subjects the commits of people change. All of it compares plans, and blocks.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::{DocumentKind, Overlay, services};
use config_plan::Impact;
use ec_wire::changes::WORKING_COPY;
use repos::Oid;

use super::subcluster::{Subcluster, revision_in};
use crate::entry::{Change, Head, Heads, NodeRecord, Revisions, Stop, Subjects, oldest};
use crate::error::{Error, Result};
use crate::revisions::changes::{Commit, commits, impacts};
use crate::revisions::history::open_changes;
use crate::revisions::trees::{self, changed_paths};
use crate::tree_files::in_working_copy;

/// More commits count as one, because each costs a comparison of all plans.
const COMPARED: usize = 50;

type Paths = BTreeSet<String>;

impl Subcluster<'_> {
    /// Returns the commits of people after `from` up to `to`, oldest first. Each has only the subjects whose plans differ in the
    /// end.
    pub(super) fn changes(&self, from: &Heads, to: &Heads) -> Result<Vec<Change>> {
        let of_people = self.commits_of_people(from, to)?;
        if of_people.is_empty() {
            return Ok(Vec::new());
        }
        let nodes = self.nodes();
        let mut changes = Vec::new();
        for (revisions, commit) in &of_people {
            let subjects = self.subjects_between(&nodes, &commit.before, &commit.after)?;
            changes.push(Change { revisions: revisions.clone(), subjects, ..Change::default() });
        }

        let steps: Vec<&Commit> = of_people.iter().map(|(_, commit)| commit).collect();
        let with_subjects = changes.iter().filter(|change| !change.subjects.is_empty()).count();
        let may_cancel = with_subjects > 1 || (with_subjects == 1 && !is_whole_way(&steps, from, to));
        let lasting = may_cancel.then(|| self.subjects_between(&nodes, from, to)).transpose()?;
        let counts_readers = self.counts_readers()?;
        for (change, commit) in changes.iter_mut().zip(steps) {
            if change.subjects.is_empty() && !counts_readers {
                continue;
            }
            let paths = changed_paths(self.view, &commit.before, &commit.after)?;
            if change.subjects.is_empty() {
                change.subjects = self.readers(&nodes, (from, to), &(&paths & &changed_paths(self.view, from, to)?))?;
                continue;
            }
            if let Some(lasting) = &lasting {
                change.subjects.retain(|service, node| lasting.contains(service, node));
                if commit.after != *to && !change.subjects.is_empty() {
                    change.hidden = self.hidden(&change.subjects, &commit.before, to, &paths)?;
                }
            }
            change.hidden_by_layer = self.hidden_by_layer(&change.subjects, &commit.before, to, &paths)?;
        }
        Ok(changes)
    }

    /// Whether a file that no service uses changes the working copies in which some program may read it. A policy asks for that,
    /// and so does a commit that has to be rolled back unless it is confirmed.
    pub(super) fn counts_readers(&self) -> Result<bool> {
        Ok(!self.record.unconfirmed.is_empty() || trees::policy_at(self.view, self.name, &self.stable)?.is_some())
    }

    pub(super) fn commits_of_people(&self, from: &Heads, to: &Heads) -> Result<Vec<(Revisions, Commit)>> {
        let mut all = Revisions::new();
        let mut start = from.clone();
        for (repo, head) in to {
            let records = open_changes(self.state, self.view, repo, (revision_in(from, repo), head.revision))?;
            all.extend(records.into_iter().map(|record| (record.repo, record.revision)));
            start.entry(repo.clone()).or_insert(Head { revision: 0, commit: Oid::NULL });
        }
        if all.is_empty() {
            return Ok(Vec::new());
        }
        let listed = if all.len() > COMPARED { None } else { commits(self.state, self.view, &start, to)? };
        let Some(listed) = listed else {
            return Ok(vec![(all, Commit { parts: Vec::new(), before: from.clone(), after: to.clone() })]);
        };
        let mut found = Vec::new();
        for commit in listed {
            let revisions: Revisions = commit.revisions().collect();
            if !revisions.is_disjoint(&all) {
                found.push((revisions, commit));
            }
        }
        Ok(found)
    }

    /// Returns the subjects of a commit that are the same at `to` without its files.
    fn hidden(&self, subjects: &Subjects, before: &Heads, to: &Heads, paths: &Paths) -> Result<Subjects> {
        let last_tree = trees::files(self.view, self.name, to)?;
        let earlier_tree = trees::files(self.view, self.name, before)?;
        let without_commit = Overlay::new(&last_tree, &earlier_tree, paths.iter().map(String::as_str));
        let mut effective = Subjects::default();
        if let Ok(change) = config_plan::Change::new(&without_commit, &last_tree, paths) {
            for node in self.nodes_of(subjects) {
                add_subjects(&mut effective, node, &change.impact_on(&self.view.spec(node)).map_err(Error::internal)?);
            }
        }

        // The tree without the commit may have no plans. Then no node is ruled out.
        let services: BTreeSet<&str> = effective.by_service().map(|(service, _)| service).collect();
        let mut hidden = subjects.clone();
        hidden.retain(|service, node| services.contains(service) && !effective.contains(service, node));
        Ok(hidden)
    }

    /// A canary that gets its own version of a file from the same commit does not test the shared version.
    fn hidden_by_layer(&self, subjects: &Subjects, before: &Heads, to: &Heads, paths: &Paths) -> Result<Vec<Subjects>> {
        let mut layers: BTreeMap<&str, Paths> = BTreeMap::new();
        for path in paths {
            if let Some((layer, _)) = path.split_once('/') {
                layers.entry(layer).or_default().insert(path.clone());
            }
        }
        if layers.len() < 2 || subjects.nodes().len() < 2 {
            return Ok(Vec::new());
        }
        for node in self.nodes() {
            layers.remove(node.name.as_str());
        }
        layers.values().map(|own| self.hidden(subjects, before, to, own)).collect()
    }

    /// Returns the subjects whose pins in a stop make a difference to `to`. That includes those of nodes that have joined since.
    pub(super) fn held_back(&self, stop: &Stop, to: &Heads) -> Result<Subjects> {
        let mut held_back = Subjects::default();
        let own_paths = self.paths_of(&stop.revisions)?;
        for (pin, pinned) in self.by_pin(stop) {
            let due = oldest([to, &pin]);
            let nodes = self.nodes_of(&pinned);
            let mut differing = self.subjects_between(&nodes, &due, to)?;
            let paths = &changed_paths(self.view, &due, to)? & &own_paths;
            differing.extend(self.readers(&nodes, (&due, to), &paths)?.iter());
            let members = trees::changed_members(self.view, self.name, &due, to)?;
            differing.extend(members.iter().map(|node| (WORKING_COPY, node)));
            held_back.extend(pinned.iter().filter(|(service, node)| differing.contains(service, node)));
        }
        Ok(held_back)
    }

    /// Returns the different pins of a stop, each with its subjects.
    pub(super) fn by_pin(&self, stop: &Stop) -> Vec<(Heads, Subjects)> {
        let mut all: BTreeMap<Revisions, (Heads, Subjects)> = BTreeMap::new();
        for node in self.nodes() {
            for (service, pin) in stop.pins.on(&node.name) {
                let key = pin.iter().map(|(repo, head)| (repo.clone(), head.revision)).collect();
                all.entry(key).or_insert_with(|| (pin, Subjects::default())).1.insert(service, &node.name);
            }
        }
        all.into_values().collect()
    }

    pub(super) fn nodes_of(&self, subjects: &Subjects) -> Vec<&NodeRecord> {
        let names = subjects.nodes();
        let mut nodes = self.nodes();
        nodes.retain(|node| names.contains(&node.name));
        nodes
    }

    pub(super) fn paths_of(&self, revisions: &Revisions) -> Result<Paths> {
        let mut paths = Paths::new();
        for (repo, revision) in revisions.iter().filter(|(repo, _)| self.follows(repo)) {
            let Some(record) = self.state.revision(repo, *revision)? else { continue };
            paths.extend(
                trees::paths_of(self.state, self.view, &record)?.iter().map(|path| in_working_copy(repo, path)),
            );
        }
        Ok(paths)
    }

    pub(super) fn nodes(&self) -> Vec<&NodeRecord> {
        self.view.nodes.values().filter(|node| node.subcluster == *self.name).map(AsRef::as_ref).collect()
    }

    /// Returns the subjects of some nodes whose plans differ between two targets.
    pub(super) fn subjects_between(&self, nodes: &[&NodeRecord], from: &Heads, to: &Heads) -> Result<Subjects> {
        let mut subjects = Subjects::default();
        if from != to {
            for (node, impact) in nodes.iter().zip(impacts(self.state, self.view, nodes, from, to)?) {
                add_subjects(&mut subjects, node, &impact);
            }
        }
        Ok(subjects)
    }

    /// Returns the working copies in which a program that no service declares may read one of these paths. A managed node has no
    /// such program.
    fn readers(&self, nodes: &[&NodeRecord], (from, to): (&Heads, &Heads), paths: &Paths) -> Result<Subjects> {
        let mut paths = paths.clone();
        paths.retain(|path| !path.split_once('/').is_some_and(|(_, name)| is_document(name)));
        let before = trees::files(self.view, self.name, from)?;
        let after = trees::files(self.view, self.name, to)?;
        let mut readers = Subjects::default();
        let Ok(change) = config_plan::Change::new(&before, &after, &paths) else { return Ok(readers) };
        for node in nodes {
            let spec = self.view.spec(node);
            if spec.declarations.systems.is_none() && change.is_in_layers(&spec) {
                readers.insert(WORKING_COPY, &node.name);
            }
        }
        Ok(readers)
    }
}

/// A service that reads the working copy changes together with it.
fn add_subjects(subjects: &mut Subjects, node: &NodeRecord, impact: &Impact) {
    for service in &impact.services {
        subjects.insert(service, &node.name);
    }
    if impact.changes_reader {
        subjects.insert(WORKING_COPY, &node.name);
    }
}

/// Whether no other commit lies between two targets.
fn is_whole_way(commits: &[&Commit], from: &Heads, to: &Heads) -> bool {
    let starts = commits.iter().map(|commit| &commit.before).chain([to]);
    starts.eq([from].into_iter().chain(commits.iter().map(|commit| &commit.after)))
}

fn is_document(name: &str) -> bool {
    name == services::FILE || DocumentKind::of_file_name(name).is_some()
}

/// Removes and returns the changes that have one of these subjects or revisions, and all that share a subject with those.
pub(super) fn take_tied(changes: &mut Vec<Change>, subjects: &Subjects, revisions: &Revisions) -> Vec<Change> {
    let mut reached = subjects.clone();
    let mut tied = Vec::new();
    while let Some(at) = changes
        .iter()
        .position(|change| change.subjects.intersects(&reached) || !change.revisions.is_disjoint(revisions))
    {
        let change = changes.remove(at);
        reached.extend(change.subjects.iter());
        tied.push(change);
    }
    tied
}

/// Takes these subjects out of their changes, and returns them as changes of their own.
pub(super) fn split_off(changes: &mut Vec<Change>, subjects: &Subjects) -> Vec<Change> {
    let mut parts = Vec::new();
    changes.retain_mut(|change| {
        if !change.subjects.intersects(subjects) {
            return true;
        }
        let mut part = change.clone();
        part.retain(|service, node| subjects.contains(service, node));
        parts.push(part);
        change.retain(|service, node| !subjects.contains(service, node));
        !change.subjects.is_empty()
    });
    parts
}
