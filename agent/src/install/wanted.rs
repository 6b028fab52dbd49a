//! The node's [`Plan`] in the terms of this machine: owners are numbers here, and files have their hashes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use agent_core::{InstallEntry, MachinePath, OwnKeys, Service, TreePath};
use config_documents::schema::agent::Install;
use config_documents::{FileKind, Files};
use config_plan::templates::EXTENSION;
use config_plan::{Plan, PlanDiff, PlanError, PlannedFile, Planner, Usage, executable_mode};
use ec_wire::spec::NodeSpec;
use nix::unistd::{getegid, geteuid};

use super::InstallError;
use super::access::{FileState, Kind, hash};
use super::inventory::{AbsentFile, InstalledFile, Inventory, above, below};
use super::lines::{EditedFile, Rule};
use super::originals::OriginalFile;
use super::plan::NotInstallable;
use super::secrets;
use ec_client::ownership::{self, OwnershipError};

/// The desired plan, or a part of it.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// By their paths on the machine.
    pub(crate) files: BTreeMap<MachinePath, WantedFile>,
    pub(crate) absent: BTreeMap<MachinePath, AbsentFile>,
    /// The edits of each file of the machine, in their order.
    pub(crate) edits: BTreeMap<MachinePath, Vec<Rule>>,
    /// The paths that were planned. At all others the accepted plan holds. `None`: all paths.
    pub(crate) scope: Option<BTreeSet<MachinePath>>,
    /// A file that is taken over may keep an owner, or a writing group, that its service does not give it.
    pub(crate) keeps_owners: bool,
    /// Entries that return to the inventory, while their files stay as they are.
    pub(crate) recalled: BTreeMap<MachinePath, InstalledFile>,
    /// What the machine had at the paths of `recalled`.
    pub(crate) recalled_former: BTreeMap<MachinePath, OriginalFile>,
    /// The edits that the undone update has forgotten.
    pub(crate) recalled_edits: BTreeMap<MachinePath, EditedFile>,
    /// Files that leave the inventory, and stay as they are: adopted ones on a way back, and those with `leave`.
    pub(crate) given_back: BTreeSet<MachinePath>,
}

impl Wanted {
    /// Whether a path was planned.
    pub(super) fn covers(&self, path: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.contains(path))
    }

    /// Adds the plan of other services. Only a plan of all services has a scope.
    pub(super) fn add(&mut self, mut other: Self) {
        self.files.append(&mut other.files);
        self.absent.append(&mut other.absent);
        self.edits.append(&mut other.edits);
        self.given_back.append(&mut other.given_back);
        self.scope = other.scope;
    }

    /// Keeps only the files at these paths.
    pub(super) fn limit_to(&mut self, paths: &BTreeSet<MachinePath>) {
        self.files.retain(|path, _| paths.contains(path));
        self.absent.clear();
        self.edits.clear();
        self.scope = Some(self.files.keys().cloned().collect());
    }

    /// Takes the accepted files of these entries out of the scope. Fails if another service needs their places.
    pub(super) fn leave_out(
        &mut self,
        untouched: &[InstallEntry],
        entries: &[InstallEntry],
        inventory: &Inventory,
    ) -> Result<(), NotInstallable> {
        if untouched.is_empty() {
            return Ok(());
        }
        let mut holders: BTreeMap<MachinePath, &str> = BTreeMap::new();
        for entry in untouched {
            holders.extend(inventory.paths_of(entry).map(|path| (path.clone(), entry.service.as_str())));
        }
        for (path, file) in &self.files {
            let outer = above(path).chain([path.as_str()]).find_map(|other| holders.get(other));
            if let Some(holder) = outer.or_else(|| below(&holders, path).map(|(_, holder)| holder).next()) {
                let holder = (*holder).to_owned();
                return Err(NotInstallable::Taken { path: path.to_string(), service: file.service.clone(), holder });
            }
        }
        for (path, holder) in holders.iter().filter(|(path, _)| self.edits.contains_key(*path)) {
            if let Some(entry) = entries.iter().find(|entry| entry.declares(path)) {
                let holder = (*holder).to_owned();
                return Err(NotInstallable::Taken { path: path.to_string(), service: entry.service.clone(), holder });
            }
        }
        self.absent.retain(|path, _| !holders.contains_key(path));
        let accepted = inventory.files.keys().chain(inventory.absent.keys()).chain(inventory.edits.keys());
        let all = accepted.chain(self.files.keys()).chain(self.absent.keys()).chain(self.edits.keys());
        self.scope = Some(all.filter(|path| !holders.contains_key(*path)).cloned().collect());
        Ok(())
    }
}

/// A file as the layers give it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedFile {
    pub(crate) service: String,
    /// The entry of `install` that it belongs to.
    pub(crate) from: String,
    pub(crate) to: String,
    /// In the working copy.
    pub(crate) layer: TreePath,
    pub(crate) state: FileState,
    /// Empty for a link.
    pub(crate) data: Vec<u8>,
    /// Its source is no copy of it alone: it is a template, or one file for several.
    pub(crate) is_template: bool,
    /// The secrets in it, as `NAME@VERSION`.
    pub(crate) secrets: BTreeSet<String>,
}

impl WantedFile {
    pub(crate) fn is_link(&self) -> bool {
        matches!(self.state.kind, Kind::Link { .. })
    }

    /// Whether `links` has made it, and no directory of the layers.
    pub(super) fn is_declared_link(&self) -> bool {
        self.from.is_empty()
    }

    /// Its entry in the inventory, once it is installed with this state.
    pub(super) fn installed(&self, state: FileState) -> InstalledFile {
        InstalledFile {
            from: self.from.clone(),
            to: self.to.clone(),
            layer: self.layer.clone(),
            secrets: self.secrets.clone(),
            state,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum WantedError {
    /// With the service whose plan it is, unless no service has one.
    #[error("{1}")]
    Plan(Option<String>, PlanError),
    /// No fault of the tree, so it may succeed later.
    #[error(transparent)]
    Later(Box<InstallError>),
    #[error("{service}: the owner of {to}")]
    Owner { service: String, to: String, source: OwnershipError },
}

impl From<PlanError> for WantedError {
    fn from(error: PlanError) -> Self {
        if error.is_worth_retrying() {
            Self::Later(Box::new(InstallError::Template(error)))
        } else {
            Self::Plan(None, error)
        }
    }
}

impl WantedError {
    pub(super) fn of(service: &str, error: PlanError) -> Self {
        match error.into() {
            Self::Plan(_, error) => Self::Plan(Some(service.to_owned()), error),
            later => later,
        }
    }

    pub(super) fn service(&self) -> Option<&str> {
        match self {
            Self::Plan(service, _) => service.as_deref(),
            Self::Owner { service, .. } => Some(service),
            Self::Later(_) => None,
        }
    }
}

/// Owner and mode of what is installed for one entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Permissions {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    mode: u32,
}

impl Permissions {
    pub(crate) fn of(entry: &InstallEntry) -> Result<Permissions, WantedError> {
        let owner = entry.install.owner.as_deref().map(ownership::parse_owner).transpose().map_err(|source| {
            WantedError::Owner { service: entry.service.clone(), to: entry.install.to.clone(), source }
        })?;
        let owner = owner.unwrap_or_default();
        Ok(Permissions {
            uid: owner.uid.unwrap_or_else(|| geteuid().as_raw()),
            gid: owner.gid.unwrap_or_else(|| getegid().as_raw()),
            mode: entry.install.mode.0,
        })
    }

    /// For files that are only compared. Their owner need not exist yet.
    pub(super) fn without_owner(entry: &InstallEntry) -> Result<Permissions, WantedError> {
        Ok(Permissions { uid: geteuid().as_raw(), gid: getegid().as_raw(), mode: entry.install.mode.0 })
    }

    /// Those who may read may also enter.
    pub(crate) fn directory_mode(self) -> u32 {
        executable_mode(self.mode)
    }
}

/// Returns the files that these entries of a node's services get from a tree, by their paths on the machine. It
/// looks up no owner.
pub fn wanted_files(
    files: &dyn Files,
    spec: &NodeSpec,
    entries: &[InstallEntry],
) -> Result<BTreeMap<MachinePath, WantedFile>, WantedError> {
    if entries.is_empty() {
        return Ok(BTreeMap::new());
    }
    let plan = Planner::new(files)?.plan(spec);
    Ok(Wanted::of(&Selected::whole(&plan)?, entries, Permissions::without_owner)?.files)
}

/// Returns the paths that `.files.toml` leaves to a node's machine.
pub fn left_files(files: &dyn Files, spec: &NodeSpec) -> BTreeSet<MachinePath> {
    let Ok(planner) = Planner::new(files) else { return BTreeSet::new() };
    let plan = planner.plan(spec);
    let installed = plan.services.iter().flat_map(|service| service.with_usage(Usage::Installed));
    installed.filter(|file| file.source.is_left).filter_map(|file| file.path()).map(MachinePath::new).collect()
}

/// Returns the places of a service's `sources`.
pub(crate) fn source_entries(service: &Service) -> Vec<InstallEntry> {
    let entry = |install| InstallEntry { service: service.name.clone(), install, own: OwnKeys::default() };
    service.prerequisites.source_places().into_iter().map(entry).collect()
}

/// The files of a plan that an update has to look at.
#[derive(Default)]
pub(super) struct Selected<'a> {
    /// By their paths on the machine, each with its service.
    pub(super) files: BTreeMap<MachinePath, (String, Rc<PlannedFile<'a>>)>,
    /// See [`Wanted::scope`].
    scope: Option<BTreeSet<MachinePath>>,
}

impl<'a> Selected<'a> {
    /// Fails if the plan of any service cannot be made.
    pub(super) fn whole(plan: &Plan<'a>) -> Result<Self, WantedError> {
        let mut selected = Self::default();
        for service in &plan.services {
            service.files.as_ref().map_err(|error| WantedError::of(service.service.name(), error.clone()))?;
            for file in service.with_usage(Usage::Installed) {
                selected.add(service.service.name(), file);
            }
        }
        Ok(selected)
    }

    /// Selects the files that may differ. Returns `None` if only the whole plan can tell what has to happen.
    pub(super) fn changed(diff: &PlanDiff<'a>, inventory: &Inventory) -> Option<Self> {
        let mut selected = Self::default();
        let mut scope = BTreeSet::new();
        for service in diff.services() {
            if service.former_error().or(service.error()).is_some() {
                return None;
            }
            for file in service.files().iter().filter(|file| file.file().key.usage == Usage::Installed) {
                scope.extend(file.sides().filter_map(PlannedFile::path).map(MachinePath::new));
                if let Some(after) = &file.after {
                    selected.add(service.service().name(), after);
                }
            }
        }
        stand_alone(&scope, inventory).then_some(Self { scope: Some(scope), ..selected })
    }

    /// Whether a path was planned.
    pub(super) fn covers(&self, path: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.contains(path))
    }

    /// Returns the selection of one of these files.
    pub(super) fn only(&self, path: &MachinePath) -> Self {
        Self { files: [(path.clone(), self.files[path].clone())].into(), scope: Some([path.clone()].into()) }
    }

    fn add(&mut self, service: &str, file: &Rc<PlannedFile<'a>>) {
        let path = file.path().expect("the agent knows where it installs");
        self.files.insert(MachinePath::new(path), (service.to_owned(), Rc::clone(file)));
    }
}

/// Whether these paths can be planned alone: no other installed file is above or below one of them.
fn stand_alone(paths: &BTreeSet<MachinePath>, inventory: &Inventory) -> bool {
    paths.iter().all(|path| {
        let outer = above(path).filter(|directory| inventory.files.contains_key(*directory));
        let inner = below(&inventory.files, path).map(|(inner, _)| inner.as_str());
        outer.chain(inner).all(|other| paths.contains(other))
    })
}

/// Returns the templates that the installed files were made of.
pub(super) fn installed_templates(inventory: &Inventory) -> BTreeSet<String> {
    inventory
        .files
        .values()
        .map(|file| &file.layer)
        .filter(|source| source.ends_with(EXTENSION))
        .map(ToString::to_string)
        .collect()
}

impl Wanted {
    /// Renders the selected files. Their secrets are still placeholders.
    pub(super) fn of(
        selected: &Selected<'_>,
        entries: &[InstallEntry],
        permissions_of: fn(&InstallEntry) -> Result<Permissions, WantedError>,
    ) -> Result<Self, WantedError> {
        let mut wanted = Self { scope: selected.scope.clone(), ..Self::default() };
        for entry in entries.iter().filter(|entry| !entry.is_declared_path()) {
            let Install { from, to, .. } = &entry.install;
            let mut files = below(&selected.files, to)
                .filter(|(_, (service, file))| *service == entry.service && is_of(file, &entry.install))
                .peekable();
            // An owner that does not exist fails a first installation even without files, and no unrelated update.
            if files.peek().is_none() && selected.scope.is_some() {
                continue;
            }
            let permissions = permissions_of(entry)?;
            for (path, (_, file)) in files {
                if file.source.is_left {
                    wanted.given_back.insert(path.clone());
                } else if file.source.is_absent {
                    wanted.absent.insert(path.clone(), AbsentFile { from: from.clone(), to: to.clone() });
                } else {
                    let file = WantedFile::of(file, entry, permissions);
                    wanted.files.insert(path.clone(), file.map_err(|error| WantedError::of(&entry.service, error))?);
                }
            }
        }
        Ok(wanted)
    }
}

/// Whether a file comes from this entry of `install`. Two entries may differ only in `files` and the owner.
fn is_of(file: &PlannedFile<'_>, install: &Install) -> bool {
    let is_here = file
        .destination
        .as_ref()
        .is_some_and(|destination| destination.to == install.to && destination.owner == install.owner);
    is_here && file.key.from == install.from
}

impl WantedFile {
    fn of(file: &PlannedFile<'_>, entry: &InstallEntry, permissions: Permissions) -> Result<Self, PlanError> {
        let content = file.content()?;
        let (kind, data) = match (&file.source.kind, file.mode()?) {
            (FileKind::File { .. }, Some(mode)) => {
                (Kind::File { sha256: hash(&content.data), mode }, content.data.clone())
            }
            _ => (Kind::Link { target: String::from_utf8_lossy(&content.data).into_owned() }, Vec::new()),
        };
        Ok(WantedFile {
            service: entry.service.clone(),
            from: entry.install.from.clone(),
            to: entry.install.to.clone(),
            layer: TreePath::new(&file.source.path),
            state: FileState { uid: permissions.uid, gid: permissions.gid, kind },
            data,
            is_template: file.is_template() || file.is_generated() || file.source.item.is_some(),
            secrets: content.secrets.iter().map(|secret| secrets::key(&secret.name, &secret.version)).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use config_documents::MemoryFiles;
    use config_documents::schema::agent::Install;
    use config_documents::schema::values::FileMode;

    use super::{InstallEntry, Kind, Permissions};
    use crate::install::OwnKeys;
    use crate::install::tests::wanted_files;

    fn entry(service: &str, from: &str, to: &str) -> InstallEntry {
        let install = Install {
            from: from.into(),
            to: to.into(),
            files: None,
            owner: None,
            mode: FileMode(0o640),
            whole: false,
            local: Vec::new(),
        };
        InstallEntry { service: service.into(), install, own: OwnKeys::default() }
    }

    #[test]
    fn templates_are_rendered_and_modes_set() {
        let files = MemoryFiles::from_texts([
            ("default/app/a.conf.j2", "{{ node.name }}"),
            ("default/app/sub/b.conf", "b"),
            ("n1/app/sub/b.conf", "own"),
        ]);
        let wanted = wanted_files(&files, &[entry("app", "app", "/etc/app")]).unwrap();
        let shown: Vec<_> =
            wanted.iter().map(|(path, file)| (path.as_str(), file.layer.as_str(), file.data.as_slice())).collect();
        assert_eq!(
            shown,
            [
                ("/etc/app/a.conf", "default/app/a.conf.j2", &b"n1"[..]),
                ("/etc/app/sub/b.conf", "n1/app/sub/b.conf", b"own"),
            ]
        );
        assert!(matches!(wanted["/etc/app/a.conf"].state.kind, Kind::File { mode: 0o640, .. }));
        let permissions = Permissions::of(&entry("app", "app", "/etc/app")).unwrap();
        assert_eq!(permissions.directory_mode(), 0o750);
    }

    #[test]
    fn services_share_directories_but_no_paths() {
        let files = MemoryFiles::from_texts([("default/a/x", ""), ("default/b/x", ""), ("default/c/x/y", "")]);
        let install = |first: (&str, &str), second: (&str, &str)| {
            let entries = [entry("one", first.0, first.1), entry("two", second.0, second.1)];
            wanted_files(&files, &entries).map(|wanted| wanted.len()).map_err(|error| error.to_string())
        };
        assert_eq!(install(("a", "/etc"), ("b", "/etc/sub")), Ok(2));
        assert_eq!(
            install(("a", "/etc"), ("b", "/etc")).unwrap_err(),
            "default/b/x: default/a/x of one and default/b/x of two are both /etc/x; hint: rename one of them, or leave one out with `files`"
        );
        assert_eq!(
            install(("a", "/etc"), ("c", "/etc")).unwrap_err(),
            "default/a/x: it installs the file /etc/x, and default/c/x/y a file below it"
        );
    }
}
