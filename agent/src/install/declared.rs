//! The edits and links of services, in the terms of this machine. A link is installed like any other file.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::{InstallEntry, MachinePath, OwnKeys, Service, TreePath};
use config_documents::schema::agent::Install;
use config_documents::schema::declared_files::{Edit, Lines};
use config_documents::schema::values::FileMode;
use config_documents::services;
use config_plan::{PlanError, Planner};
use nix::unistd::{getegid, geteuid};

use super::access::{self, FileState, Kind};
use super::lines::{Goal, Rule};
use super::plan::NotInstallable;
use super::wanted::{Wanted, WantedError, WantedFile};
use super::{Installer, Part, Request};

impl Installer {
    /// Returns the lines that the edits of these entries own, by file, once the present installation is done.
    pub(crate) fn edited_lines(&self, entries: &[InstallEntry]) -> BTreeMap<MachinePath, Vec<String>> {
        let mut edits: BTreeMap<_, _> = self.inventory.edits.iter().collect();
        if let Some(changes) = self.current() {
            edits.retain(|path, _| !changes.earlier.edits.contains_key(*path));
            edits.extend(&changes.inventory.edits);
        }
        edits.retain(|path, _| entries.iter().any(|entry| entry.declares(path)));
        edits.into_iter().map(|(path, file)| (path.clone(), file.lines())).collect()
    }
}

/// Returns the entry that stands for an edited file or a link.
pub(crate) fn declared_entry(service: &str, path: &str) -> InstallEntry {
    let (directory, name) = access::split(path);
    let pattern = globset::escape(&name.replace('\\', r"\\"));
    let install = Install {
        from: String::new(),
        to: directory.to_owned(),
        files: Some(vec![pattern.parse().expect("an escaped name of at most 255 bytes is a pattern")]),
        owner: None,
        mode: FileMode(0o644),
        whole: false,
        local: Vec::new(),
    };
    InstallEntry { service: service.to_owned(), install, own: OwnKeys::default() }
}

/// Adds the edits and links of one part. A limited plan has the accepted declarations, so there only blocks can differ.
pub(super) fn add(wanted: &mut Wanted, request: &Request<'_>, part: &Part<'_>) -> Result<(), WantedError> {
    let has_blocks = part.services.iter().any(|service| service.declared_files.blocks().next().is_some());
    let planner = has_blocks.then(|| Planner::new(part.files)).transpose()?;
    let blocks = Blocks { planner, request };
    for service in part.services {
        let paths = match &mut wanted.scope {
            Some(scope) => {
                let paths = blocks.touched_paths(service);
                scope.extend(paths.iter().map(|path| MachinePath::new(*path)));
                paths
            }
            None => service.declared_files.paths(),
        };
        for edit in service.declared_files.edits.iter().filter(|edit| paths.contains(edit.path.as_str())) {
            let rule = blocks.rule_of(edit).map_err(|error| WantedError::of(&service.name, error))?;
            wanted.edits.entry(MachinePath::new(&edit.path)).or_default().push(rule);
        }
        for (path, target) in service.declared_files.links.iter().filter(|(path, _)| paths.contains(path.as_str())) {
            wanted.files.entry(MachinePath::new(path)).or_insert_with(|| link(&service.name, path, target));
        }
    }
    Ok(())
}

/// Refuses a file of a directory at a path that a service edits, or makes a link. The servers cannot refuse that for the
/// services of `agent.toml`.
pub(super) fn refuse_conflicts(wanted: &Wanted, parts: &[Part<'_>]) -> Result<(), NotInstallable> {
    let installed: BTreeMap<&str, &WantedFile> = wanted
        .files
        .iter()
        .filter(|(_, file)| !file.is_declared_link())
        .map(|(path, file)| (path.as_str(), file))
        .collect();
    if installed.is_empty() {
        return Ok(());
    }
    for service in parts.iter().flat_map(|part| part.services) {
        if let Some((path, file)) = service.declared_files.paths().iter().find_map(|path| installed.get_key_value(path))
        {
            let path = (*path).to_owned();
            return Err(NotInstallable::Claimed { path, service: service.name.clone(), other: file.service.clone() });
        }
    }
    Ok(())
}

fn link(service: &str, path: &str, target: &str) -> WantedFile {
    let kind = Kind::Link { target: target.to_owned() };
    WantedFile {
        service: service.to_owned(),
        from: String::new(),
        to: access::split(path).0.to_owned(),
        layer: TreePath::new(services::FILE),
        state: FileState { uid: geteuid().as_raw(), gid: getegid().as_raw(), kind },
        data: Vec::new(),
        is_template: false,
        secrets: BTreeSet::new(),
    }
}

/// Reads the blocks of one tree.
struct Blocks<'a> {
    /// `None` if no service has a block.
    planner: Option<Planner<'a>>,
    request: &'a Request<'a>,
}

impl Blocks<'_> {
    /// Returns the edited files of a service that have a block which the changed paths can reach.
    fn touched_paths<'s>(&self, service: &'s Service) -> BTreeSet<&'s str> {
        let mut paths = BTreeSet::new();
        let Some((planner, limit)) = self.planner.as_ref().zip(self.request.limit) else { return paths };
        let changed = limit.changed.iter().map(ToString::to_string).collect();
        for edit in &service.declared_files.edits {
            if let Some(block) = edit.block()
                && planner.may_change_block(self.request.spec, block, &changed)
            {
                paths.insert(edit.path.as_str());
            }
        }
        paths
    }

    fn rule_of(&self, edit: &Edit) -> Result<Rule, PlanError> {
        let goal = match edit.lines.clone() {
            Lines::Set { line, matching } => Goal::Line { line, matching },
            Lines::Removed { matching } => Goal::NoLines { matching },
            Lines::Block { block } => {
                let planner = self.planner.as_ref().expect("a service has a block");
                let text = planner.block(self.request.spec, &block)?;
                Goal::Block { lines: text.trim_start_matches('\u{feff}').lines().map(str::to_owned).collect() }
            }
        };
        Ok(Rule { name: edit.name.clone(), goal, before: edit.before.clone() })
    }
}
