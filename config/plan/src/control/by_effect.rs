//! The rules over a [`PlanDiff`]: a change without `control` must leave the controlled parts of every plan as they are.
//!
//! The caller compares a tree without the changes that lack `control` with the tree that has them.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;
use std::time::Instant;

use config_documents::{DocumentKind, FilesError, secrets, services};
use ec_wire::spec::{DeclaredBy, DeclaredService};

use super::data::{DataNames, is_inert};
use super::documents::controlled_effect;
use super::working_copy::ReadPaths;
use super::{Verdict, never_lists};
use crate::change::{declares_services, first_changed};
use crate::diff::GuestFile;
use crate::error::unless_mistake;
use crate::gate::FIREWALL_LISTS;
use crate::secrets::{SecretFile, SecretSearch};
use crate::{
    CLUSTER_FILE, Change, Comparison, DaemonDiff, FileDiff, NodeSpec, PlanDiff, PlanError, PlannedFile, ServiceDiff,
    Usage, programs,
};

/// A rule returns its verdict on one node. It fails only if a tree cannot be read.
pub type Rule = fn(&Judge<'_>, &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError>;

/// The first rule that objects decides.
pub const RULES: [Rule; 10] = [
    variables_can_be_judged,
    declarations_stay,
    expressions_of_declarations_stay,
    read_files_of_commands_stay,
    installed_files_of_commands_stay,
    guest_files_of_commands_stay,
    blocks_stay,
    controlled_keys_of_daemons_stay,
    protecting_lists_stay,
    files_with_secrets_stay,
];

/// Why a change needs the `control` permission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effect {
    pub node: String,
    /// A daemon is named as its program.
    pub service: String,
    /// The file of the working copy that the node gets differently, or no longer.
    pub file: String,
    /// Why it is not known whether the file differs.
    pub doubt: Option<&'static str>,
}

const FAILS: &str = "it cannot be rendered or installed";
const OUT_OF_TIME: &str = "the comparison takes longer than render_time in ecconfigd.toml";

/// Applies rules to every node. Nothing is rendered after the deadline.
pub fn judge(rules: &[Rule], comparison: Comparison<'_>, deadline: Instant) -> Result<Verdict<Effect>, FilesError> {
    let Some(first) = comparison.nodes.first().filter(|_| !comparison.changed.is_empty()) else {
        return Ok(Verdict::Free);
    };
    let Some(change) = unless_mistake(comparison.change())? else { return Ok(without_plans(first)) };
    let judge = Judge::new(comparison, change, deadline);
    for node in comparison.nodes {
        if judge.is_out_of_time()
            && let Some(file) = first_changed(&judge.change.after().variable_inputs(node), comparison.changed)
        {
            let case = Case { spec: node, diff: &PlanDiff::default() };
            return Ok(case.doubts(services::FILE, file, OUT_OF_TIME));
        }
        for spec in judge.views_of(node) {
            let Some(diff) = unless_mistake(judge.change.diff(&spec))? else { return Ok(without_plans(node)) };
            for rule in rules {
                if let Verdict::NeedsControl(effect) = rule(&judge, &Case { spec: &spec, diff: &diff })? {
                    return Ok(Verdict::NeedsControl(effect));
                }
            }
        }
    }
    Ok(Verdict::Free)
}

/// The verdict if one of the trees has no usable `cluster.toml`.
fn without_plans(node: &NodeSpec) -> Verdict<Effect> {
    let file = CLUSTER_FILE.to_owned();
    Verdict::NeedsControl(Effect { node: node.name.clone(), service: "agent".into(), file, doubt: Some(FAILS) })
}

/// While a node's `services.toml` has a mistake, no comparison shows what a variable will do after its correction.
fn variables_can_be_judged(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    let PlanDiff { before, after, .. } = case.diff;
    let has_mistake = before.mistake.is_some() || after.mistake.is_some();
    Ok(match first_changed(&after.variable_inputs, judge.comparison.changed) {
        Some(file) if has_mistake => case.doubts(services::FILE, file, FAILS),
        _ => Verdict::Free,
    })
}

/// A declaration has commands. So no service of `services.toml` may come, go or change in any key, also by a variable.
pub fn declarations_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    let redeclared = case.diff.services().into_iter().find(ServiceDiff::is_redeclared);
    let service = match redeclared {
        Some(service) => service.service().name(),
        None if case.diff.has_other_settings() => services::FILE,
        None => return Ok(Verdict::Free),
    };
    // If neither a declaration nor a variable has changed, the node's groups have.
    let changed = judge.comparison.changed;
    let source = changed.iter().find(|path| declares_services(path)).map(String::as_str);
    let variables = first_changed(&case.diff.after.variable_inputs, changed);
    Ok(case.differs(service, source.or(variables).unwrap_or(CLUSTER_FILE)))
}

/// An expression in a variable may give today's value now, and another one after a later commit of an administrator.
fn expressions_of_declarations_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    let Some(file) = first_changed(&case.diff.after.variable_inputs, judge.comparison.changed) else {
        return Ok(Verdict::Free);
    };
    let before = unless_mistake(judge.change.before().and_then(|planner| planner.declared_expressions(case.spec)))?;
    let after = unless_mistake(judge.change.after().declared_expressions(case.spec))?;
    Ok(match before.zip(after) {
        Some((before, after)) if after.is_subset(&before) => Verdict::Free,
        Some(_) => case.differs(services::FILE, file),
        None => case.doubts(services::FILE, file, FAILS),
    })
}

/// A service that can run commands must find the same files in the working copy, apart from its data. That includes the
/// files to which links lead from its `paths`.
pub fn read_files_of_commands_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    for service in case.controlled_services() {
        let declared = &service.service().declared;
        // All nodes have the same working copy.
        if declared.paths.is_empty() || !judge.passed_readers.borrow_mut().insert(declared.clone()) {
            continue;
        }
        match judge.first_read_change(declared) {
            Ok(None) => {}
            Ok(Some(path)) => return Ok(case.differs(&declared.name, path)),
            Err(error) if error.is_too_large() => return Ok(case.doubts(&declared.name, &error.path, FAILS)),
            Err(error) => return Err(error),
        }
    }
    Ok(Verdict::Free)
}

/// A service that can run commands must get the same files, apart from its data. The files that `files` leaves out
/// count too, because `agent.toml` can name them later without any commit.
pub fn installed_files_of_commands_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    for service in case.controlled_services() {
        let declared = &service.service().declared;
        if let Some(error) = service.former_error().or(service.error()) {
            return Ok(case.doubts(&declared.name, cause_of(error)?, FAILS));
        }
        for file in
            service.files().iter().filter(|file| matches!(file.file().key.usage, Usage::Installed | Usage::LeftOut))
        {
            let source = &file.file().source.path;
            match judge.compare_file(file, |side| judge.data.includes(declared, side))? {
                Outcome::Harmless => {}
                Outcome::Differs => return Ok(case.differs(&declared.name, source)),
                Outcome::Unknown(doubt) => return Ok(case.doubts(&declared.name, source, doubt)),
            }
        }
    }
    Ok(Verdict::Free)
}

/// The same holds for the files that other services have in the directory of its [program](programs).
fn guest_files_of_commands_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    for service in case.controlled_services() {
        let program = &service.service().declared;
        for guest in case.diff.services() {
            if let Some(error) = guest.former_error().or(guest.error())
                && programs::may_be_guest(&guest.service().declared, program)
            {
                return Ok(case.doubts(&program.name, cause_of(error)?, FAILS));
            }
        }
        for GuestFile { file, name } in service.guest_files() {
            let source = &file.file().source.path;
            match judge.compare_file(&file, |side| judge.data.includes_guest(program, side, &name))? {
                Outcome::Harmless => {}
                Outcome::Differs => return Ok(case.differs(&program.name, source)),
                Outcome::Unknown(doubt) => return Ok(case.doubts(&program.name, source, doubt)),
            }
        }
    }
    Ok(Verdict::Free)
}

/// A block may go into any file of the machine, whatever its service says about its own files.
pub fn blocks_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    for service in case.diff.services().into_iter().filter(|service| service.service().blocks().next().is_some()) {
        let name = service.service().name();
        if let Some(error) = service.former_error().or(service.error()) {
            return Ok(case.doubts(name, cause_of(error)?, FAILS));
        }
        for file in service.files().iter().filter(|file| file.file().key.usage == Usage::Block) {
            let source = &file.file().source.path;
            if judge.is_out_of_time() {
                return Ok(case.doubts(name, source, OUT_OF_TIME));
            }
            match unless_mistake(file.differs())? {
                Some(false) => {}
                Some(true) => return Ok(case.differs(name, source)),
                None => return Ok(case.doubts(name, source, FAILS)),
            }
        }
    }
    Ok(Verdict::Free)
}

/// Returns the file because of which a plan cannot be made.
fn cause_of(error: &PlanError) -> Result<&str, FilesError> {
    Ok(error.mistakes()?.iter().next().map_or(CLUSTER_FILE, |mistake| &mistake.file))
}

/// The merged documents of our daemons must keep the keys that [`documents`](super::documents) lists.
pub fn controlled_keys_of_daemons_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    for daemon in case.diff.daemons() {
        let name = daemon.after.kind.file_name();
        let program = name.trim_end_matches(".toml");
        match unless_mistake(judge.compare_keys(daemon))? {
            Some(Verdict::Free) => {}
            Some(Verdict::NeedsControl(layer)) => return Ok(case.differs(program, &layer)),
            None => return Ok(case.doubts(program, &format!("default/{name}"), FAILS)),
        }
    }
    Ok(Verdict::Free)
}

/// The lists that cidr's `blocked.never` names must stay as they are.
pub fn protecting_lists_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    if !judge.may_change_lists {
        return Ok(Verdict::Free);
    }
    Ok(match unless_mistake(never_lists::first_change(&judge.change, judge.comparison.changed, case.spec))? {
        Some(None) => Verdict::Free,
        Some(Some(path)) => case.differs("cidr", &path),
        None => case.doubts("cidr", "default/cidr.toml", FAILS),
    })
}

/// A file with a secret must stay as it is, whether or not its service can run commands. Otherwise an author could move
/// the value to a place where the author can read it.
pub fn files_with_secrets_stay(judge: &Judge<'_>, case: &Case<'_, '_>) -> Result<Verdict<Effect>, FilesError> {
    let Some(searches) = judge.secret_searches()? else { return Ok(Verdict::Free) };
    for service in case.diff.services() {
        let name = service.service().name();
        if service.former_error().or(service.error()).is_some() {
            // Nothing can be compared, so any file with a secret may differ.
            let files = searches.after.in_service(judge.change.after(), case.spec, &service.service().declared)?;
            if let Some(file) = files.first() {
                return Ok(case.differs(name, &file.source.path));
            }
        }
        for file in service.files() {
            let source = &file.file().source.path;
            if !searches.may_have_secret(&file) {
                continue;
            }
            if judge.is_out_of_time() {
                return Ok(case.doubts(name, source, OUT_OF_TIME));
            }
            if with_secrets(&searches.before, &file.before)? != with_secrets(&searches.after, &file.after)? {
                return Ok(case.differs(name, source));
            }
        }
    }
    Ok(Verdict::Free)
}

fn with_secrets(search: &SecretSearch, file: &Option<Rc<PlannedFile<'_>>>) -> Result<Option<SecretFile>, FilesError> {
    match file {
        Some(file) => search.in_file(file),
        None => Ok(None),
    }
}

/// One node, and what the change does to its plan.
pub struct Case<'c, 'a> {
    spec: &'c NodeSpec,
    diff: &'c PlanDiff<'a>,
}

impl<'c, 'a> Case<'c, 'a> {
    fn controlled_services(&self) -> Vec<ServiceDiff<'c, 'a>> {
        let mut services = self.diff.services();
        services.retain(|service| service.service().declared.runs_commands);
        services
    }

    fn differs(&self, service: &str, file: &str) -> Verdict<Effect> {
        Verdict::NeedsControl(self.effect(service, file))
    }

    fn doubts(&self, service: &str, file: &str, doubt: &'static str) -> Verdict<Effect> {
        Verdict::NeedsControl(Effect { doubt: Some(doubt), ..self.effect(service, file) })
    }

    fn effect(&self, service: &str, file: &str) -> Effect {
        Effect { node: self.spec.name.clone(), service: service.to_owned(), file: file.to_owned(), doubt: None }
    }
}

/// What a change does to one file of a service that can run commands.
enum Outcome {
    /// It stays the same, or it is data before and after.
    Harmless,
    Differs,
    Unknown(&'static str),
}

/// A file that is no template. It is the same on every node that has these sources.
#[derive(PartialEq, Eq, Hash)]
struct PlainFile {
    before: Option<String>,
    after: Option<String>,
    is_data: bool,
}

/// The existing layers of a daemon's document.
#[derive(PartialEq, Eq, Hash)]
struct Layers {
    before: Vec<String>,
    after: Vec<String>,
}

struct SecretSearches {
    before: SecretSearch,
    after: SecretSearch,
}

impl SecretSearches {
    fn may_have_secret(&self, file: &FileDiff<'_>) -> bool {
        file.before.as_ref().is_some_and(|file| self.before.may_have_secret(file))
            || file.after.as_ref().is_some_and(|file| self.after.may_have_secret(file))
    }
}

/// What the rules share while they go through the nodes. It remembers what it has compared for an earlier node. That has
/// passed, because the first objection ends the judgement.
pub struct Judge<'a> {
    comparison: Comparison<'a>,
    change: Change<'a>,
    deadline: Instant,
    may_change_lists: bool,
    data: DataNames<'a>,
    secrets: OnceCell<Option<SecretSearches>>,
    passed_readers: RefCell<HashSet<DeclaredService>>,
    passed_files: RefCell<HashSet<PlainFile>>,
    passed_layers: RefCell<HashSet<Layers>>,
}

impl<'a> Judge<'a> {
    fn new(comparison: Comparison<'a>, change: Change<'a>, deadline: Instant) -> Self {
        Self {
            comparison,
            change,
            deadline,
            may_change_lists: comparison.changed.iter().any(|path| never_lists::may_change_with(path)),
            data: DataNames::new(comparison.after),
            secrets: OnceCell::new(),
            passed_readers: RefCell::default(),
            passed_files: RefCell::default(),
            passed_layers: RefCell::default(),
        }
    }

    /// Returns the node, and the same node with each service that its plan does not have but that counts all the same.
    fn views_of(&self, node: &NodeSpec) -> Vec<NodeSpec> {
        let mut views = vec![node.clone()];
        // A node behind its target still runs the services of an earlier `services.toml`.
        let mut running =
            node.declarations.services.iter().filter(|one| one.origin == DeclaredBy::Repository).peekable();
        if running.peek().is_some() {
            let planned = self.change.after().services(node);
            let outdated = running.filter(|one| !planned.iter().any(|service| service.declared == **one));
            views.extend(outdated.map(|one| node.with_only(vec![one.clone()])));
        }
        // The lists that feed cidr's firewall can lock any client out.
        if self.may_change_firewall() {
            let lists = DeclaredService::of_directory(FIREWALL_LISTS.trim_end_matches('/'));
            views.push(node.with_only(vec![DeclaredService { name: "cidr".into(), runs_commands: true, ..lists }]));
        }
        views
    }

    fn may_change_firewall(&self) -> bool {
        let changed = self.comparison.changed;
        changed.contains(CLUSTER_FILE) || changed.iter().any(|path| path.ends_with(DocumentKind::Cidr.file_name()))
    }

    fn is_out_of_time(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Returns the first changed path that a service reads in either tree, and that is not its data.
    fn first_read_change(&self, service: &DeclaredService) -> Result<Option<&'a str>, FilesError> {
        for files in [self.comparison.before, self.comparison.after] {
            let read = ReadPaths::new(files, service, &self.data.patterns)?;
            for path in self.comparison.changed {
                if read.controls(path)? {
                    return Ok(Some(path));
                }
            }
        }
        Ok(None)
    }

    fn compare_file(
        &self,
        file: &FileDiff<'_>,
        is_named_as_data: impl Fn(&PlannedFile<'_>) -> Result<bool, FilesError>,
    ) -> Result<Outcome, FilesError> {
        let mut is_data = true;
        for side in file.sides() {
            is_data &= is_named_as_data(side)?;
        }
        // Data may come and go. Nothing may change its type or its mode.
        let exists_on_both_sides = file.before.is_some() && file.after.is_some();
        let keeps_its_shape = if exists_on_both_sides { file.is_installed_alike() } else { is_data };
        if !keeps_its_shape {
            return Ok(Outcome::Differs);
        }
        if file.sides().any(PlannedFile::is_template) {
            if self.is_out_of_time() {
                return Ok(Outcome::Unknown(OUT_OF_TIME));
            }
        } else {
            let plain = PlainFile { before: source_of(&file.before), after: source_of(&file.after), is_data };
            if !self.passed_files.borrow_mut().insert(plain) {
                return Ok(Outcome::Harmless);
            }
        }
        Ok(unless_mistake(compare_contents(file, is_data))?.unwrap_or(Outcome::Unknown(FAILS)))
    }

    /// The reason is the layer because of which a controlled key of a document differs.
    fn compare_keys(&self, daemon: DaemonDiff<'_, '_>) -> Result<Verdict<String>, PlanError> {
        let before = daemon.before.map(|plan| plan.sources()).transpose()?.unwrap_or_default();
        let layers = Layers { before, after: daemon.after.sources()? };
        let Some(cause) = layers.first_difference(self.comparison.changed) else { return Ok(Verdict::Free) };
        if !self.passed_layers.borrow_mut().insert(layers) {
            return Ok(Verdict::Free);
        }
        // No daemon uses a document with mistakes.
        let before = daemon.before.and_then(|plan| plan.document().ok());
        let differs = controlled_effect(daemon.after.kind, before.as_ref(), &daemon.after.document()?);
        Ok(if differs { Verdict::NeedsControl(cause) } else { Verdict::Free })
    }

    /// `None` if neither tree has a secret.
    fn secret_searches(&self) -> Result<Option<&SecretSearches>, FilesError> {
        if self.secrets.get().is_none() {
            let before = SecretSearch::of(secrets::paths(self.comparison.before)?);
            let after = SecretSearch::of(secrets::paths(self.comparison.after)?);
            let has_secrets = !before.is_empty() || !after.is_empty();
            self.secrets.get_or_init(|| has_secrets.then_some(SecretSearches { before, after }));
        }
        Ok(self.secrets.get().and_then(Option::as_ref))
    }
}

impl Layers {
    fn first_difference(&self, changed: &BTreeSet<String>) -> Option<String> {
        for path in self.after.iter().chain(&self.before) {
            if changed.contains(path) || self.before.contains(path) != self.after.contains(path) {
                return Some(path.clone());
            }
        }
        // With the same layers in another order, any of them is the cause.
        self.after.last().filter(|_| self.before != self.after).cloned()
    }
}

fn source_of(file: &Option<Rc<PlannedFile<'_>>>) -> Option<String> {
    file.as_ref().map(|file| file.source.path.clone())
}

fn compare_contents(file: &FileDiff<'_>, is_data: bool) -> Result<Outcome, PlanError> {
    let after = file.after.as_ref().map(|file| file.content()).transpose()?;
    let before = match file.before.as_ref().map(|file| file.content()).transpose() {
        // Repairing data is an everyday change, too.
        Err(PlanError::Mistake(_) | PlanError::Slow(_)) if is_data => None,
        before => before?,
    };
    if before.as_ref().map(|content| &content.data) == after.as_ref().map(|content| &content.data) {
        return Ok(Outcome::Harmless);
    }
    let name = &file.file().key.name;
    let stays_data = is_data && before.iter().chain(&after).all(|content| is_inert(name, &content.data));
    Ok(if stays_data { Outcome::Harmless } else { Outcome::Differs })
}
