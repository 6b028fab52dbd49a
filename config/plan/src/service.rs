//! A service of a plan, apart from its files.

use config_documents::recipes;
use config_documents::schema::agent::{self, Install};
use config_documents::schema::declared_files::DeclaredFiles;
use config_documents::services::Entry;
use ec_wire::spec::{Declarations, DeclaredBy, DeclaredService, Destination, InstalledDirectory};

/// What is known about a service.
#[derive(Debug, Clone, PartialEq)]
pub struct Service {
    /// What it uses of the repository.
    pub declared: DeclaredService,
    /// Its commands, packages and units, if the tree declares it. Those of `agent.toml` never leave the machine.
    pub entry: Option<Entry>,
}

impl Service {
    /// Returns a service that a node has reported.
    pub fn reported(declared: &DeclaredService) -> Self {
        Self { declared: declared.clone(), entry: None }
    }

    /// Returns a service of `services.toml`.
    pub fn of_entry(entry: &Entry) -> Self {
        let written = entry.written.install.as_deref().unwrap_or_default();
        let explicit_modes: Vec<bool> = written.iter().map(|install| install.mode.is_some()).collect();
        Self { declared: declare(&entry.service, DeclaredBy::Repository, &explicit_modes), entry: Some(entry.clone()) }
    }

    /// Returns a service of `services.toml`, and its `sources` as a second one. Those need `control` whatever the service
    /// says about its own files.
    pub fn all_of(entry: &Entry) -> Vec<Self> {
        let mut services = vec![Self::of_entry(entry)];
        let places = entry.service.prerequisites.source_places();
        if !places.is_empty() {
            let declared = DeclaredService {
                name: entry.service.name.clone(),
                origin: DeclaredBy::Sources,
                directories: places.iter().map(|place| declare_directory(place, true)).collect(),
                runs_commands: true,
                ..DeclaredService::default()
            };
            services.push(Self { declared, entry: None });
        }
        services
    }

    /// Returns its edits and links, if the tree declares it.
    pub fn declared_files(&self) -> Option<&DeclaredFiles> {
        self.entry.as_ref().map(|entry| &entry.service.declared_files).filter(|declared| !declared.is_empty())
    }

    /// Returns the names of its blocks in the layers.
    pub fn blocks(&self) -> impl Iterator<Item = &str> {
        self.declared_files().into_iter().flat_map(DeclaredFiles::blocks)
    }

    /// Whether it stands for the `sources` of a service.
    pub fn is_sources(&self) -> bool {
        self.declared.origin == DeclaredBy::Sources
    }

    pub fn name(&self) -> &str {
        &self.declared.name
    }

    /// False if only a directory is known. The service that installs it may have any name, so no grant can be judged.
    pub(crate) fn has_real_name(&self) -> bool {
        self.declared.origin != DeclaredBy::Directory
    }
}

/// Returns what a service uses of the repository. `explicit_modes` says for each entry of `install` whether it sets
/// `mode` itself.
pub fn declare(service: &agent::Service, origin: DeclaredBy, explicit_modes: &[bool]) -> DeclaredService {
    let mut directories = Vec::new();
    for (index, install) in service.install.iter().enumerate() {
        directories.push(declare_directory(install, explicit_modes.get(index) == Some(&true)));
    }
    DeclaredService {
        name: service.name.clone(),
        origin,
        directories,
        paths: texts(&service.paths),
        runs_commands: service.runs_commands,
        data: texts(&service.data),
    }
}

/// Returns what an entry of `install` declares.
pub fn declare_directory(install: &Install, is_mode_explicit: bool) -> InstalledDirectory {
    let mode = u16::try_from(install.mode.0 & 0o777).expect("nine bits fit");
    let destination = Destination { to: install.to.clone(), owner: install.owner.clone(), mode, is_mode_explicit };
    let files = install.files.as_deref().map(texts);
    InstalledDirectory { from: install.from.clone(), files, destination: Some(destination) }
}

/// Completes a stored report that names only directories. Its agent did not know that all recipes can run commands.
pub fn complete_bare_directories(declarations: &mut Declarations) {
    for service in declarations.services.iter_mut().filter(|service| service.origin == DeclaredBy::Directory) {
        service.runs_commands |= recipes::directories_with_commands().contains_key(&service.name);
    }
}

pub(crate) fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
