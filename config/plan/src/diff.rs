//! The difference of two plans of one node. Contents are compared only when a caller asks.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use config_documents::schema::declared_files::{DeclaredFiles, Edit};
use config_documents::{DocumentKind, services};

use crate::{DaemonPlan, FileKey, LayerPath, Plan, PlanError, PlannedFile, Service, ServicePlan, Usage, programs};

/// A node's plans before and after a change. The default is no difference.
#[derive(Default)]
pub struct PlanDiff<'a> {
    pub before: Plan<'a>,
    pub after: Plan<'a>,
    /// The paths at which the trees differ, if they are known. A file that none of them reaches is not compared.
    pub(crate) changed: Option<&'a BTreeSet<String>>,
}

/// One service before and after. It exists on at least one side.
#[derive(Clone, Copy)]
pub struct ServiceDiff<'d, 'a> {
    pub before: Option<&'d ServicePlan<'a>>,
    pub after: Option<&'d ServicePlan<'a>>,
    diff: &'d PlanDiff<'a>,
}

/// One file before and after. It exists on at least one side, and may turn out to be the same.
#[derive(Clone)]
pub struct FileDiff<'a> {
    pub before: Option<Rc<PlannedFile<'a>>>,
    pub after: Option<Rc<PlannedFile<'a>>>,
}

/// A file that another service has in the directory of a [program](programs). It may turn out to be the same.
pub(crate) struct GuestFile<'a> {
    pub(crate) file: FileDiff<'a>,
    /// The name that it would have among the program's own files.
    pub(crate) name: LayerPath,
}

/// The document of a daemon before and after. It may turn out to be the same.
#[derive(Clone, Copy)]
pub struct DaemonDiff<'d, 'a> {
    /// `None` if the tree had no plans.
    pub before: Option<&'d DaemonPlan<'a>>,
    pub after: &'d DaemonPlan<'a>,
}

impl<'a> PlanDiff<'a> {
    /// Compares two plans in full.
    pub fn new(before: Plan<'a>, after: Plan<'a>) -> Self {
        Self { before, after, changed: None }
    }

    /// Returns the services of both plans, ordered by name.
    pub fn services(&self) -> Vec<ServiceDiff<'_, 'a>> {
        let mut pairs = BTreeMap::new();
        let none = ServiceDiff { before: None, after: None, diff: self };
        for plan in &self.before.services {
            pairs.entry((plan.service.name(), plan.service.declared.origin)).or_insert(none).before = Some(plan);
        }
        for plan in &self.after.services {
            pairs.entry((plan.service.name(), plan.service.declared.origin)).or_insert(none).after = Some(plan);
        }
        pairs.into_values().collect()
    }

    /// Returns the documents of daemons that may differ.
    pub fn daemons(&self) -> Vec<DaemonDiff<'_, 'a>> {
        let mut pairs = Vec::new();
        for after in &self.after.daemons {
            pairs.push(DaemonDiff { before: self.before.daemons.iter().find(|plan| plan.kind == after.kind), after });
        }
        pairs
    }

    pub fn has_other_settings(&self) -> bool {
        self.before.settings != self.after.settings
    }

    /// Returns the names of the services whose change affects the node. A daemon is named by its document,
    /// such as `logd.toml`. DuraVIP is never among them: its members change their document together.
    pub fn changed_services(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for service in self.services().into_iter().filter(ServiceDiff::differs) {
            names.insert(service.service().name().to_owned());
        }
        if self.has_other_settings() {
            names.insert(services::FILE.to_owned());
        }
        for daemon in self.daemons() {
            if daemon.after.kind != DocumentKind::Duravip && daemon.differs() {
                names.insert(daemon.after.kind.file_name().to_owned());
            }
        }
        names
    }
}

impl<'d, 'a> ServiceDiff<'d, 'a> {
    /// Returns the service after the change, or before it if the change removes it.
    pub fn service(&self) -> &'d Service {
        &self.after.or(self.before).expect("a service exists on one side").service
    }

    /// Whether the change adds or removes the service, or changes any key of its declaration.
    pub fn is_redeclared(&self) -> bool {
        self.before.map(|plan| &plan.service) != self.after.map(|plan| &plan.service)
    }

    /// Returns why its files could not be listed before the change.
    pub fn former_error(&self) -> Option<&'d PlanError> {
        self.before?.files.as_ref().err()
    }

    /// Returns the error for which the change is not to blame: the former one, or one that only `agent.toml` causes.
    pub fn known_error(&self) -> Option<&'d PlanError> {
        if self.after?.is_error_local { self.error() } else { self.former_error() }
    }

    /// Returns why its files cannot be listed after the change.
    pub fn error(&self) -> Option<&'d PlanError> {
        self.after?.files.as_ref().err()
    }

    /// Returns the files that may differ, whatever their usage. A side whose plan cannot be made has no files.
    pub fn files(&self) -> Vec<FileDiff<'a>> {
        let mut pairs: BTreeMap<&FileKey, FileDiff<'a>> = BTreeMap::new();
        for (key, file) in self.before.into_iter().flat_map(|plan| &plan.files).flatten() {
            pairs.insert(key, FileDiff { before: Some(Rc::clone(file)), after: None });
        }
        for (key, file) in self.after.into_iter().flat_map(|plan| &plan.files).flatten() {
            pairs.entry(key).or_insert(FileDiff { before: None, after: None }).after = Some(Rc::clone(file));
        }
        let mut reach = Reach { diff: self.diff, names: None };
        pairs.into_values().filter(|file| reach.includes(file)).collect()
    }

    /// Returns the paths of the machine whose edits or link differ. A block that cannot be rendered counts as another one.
    pub fn changed_declared_paths(&self) -> BTreeSet<&'d str> {
        let before = self.before.and_then(|plan| plan.service.declared_files());
        let after = self.after.and_then(|plan| plan.service.declared_files());
        let mut paths: BTreeSet<&str> = before.into_iter().chain(after).flat_map(DeclaredFiles::paths).collect();
        let Some((before, after)) = before.zip(after) else { return paths };
        let mut blocks = self.files();
        blocks.retain(|file| file.file().key.usage == Usage::Block && file.differs().unwrap_or(true));
        let has_other_block = |edit: &Edit| blocks.iter().any(|file| edit.block() == Some(&file.file().key.name));
        paths.retain(|path| {
            before.links.get(*path) != after.links.get(*path)
                || !before.edits_of(path).eq(after.edits_of(path))
                || after.edits_of(path).any(has_other_block)
        });
        paths
    }

    /// Returns the changed edits and links of other services in the directories of this service's program.
    pub(crate) fn guest_paths(&self) -> Vec<&'d str> {
        let program = &self.service().declared;
        let mut found = Vec::new();
        if self.after.is_none() || !programs::is_program(program) {
            return found;
        }
        for guest in self.diff.services() {
            let is_inside = |path: &&str| programs::name_in_program(program, &guest.service().declared, path).is_some();
            found.extend(guest.changed_declared_paths().into_iter().filter(is_inside));
        }
        found
    }

    /// Returns the files of other services that may differ in the directories of this service's program.
    pub(crate) fn guest_files(&self) -> Vec<GuestFile<'a>> {
        let mut found = Vec::new();
        let program = &self.service().declared;
        if self.after.is_none() || !programs::is_program(program) {
            return found;
        }
        for guest in self.diff.services().into_iter().filter(|guest| guest.error().is_none()) {
            for file in guest.files() {
                let paths: Vec<String> = file.sides().filter_map(PlannedFile::path).collect();
                let name =
                    paths.iter().find_map(|path| programs::name_in_program(program, &guest.service().declared, path));
                found.extend(name.map(|name| GuestFile { file, name }));
            }
        }
        found
    }

    /// Whether the service gets anything else, also from a guest. A plan that cannot be made counts as another one.
    pub fn differs(&self) -> bool {
        if self.is_redeclared() || self.error().is_some() || self.former_error().is_some() {
            return true;
        }
        let files = self.files();
        let mut used = files.iter().filter(|file| file.file().key.usage != Usage::LeftOut);
        used.any(|file| file.differs().unwrap_or(true))
            || self.guest_files().iter().any(|guest| guest.file.differs().unwrap_or(true))
            || !self.guest_paths().is_empty()
    }
}

/// Decides which files the changed paths can reach.
struct Reach<'d, 'a> {
    diff: &'d PlanDiff<'a>,
    /// What the paths are to the node. Made for the first template.
    names: Option<BTreeSet<&'a str>>,
}

impl<'a> Reach<'_, 'a> {
    fn includes(&mut self, file: &FileDiff<'a>) -> bool {
        let (Some(changed), Some(before), Some(after)) = (self.diff.changed, &file.before, &file.after) else {
            return true;
        };
        if before.source != after.source || before.destination != after.destination {
            return true;
        }
        if after.is_generated() {
            return before.generated != after.generated || self.diff.before.layers != self.diff.after.layers;
        }
        if changed.contains(&after.source.path) {
            return true;
        }
        if !after.is_template() {
            return false;
        }
        // With other layers or another list for `each`, the same text has other inputs.
        if self.diff.before.layers != self.diff.after.layers || after.source.item.is_some() {
            return true;
        }
        let names = self.names.get_or_insert_with(|| after.tree.names_of(changed));
        after.tree.may_read(&after.source.path, names)
    }
}

impl<'a> FileDiff<'a> {
    /// Returns the file after the change, or before it if the change removes it.
    pub fn file(&self) -> &PlannedFile<'a> {
        self.after.as_ref().or(self.before.as_ref()).expect("a file exists on one side")
    }

    /// Returns the sides on which it exists.
    pub fn sides(&self) -> impl Iterator<Item = &PlannedFile<'a>> {
        self.before.iter().chain(&self.after).map(Rc::as_ref)
    }

    /// Whether it exists on both sides, and differs at most in its source and its content.
    pub fn is_installed_alike(&self) -> bool {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return false };
        before.source.is_installed_like(&after.source) && before.destination == after.destination
    }

    /// Whether the node gets anything else. Renders a template.
    pub fn differs(&self) -> Result<bool, PlanError> {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return Ok(true) };
        Ok(!self.is_installed_alike() || before.content()?.data != after.content()?.data)
    }
}

impl DaemonDiff<'_, '_> {
    pub fn differs(&self) -> bool {
        self.before.and_then(DaemonPlan::text) != self.after.text()
    }
}
