//! Shows an operator on another machine what `eccfg adopt` would commit here.
//!
//! Invariant: a content leaves the machine only if [`adopt`](super::adopt) would commit it.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::work::files::Clash;
use agent_core::{InstallEntry, MachinePath, Service, Services};
use agent_recipes::Recipe;
use config_documents::Files;
use config_plan::preview::Content;
use config_plan::templates::FILE_RULES;
use ec_client::adoption::Found;
use ec_wire::error::Failure;
use ec_wire::hand_work::{FileVersion, HandFile, HandWork, HandWorkQuery};
use ec_wire::spec::NodeSpec;
use repos::Mode;

use super::Installer;
use super::access::{self, Kind};
use super::adopt::{self, Known, Selection, find_all};
use super::change::is_within;
use super::own::Waiting;
use super::takeover::reloading_recipe;
use super::wanted::{WantedFile, left_files, source_entries, wanted_files};

type WantedFiles = BTreeMap<MachinePath, WantedFile>;

impl Installer {
    /// Returns the services of a plan that have edited files.
    pub(crate) fn edited_services(&mut self, plan: &Services) -> BTreeSet<String> {
        let edited: BTreeSet<MachinePath> = self.edited().into_iter().collect();
        let has_edits = |entry: &InstallEntry| self.inventory.paths_of(entry).any(|path| edited.contains(path));
        plan.entries().into_iter().filter(has_edits).map(|entry| entry.service).collect()
    }

    /// Compares the directories of one service of a plan with a tree.
    pub(crate) fn hand_work(
        &mut self,
        service: &Service,
        plan: &Services,
        tree: &dyn Files,
        spec: &NodeSpec,
        query: &HandWorkQuery,
    ) -> Result<HandWork, Failure> {
        let mut wanted = wanted_beside(service, plan, tree, spec)?;
        let left = left_files(tree, &spec.with_only(vec![service.declaration.clone()]));
        let selection = Selection { left, ..self.selection(service, &spec.name, query, &wanted)? };
        let in_the_way = selection.known.as_ref().map(|known| known.in_the_way.clone()).unwrap_or_default();
        let mut found = search(&service.install, &wanted, &selection)?;
        self.leave_out_declared(&mut found, service, &in_the_way, &spec.name);

        // The other files beside the sources belong to the machine's other programs.
        let places = source_entries(service);
        let sources = wanted_files(tree, &spec.with_only(Vec::from_iter(service.sources.clone())), &places);
        let mut sources = sources.unwrap_or_default();
        sources.retain(|path, _| in_the_way.contains(path));
        if !sources.is_empty() {
            let beside = search(&places, &sources, &selection)?;
            found.files.extend(beside.files.into_iter().filter(|file| sources.contains_key(file.path.as_str())));
            found.left_out.extend(beside.left_out.into_iter().filter(|(path, _)| sources.contains_key(path.as_str())));
            wanted.extend(sources);
        }

        wanted.retain(|_, file| file.service == service.name);
        found.leave_out_secrets(Some(&self.without_secrets(found.hashes())));
        if let Some(recipe) = reloading_recipe(service) {
            leave_out_keys(&mut found, &wanted, recipe);
        }
        let mut work = self.describe_found(&service.name, found, &wanted, &in_the_way);
        if let Some(waiting) = self.waiting().get(&service.name).filter(|_| query.paths.is_empty()) {
            describe_takeover(&mut work, waiting, &wanted, &spec.name);
        }
        Ok(work)
    }

    /// Only `services.toml` can keep what was done by hand to an edit or a link.
    fn leave_out_declared(
        &mut self,
        found: &mut Found,
        service: &Service,
        in_the_way: &BTreeSet<MachinePath>,
        node: &str,
    ) {
        let declared = &service.declared_files;
        let edited = self.edited();
        for path in declared.paths() {
            let why = if in_the_way.contains(path) {
                "`links` would replace this file"
            } else if !edited.iter().any(|other| other.as_str() == path) {
                continue;
            } else if declared.is_edited(path) {
                "lines that `edits` own were changed by hand"
            } else {
                "it differs from its entry in `links`"
            };
            let remedy = format!("change services.toml to match, or run `eccfg node discard {node} {}`", service.name);
            found.left_out.push((path.to_owned(), format!("{why}; {remedy}")));
            found.misses_edit = true;
        }
    }

    fn selection(
        &mut self,
        service: &Service,
        node: &str,
        query: &HandWorkQuery,
        wanted: &WantedFiles,
    ) -> Result<Selection, Failure> {
        let waiting = self.waiting().get(&service.name);
        let changed = waiting.iter().flat_map(|one| one.paths(Clash::Replaced).chain(one.paths(Clash::Reconfigured)));
        let in_the_way: BTreeSet<MachinePath> = changed.cloned().collect();
        let directories: Vec<_> =
            service.directories().iter().map(|entry| MachinePath::new(&entry.install.to)).collect();
        for path in query.paths.iter().filter(|path| !in_the_way.contains(path.as_str())) {
            if !directories.iter().any(|directory| is_within(path, directory)) {
                return Err(Failure::new(format!("{path} is in no directory of {}", service.name)));
            }
            let is_given = wanted.contains_key(path.as_str());
            // Only with services.toml has the machine given `control` the permissions of root.
            match access::state(path) {
                Ok(None) if !is_given => return Err(Failure::new(format!("there is no file {path}"))),
                Ok(Some(_)) if !is_given && !service.is_managed() => {
                    return Err(Failure::new(format!("{path} is not in the repository; name it on {node} itself")));
                }
                _ => {}
            }
        }
        // The other nodes run the repository's versions of the files that are in the way.
        let is_for_node =
            query.own_layer || (waiting.is_some() && query.layer.as_ref().is_none_or(|layer| layer == node));
        let layer = if is_for_node { node } else { query.layer.as_deref().unwrap_or("default") };
        let is_waiting = waiting.is_some();
        let mut known = Known { in_the_way, ..self.known(&directories) };
        // The update that waits may revert their adoption.
        known.installed.retain(|path| !(is_waiting && self.is_adopted(path, node)));
        let named = query.paths.clone();
        Ok(Selection { known: Some(known), named, layer: layer.to_owned(), is_for_node, ..Selection::default() })
    }

    fn describe_found(
        &self,
        service: &str,
        found: Found,
        wanted: &WantedFiles,
        in_the_way: &BTreeSet<MachinePath>,
    ) -> HandWork {
        let written = found.files.into_iter().map(|file| (file.path, file.layer, Some(version_of(&file.content))));
        let deleted = found.deleted.into_iter().map(|file| (file.path, file.layer, None));
        let mut work = HandWork { service: service.to_owned(), misses_edit: found.misses_edit, ..HandWork::default() };
        for (path, to, on_node) in written.chain(deleted) {
            let committed = wanted.get(path.as_str());
            work.files.push(HandFile {
                source: committed.map(|file| file.layer.to_string()),
                is_rendered: committed.is_some_and(|file| file.is_template),
                is_edit: self.inventory.files.contains_key(path.as_str()) && !in_the_way.contains(path.as_str()),
                is_in_the_way: in_the_way.contains(path.as_str()),
                committed: committed.map(|file| version_of(&content_of(file))),
                path,
                to,
                on_node,
            });
        }
        work.left_out = found.left_out.into_iter().collect();
        for (path, file) in wanted.iter().filter(|(path, _)| !self.inventory.files.contains_key(*path)) {
            let is_there = matches!(access::state(path), Ok(Some(there)) if adopt::is_same(path, &file.state, &there));
            if !is_there && !in_the_way.contains(path) && work.files.iter().all(|other| other.path != path.as_str()) {
                work.incoming.push(path.to_string());
            }
        }
        work
    }
}

/// Adds what a takeover waits for, and no file of the machine shows.
fn describe_takeover(work: &mut HandWork, waiting: &Waiting, wanted: &WantedFiles, node: &str) {
    for path in waiting.paths(Clash::Reconfigured).filter(|path| matches!(access::state(path), Ok(None))) {
        let Some(file) = wanted.get(path) else { continue };
        work.files.push(HandFile {
            path: path.to_string(),
            to: format!("{node}/{}/{FILE_RULES}", file.from),
            source: Some(file.layer.to_string()),
            is_rendered: file.is_template,
            is_edit: false,
            is_in_the_way: true,
            on_node: None,
            committed: Some(version_of(&content_of(file))),
        });
    }
    let agree = format!("agree with `eccfg node discard {node} {}`, which keeps this file", work.service);
    for (clash, remedy) in [
        (Clash::Unloaded, "the running service has not loaded it; restart the service yourself"),
        (Clash::Started, "the service is stopped and disabled; start it yourself"),
        (Clash::Password, "the role has another password; store that one in the secret"),
    ] {
        for path in waiting.paths(clash).filter(|path| work.files.iter().all(|file| file.path != path.as_str())) {
            work.left_out.insert(path.to_string(), format!("{remedy}, or {agree}"));
            work.misses_edit = true;
        }
    }
}

/// Returns the files of a service, and of those that install into its directories.
fn wanted_beside(
    service: &Service,
    plan: &Services,
    tree: &dyn Files,
    spec: &NodeSpec,
) -> Result<WantedFiles, Failure> {
    let overlaps = |other: &InstallEntry| {
        let mut directories = service.install.iter().map(|own| &own.install.to);
        directories.any(|to| is_within(to, &other.install.to) || is_within(&other.install.to, to))
    };
    let mut services = plan.services().to_vec();
    services.retain(|other| other.install.iter().any(overlaps));
    let entries: Vec<InstallEntry> = services.iter().flat_map(|other| other.install.clone()).collect();
    let spec = spec.with_only(services.iter().map(|other| other.declaration.clone()).collect());
    wanted_files(tree, &spec, &entries).map_err(|error| Failure::of(&error))
}

fn search(entries: &[InstallEntry], wanted: &WantedFiles, selection: &Selection) -> Result<Found, Failure> {
    Ok(find_all(entries, wanted, selection).map_err(|error| Failure::of(&error))?.unwrap_or_default())
}

/// An account's keys are adopted by adding them to its list.
fn leave_out_keys(found: &mut Found, lists: &WantedFiles, recipe: &dyn Recipe) {
    for list in lists.values() {
        for (path, keys) in recipe.displaced_keys(&list.data) {
            found.left_out.push((path, format!("to keep them, add these keys to {}: {}", list.layer, keys.join(", "))));
            found.misses_edit = true;
        }
    }
}

fn content_of(file: &WantedFile) -> Content {
    match &file.state.kind {
        Kind::File { mode, .. } => Content::File { data: file.data.clone(), executable: mode & 0o100 != 0 },
        Kind::Link { target } => Content::Link(target.clone().into_bytes()),
    }
}

fn version_of(content: &Content) -> FileVersion {
    match content {
        Content::File { data, executable: false } => FileVersion::new(Mode::File.to_string(), data),
        Content::File { data, executable: true } => FileVersion::new(Mode::Exec.to_string(), data),
        Content::Link(target) => FileVersion::new(Mode::Symlink.to_string(), target),
    }
}
