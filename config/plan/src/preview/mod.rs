//! A [`PlanDiff`] as people see it. The command line, the API and the console all print this value.
//!
//! What is shown beside contents is listed in [`fields`], and nowhere else.
//!
//! Invariant: no item has a private key.

mod declared;
mod fields;
mod lasting;

use std::collections::BTreeMap;

use config_documents::{FileKind, Files, FilesError, Mistake, Mistakes, services};
use ec_wire::actions::{Action, Verb};

use self::fields::{Field, file_fields, settings_text};
use crate::error::unless_mistake;
use crate::gate::is_new_mistake;
use crate::reload::{UnitReload, managed_units, recipe_of};
use crate::secrets::Refusals;
use crate::{
    Comparison, FileDiff, PlanDiff, PlanError, PlannedFile, Service, ServiceDiff, ServicePlan, Usage, impact,
    private_keys,
};

/// What a change does to one node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// The affected services. A daemon is named by its document, such as `logd.toml`.
    pub services: Vec<String>,
    /// Ordered by name, without duplicates.
    pub items: Vec<Item>,
    /// Why files cannot be installed after the change, or why the node refuses it.
    pub problems: Vec<Problem>,
    /// The paths of the machine at which a file is written or removed, each with the file of the tree that it is made of.
    pub written: BTreeMap<String, String>,
    /// True if files differ whose paths, owners and modes the node's agent does not report.
    pub lacks_destinations: bool,
    /// What happens to the services of `services.toml` whose files change.
    pub actions: Vec<Action>,
    /// The files of more specific layers that take the place of a changed one.
    pub overridden_by: Vec<String>,
}

/// A file or a document that differs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// In the layers, without `.j2`: `nginx/nginx.conf`. A file that a service reads has its path in the working copy.
    pub name: String,
    pub before: Option<Content>,
    pub after: Option<Content>,
    /// What differs beside the content, such as `has the mode 0600, and no longer 0644`.
    pub remarks: Vec<String>,
}

/// What is at a path of a tree, or of a machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    File { data: Vec<u8>, executable: bool },
    Link(Vec<u8>),
}

/// A mistake in a node's plan, and what it means for the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub mistake: Mistake,
    /// The change has made it, so the gate refuses the change.
    pub is_new: bool,
    /// The node accepts it from a revert.
    pub spares_reverts: bool,
}

impl Content {
    /// Returns what a tree has at a path.
    pub fn of(files: &dyn Files, path: &str) -> Result<Option<Content>, FilesError> {
        Ok(match files.kind(path)? {
            None => None,
            Some(FileKind::Link(target)) => Some(Content::Link(target)),
            Some(FileKind::File { executable }) => files.read(path)?.map(|data| Content::File { data, executable }),
        })
    }

    /// Returns what a node gets. `None` for a file that has to be absent.
    pub fn planned(file: &PlannedFile<'_>) -> Result<Option<Content>, PlanError> {
        Ok(match &file.source.kind {
            _ if file.source.is_absent => None,
            FileKind::Link(target) => Some(Content::Link(target.clone())),
            FileKind::File { executable } => {
                Some(Content::File { data: file.content()?.data.clone(), executable: *executable })
            }
        })
    }

    fn text(text: String) -> Self {
        Self::File { data: text.into_bytes(), executable: false }
    }
}

impl Preview {
    /// Renders all that differs. `comparison` has the trees of the plans.
    pub fn of(diff: &PlanDiff<'_>, comparison: Comparison<'_>) -> Result<Self, FilesError> {
        let mut preview = Self::default();
        if let Some(error) = &diff.after.mistake {
            preview.add_mistakes(comparison, error, diff.before.mistake.as_ref())?;
        }
        for service in diff.services() {
            preview.add_service(diff, comparison, service)?;
        }
        for service in diff.services() {
            preview.add_program(service);
        }
        preview.add_settings(diff);
        preview.overridden_by = impact::overridden(diff, comparison.changed).into_values().collect();
        for daemon in diff.daemons() {
            let before = daemon.before.and_then(|plan| plan.text());
            if preview.add_document(daemon.after.kind.file_name(), before, daemon.after.text(), Vec::new()) {
                preview.services.push(daemon.after.kind.file_name().to_owned());
            }
        }
        for item in &mut preview.items {
            for content in [&mut item.before, &mut item.after].into_iter().flatten() {
                if let Content::File { data, .. } = content {
                    *data = private_keys::conceal(std::mem::take(data));
                }
            }
        }
        preview.services.sort();
        preview.services.dedup();
        preview.items.sort();
        preview.items.dedup();
        Ok(preview)
    }

    fn add_service(
        &mut self,
        diff: &PlanDiff<'_>,
        comparison: Comparison<'_>,
        service: ServiceDiff<'_, '_>,
    ) -> Result<(), FilesError> {
        let known = self.items.len() + self.problems.len();
        match (service.after, service.error()) {
            (_, Some(error)) => self.add_mistakes(comparison, error, service.known_error())?,
            (None, None) => {
                // Otherwise only the files with secrets leave the machine.
                let loses_all = lasting::takes_files_along(diff, service.service());
                let leaves =
                    |file: &PlannedFile<'_>| (loses_all && file.key.usage == Usage::Installed) || has_secret(file);
                for file in service.files().iter().filter(|file| leaves(file.file())) {
                    self.add_file(comparison, file, service.service())?;
                }
            }
            (Some(after), None) => {
                let (released, files): (Vec<_>, Vec<_>) =
                    service.files().into_iter().partition(|file| is_released(diff, file));
                let items = self.items.len();
                self.add_files(comparison, &files, after)?;
                self.items.extend(declared::items(service));
                if self.items.len() > items {
                    self.actions.extend(action_of(service, &files));
                }
                for file in released.iter().filter_map(|file| file.before.as_deref()) {
                    self.add_abandoned(file);
                }
            }
        }
        if service.is_redeclared() || self.items.len() + self.problems.len() > known {
            self.services.push(service.service().name().to_owned());
        }
        Ok(())
    }

    /// Adds a service in whose directory the files of other services change. Follows those services.
    fn add_program(&mut self, service: ServiceDiff<'_, '_>) {
        let program = service.service().name();
        let mut names: Vec<String> = service.guest_paths().into_iter().map(str::to_owned).collect();
        for guest in service.guest_files() {
            let file = guest.file.file();
            names.extend(file.path().filter(|path| self.written.contains_key(path)).map(|_| file.name()));
        }
        for name in names {
            for item in self.items.iter_mut().filter(|item| item.name == name) {
                item.remarks.push(format!("is in the directory of {program}, which is checked and reloaded with it"));
            }
            self.services.push(program.to_owned());
            if !self.actions.iter().any(|action| action.service == program) {
                self.actions.extend(action_of(service, &[]));
            }
        }
    }

    /// Adds the files of a service that stays.
    fn add_files(
        &mut self,
        comparison: Comparison<'_>,
        files: &[FileDiff<'_>],
        plan: &ServicePlan<'_>,
    ) -> Result<(), FilesError> {
        for file in files.iter().filter(|file| file.file().key.usage != Usage::LeftOut) {
            let is_covered = plan.service.is_sources() || file.file().is_covered_by(&plan.service);
            if file.after.is_none() && !is_covered && !has_secret(file.file()) {
                self.add_abandoned(file.file());
            } else {
                self.add_file(comparison, file, &plan.service)?;
            }
        }
        let mut lost = files.iter().filter(|file| file.after.is_none()).map(FileDiff::file);
        if let Some(last) = lost.find(|file| file.key.usage == Usage::Installed && !file.source.is_absent)
            && unless_mistake(plan.lacks_all_files())? == Some(true)
        {
            let name = plan.service.name();
            let message = format!("{name} would be left without any file, which nodes accept only from a revert");
            let mistake = Mistake::whole(&last.source.path, message);
            self.problems.push(Problem { mistake, is_new: false, spares_reverts: true });
        }
        Ok(())
    }

    fn add_file(
        &mut self,
        comparison: Comparison<'_>,
        file: &FileDiff<'_>,
        service: &Service,
    ) -> Result<(), FilesError> {
        let before = Side::of(file.before.as_deref());
        let after = match Side::of(file.after.as_deref()) {
            Ok(after) => after,
            Err(error) => return self.add_mistakes(comparison, &error, before.as_ref().err()),
        };
        let refusals = Refusals::of(file, service.name());
        if service.has_real_name() && !refusals.is_empty() {
            for (mistakes, is_new) in [(refusals.new, true), (refusals.old, false)] {
                self.problems.extend(mistakes.into_iter().map(|mistake| Problem {
                    mistake,
                    is_new,
                    spares_reverts: false,
                }));
            }
            return Ok(());
        }
        // A template that failed before has no former content.
        let before = unless_mistake(before)?.unwrap_or_default();
        let remarks = fields::remarks(&before.fields, &after.fields);
        if before.content == after.content && remarks.is_empty() {
            return Ok(());
        }
        self.lacks_destinations |= file.file().key.usage == Usage::Installed && file.file().destination.is_none();
        if let Some(path) = file.file().path() {
            self.written.insert(path, file.file().source.path.clone());
        }
        self.items.push(Item { name: file.file().name(), before: before.content, after: after.content, remarks });
        Ok(())
    }

    fn add_abandoned(&mut self, file: &PlannedFile<'_>) {
        if !file.source.is_absent {
            let remarks = vec!["stays on the machine as it is, and is no longer updated".to_owned()];
            self.items.push(Item { name: file.name(), before: None, after: None, remarks });
        }
    }

    /// Adds the declarations of the services that differ, as one document.
    fn add_settings(&mut self, diff: &PlanDiff<'_>) {
        let mut services = diff.services();
        services.retain(ServiceDiff::is_redeclared);
        let mut before = settings_text(services.iter().filter_map(|service| service.before));
        let mut after = settings_text(services.iter().filter_map(|service| service.after));
        if diff.has_other_settings() {
            before.push_str(&fields::tables_text(&diff.before.settings));
            after.push_str(&fields::tables_text(&diff.after.settings));
            self.services.push(services::FILE.to_owned());
        }
        let unless_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let remarks = services.into_iter().filter_map(lasting::remark).collect();
        self.add_document(services::FILE, unless_empty(before), unless_empty(after), remarks);
    }

    /// Returns whether the texts differ.
    fn add_document(
        &mut self,
        name: &str,
        before: Option<String>,
        after: Option<String>,
        remarks: Vec<String>,
    ) -> bool {
        if before == after {
            return false;
        }
        let before = before.map(Content::text);
        self.items.push(Item { name: name.to_owned(), before, after: after.map(Content::text), remarks });
        true
    }

    fn add_mistakes(
        &mut self,
        comparison: Comparison<'_>,
        error: &PlanError,
        former: Option<&PlanError>,
    ) -> Result<(), FilesError> {
        let none = Mistakes::new();
        let known = former.map(PlanError::mistakes).transpose()?.unwrap_or(&none);
        for mistake in error.mistakes()? {
            let is_new = is_new_mistake(comparison, mistake, known)?;
            self.problems.push(Problem { mistake: mistake.clone(), is_new, spares_reverts: false });
        }
        Ok(())
    }
}

/// Returns what the agent does to a service whose files change. The commands of `agent.toml` are not known.
fn action_of(diff: ServiceDiff<'_, '_>, files: &[FileDiff<'_>]) -> Option<Action> {
    let service = diff.service();
    let declared = &service.entry.as_ref()?.service;
    let reload = declared.reload.as_deref().unwrap_or_default();
    let verb = if diff.before.is_none() && !managed_units(declared.units.as_deref(), reload).is_empty() {
        Verb::Start
    } else if reload.is_empty() {
        Verb::Update
    } else if recipe_of(reload).is_some() {
        Verb::ReloadOrRestart
    } else {
        UnitReload::parse(reload).and_then(|command| Verb::of_systemctl(&command.verb)).unwrap_or(Verb::Reload)
    };
    let leaving = files.iter().filter(|file| file.after.is_none()).map(FileDiff::file);
    let removed = leaving.filter(|file| !file.source.is_absent && file.is_covered_by(service));
    let paths = removed.filter(|file| file.key.usage == Usage::Installed).filter_map(PlannedFile::path);
    Some(Action::new(service.name(), verb, paths.collect()))
}

/// Whether the repository has no file for a path any more, and the machine keeps the one that it has.
fn is_released(diff: &PlanDiff<'_>, file: &FileDiff<'_>) -> bool {
    match &file.after {
        Some(after) => after.source.is_left,
        None => file.file().source.is_left || file.file().path().is_some_and(|path| diff.after.edits(&path)),
    }
}

/// The agent leaves no such file behind.
fn has_secret(file: &PlannedFile<'_>) -> bool {
    let is_rendered = file.key.usage == Usage::Installed && file.is_template() && !file.source.is_absent;
    (is_rendered || file.is_generated()) && file.content().is_ok_and(|content| !content.secrets.is_empty())
}

/// A file on one side of the change.
#[derive(Default)]
struct Side {
    content: Option<Content>,
    fields: Vec<Field>,
}

impl Side {
    fn of(file: Option<&PlannedFile<'_>>) -> Result<Self, PlanError> {
        let Some(file) = file else { return Ok(Self::default()) };
        Ok(Self { content: Content::planned(file)?, fields: file_fields(file)? })
    }
}
