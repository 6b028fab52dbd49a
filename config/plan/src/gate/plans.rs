//! Asks whether the plans that a change touches can be made.
//!
//! What failed on a node before the change is a note, unless the change makes another mistake in the same place.
//!
//! Each template is rendered for one node before it is rendered for the next one. So a change whose templates
//! take longer than the time for it still has each of them checked.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use config_documents::{MemoryFiles, Mistakes, Mounted, Overlay};
use config_templates::{FILE_RULES, RULES_FILE, rendered_name};
use ec_wire::units::HumanDuration;

use super::credentials::Precedents;
use super::essential;
use super::nodes::in_repo;
use super::rendered::RenderedSyntax;
use super::units::UnitSecrets;
use super::{Collector, Context, Files, FilesError, GLOBAL, Mistake, Proposal, ProposedRepo};
use crate::change::{changed_names, first_changed, is_list_of_cidr, may_redeclare};
use crate::daemons::DAEMONS;
use crate::error::unless_mistake;
use crate::listing::Listings;
use crate::tree::{below, name_in_layer};
use crate::{Change, Comparison, FileDiff, Names, NodeSpec, PlanDiff, PlanError, PlannedFile, Service, Usage};

/// Returns the subclusters in which it has found that no plan differs.
pub(super) fn check(
    proposal: &Proposal<'_>,
    context: Context<'_>,
    precedents: Precedents<'_>,
    collector: &mut Collector,
) -> Result<BTreeSet<String>, FilesError> {
    let Context { nodes, limits, former_trees, claims_revert, .. } = context;
    let budget = Budget { begun: Instant::now(), time: limits.render_time };
    let nothing = MemoryFiles::default();
    let no_global = ProposedRepo { files: &nothing, before: None, changes: Vec::new() };
    let global = proposal.repos.get(GLOBAL).unwrap_or(&no_global);
    let mut unaffected = BTreeSet::new();
    for (subcluster, own) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        let changed = changed_paths(own, Some(global));
        if changed.is_empty() {
            continue;
        }
        let meanwhile = proposal.meanwhile.as_ref().map(|paths| in_working_copy(subcluster, paths));
        if meanwhile.as_ref().is_some_and(|paths| !may_affect_plans(paths)) {
            continue;
        }
        let members = nodes.iter().filter(|node| node.subcluster == *subcluster).cloned();
        let needs_check = may_affect_plans(&changed);
        let (nodes, others): (Vec<_>, Vec<_>) = members.partition(|node| needs_check && !node.declarations.is_empty());
        let has_document = changed.iter().any(|path| is_of_daemon(path));
        let is_for_services =
            !has_document && !may_redeclare(&changed) && !changed.iter().any(|path| is_list_of_cidr(path));
        // That saves the planner, a tenth of a small commit.
        if is_for_services && nodes.iter().chain(&others).all(|node| node.declarations.is_empty()) {
            unaffected.insert(subcluster.clone());
            continue;
        }
        let after = Mounted { subcluster: own.files, global: global.files };
        let former_own = with_former_tree(own, former_trees.get(subcluster).copied());
        let former_global = with_former_tree(global, former_trees.get(GLOBAL).copied());
        let before =
            Mounted { subcluster: former_of(&former_own, &nothing), global: former_of(&former_global, &nothing) };
        let comparison = Comparison { subcluster, nodes: &nodes, before: &before, after: &after, changed: &changed };
        // An invalid `cluster.toml` is reported with the documents.
        let Some(change) = unless_mistake(comparison.change())? else { continue };
        let mut checker = Checker {
            comparison,
            // With other layers or services, every file may be another one.
            meanwhile: meanwhile.filter(|paths| !may_redeclare(paths)),
            claims_revert,
            budget: &budget,
            syntax: RenderedSyntax::new(own.files, global.files),
            units: UnitSecrets::new(comparison, precedents),
            whole_directories: Listings::default(),
            new: BTreeMap::new(),
            old: BTreeMap::new(),
            unchecked: BTreeMap::new(),
            may_differ: false,
        };
        checker.check(&change)?;
        // `paths` may name a file at the root. A daemon's document nearly always differs, and merging it costs much.
        let is_unaffected = |node: &NodeSpec| {
            !has_document && !budget.is_spent() && change.services_on(node).is_ok_and(|services| services.is_empty())
        };
        if !checker.may_differ && checker.unchecked.is_empty() && others.iter().all(is_unaffected) {
            unaffected.insert(subcluster.clone());
        }
        checker.report(collector);
    }
    Ok(unaffected)
}

/// Whether a change has made a mistake. `known` is what was wrong with the same file or service before. A mistake in
/// a file that the change leaves alone is not new if the plan could not be made anyway.
pub(crate) fn is_new_mistake(
    comparison: Comparison<'_>,
    mistake: &Mistake,
    known: &Mistakes,
) -> Result<bool, FilesError> {
    if known.is_empty() {
        return Ok(true);
    }
    if known.iter().any(|other| other.file == mistake.file && other.message == mistake.message) {
        return Ok(false);
    }
    if !comparison.changed.contains(&mistake.file) {
        return Ok(false);
    }
    // `eccfg validate` passes all files as changed.
    match (comparison.before.read(&mistake.file), comparison.after.read(&mistake.file)) {
        (Ok(Some(before)), Ok(Some(after))) => Ok(before != after),
        (Err(error), _) | (_, Err(error)) if !error.is_too_large() => Err(error),
        _ => Ok(true),
    }
}

/// A repository before the change. Unchanged files are those of the tree after it.
type Former<'a> = Overlay<'a, &'a dyn Files, &'a dyn Files>;

pub(super) fn former_of<'a>(repo: &'a ProposedRepo<'a>, nothing: &'a MemoryFiles) -> Former<'a> {
    let changed = repo.changes.iter().filter_map(|change| std::str::from_utf8(&change.path).ok());
    Overlay::new(repo.files, repo.before.unwrap_or(nothing), changed)
}

pub(super) fn with_former_tree<'a>(repo: &ProposedRepo<'a>, tree: Option<&'a dyn Files>) -> ProposedRepo<'a> {
    ProposedRepo { files: repo.files, before: tree.or(repo.before), changes: repo.changes.clone() }
}

/// The changed paths, as a working copy of a subcluster has them.
pub(super) fn changed_paths(own: &ProposedRepo<'_>, global: Option<&ProposedRepo<'_>>) -> BTreeSet<String> {
    let mounted = |mount: &str, repo: &ProposedRepo<'_>| -> Vec<String> {
        repo.changes
            .iter()
            .filter_map(|change| Some([mount, std::str::from_utf8(&change.path).ok()?].concat()))
            .collect()
    };
    mounted("", own).into_iter().chain(global.into_iter().flat_map(|global| mounted("global/", global))).collect()
}

fn in_working_copy(subcluster: &str, paths: &BTreeMap<String, Vec<String>>) -> BTreeSet<String> {
    let global = paths.get(GLOBAL).into_iter().flatten().map(|path| format!("{GLOBAL}/{path}"));
    paths.get(subcluster).into_iter().flatten().cloned().chain(global).collect()
}

fn is_of_daemon(path: &str) -> bool {
    DAEMONS.iter().any(|kind| name_in_layer(path) == Some(kind.file_name()))
}

/// Other files at the root of a repository are in no layer.
fn may_affect_plans(paths: &BTreeSet<String>) -> bool {
    paths.iter().any(|path| path.contains('/') || path == RULES_FILE)
}

/// The time for all templates of a change.
struct Budget {
    begun: Instant,
    time: Duration,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.begun.elapsed() >= self.time
    }
}

/// A template that the change may affect on a node.
struct Template<'a> {
    after: Rc<PlannedFile<'a>>,
    /// The template that gave the same file before.
    before: Option<Rc<PlannedFile<'a>>>,
}

/// Templates of one node that are checked together.
struct Batch<'a> {
    node: &'a str,
    templates: Vec<Template<'a>>,
}

struct Checker<'a> {
    comparison: Comparison<'a>,
    /// What others have changed since this change was accepted. Only what both affect is checked again.
    meanwhile: Option<BTreeSet<String>>,
    claims_revert: bool,
    budget: &'a Budget,
    syntax: RenderedSyntax<'a>,
    units: UnitSecrets<'a>,
    whole_directories: Listings,
    /// Mistakes with their nodes. Several templates may have the same one, from a file that they include.
    new: BTreeMap<Mistake, BTreeSet<&'a str>>,
    /// Those that were there before.
    old: BTreeMap<Mistake, BTreeSet<&'a str>>,
    /// The nodes for which the time has run out, each with a path that was not checked.
    unchecked: BTreeMap<&'a str, String>,
    /// The plan of a node differs, or cannot be made.
    may_differ: bool,
}

impl<'a> Checker<'a> {
    fn check(&mut self, change: &Change<'a>) -> Result<(), FilesError> {
        let mut seen = BTreeSet::new();
        let mut later = Vec::new();
        for spec in self.comparison.nodes {
            let node = spec.name.as_str();
            if self.budget.is_spent() && !seen.is_empty() {
                self.unchecked.insert(node, ".".to_owned());
                continue;
            }
            let mut repeated = Batch { node, templates: Vec::new() };
            for template in self.check_lists(change, spec)? {
                if seen.insert(template.after.source.path.clone()) {
                    self.check_batch(Batch { node, templates: vec![template] })?;
                } else {
                    repeated.templates.push(template);
                }
            }
            later.push(repeated);
        }
        later.into_iter().try_for_each(|batch| self.check_batch(batch))
    }

    /// Reports the services of a node whose files cannot be listed. Returns the templates to render for the others.
    fn check_lists(&mut self, change: &Change<'a>, spec: &'a NodeSpec) -> Result<Vec<Template<'a>>, FilesError> {
        let mut templates = Vec::new();
        let diff = change.diff_or_whole(spec)?;
        self.may_differ = self.may_differ || !changed_names(&diff, self.comparison.changed).is_empty();
        // `services.rs` has checked a document without variables.
        let variable_inputs = &diff.after.variable_inputs;
        if let Some(error) = diff.after.mistake.as_ref().filter(|_| !variable_inputs.is_empty()) {
            self.add(&spec.name, error.mistakes()?.clone(), diff.before.mistake.as_ref())?;
        }
        let may_be_redeclared =
            self.meanwhile.as_ref().is_some_and(|paths| first_changed(variable_inputs, paths).is_some());
        for service in diff.services() {
            if let Some(error) = service.error() {
                self.add(&spec.name, error.mistakes()?.clone(), service.known_error())?;
            }
            let files = service.files();
            self.note_broken_directories(&spec.name, &files)?;
            if service.after.is_some() && service.error().is_none() {
                self.check_removals(&spec.name, &diff, service.service(), &files)?;
                self.check_blocks(&spec.name, &files)?;
            }
            for FileDiff { before, after } in files {
                let Some(after) = after.filter(|file| file.key.usage == Usage::Installed && file.is_template()) else {
                    continue;
                };
                if may_be_redeclared || self.meanwhile.as_ref().is_none_or(|paths| may_be_affected(&after, paths)) {
                    templates.push(Template { after, before: before.filter(|file| file.is_template()) });
                }
            }
        }
        Ok(templates)
    }

    fn check_removals(
        &mut self,
        node: &'a str,
        diff: &PlanDiff<'a>,
        service: &Service,
        files: &[FileDiff<'a>],
    ) -> Result<(), FilesError> {
        if self.claims_revert {
            return Ok(());
        }
        for file in files.iter().filter(|file| file.file().key.usage == Usage::Installed) {
            if let Some(mistake) = essential::left_secret(file)?.or_else(|| essential::deletion(diff, service, file)) {
                self.add(node, mistake.into(), None)?;
            }
        }
        Ok(())
    }

    fn check_blocks(&mut self, node: &'a str, files: &[FileDiff<'a>]) -> Result<(), FilesError> {
        for FileDiff { before, after } in files.iter().filter(|file| file.file().key.usage == Usage::Block) {
            if let Some(error) = after.as_ref().and_then(|block| block.content().err()) {
                let former = before.as_ref().and_then(|block| block.content().err());
                self.add(node, error.mistakes()?.clone(), former.as_ref())?;
            }
        }
        Ok(())
    }

    /// A changed file does not arrive while another name of its directory has a mistake. That is worth a note.
    fn note_broken_directories(&mut self, node: &'a str, files: &[FileDiff<'a>]) -> Result<(), FilesError> {
        let mut seen = BTreeSet::new();
        for file in files.iter().filter_map(|file| file.after.as_deref()) {
            let is_changed = file.key.usage == Usage::Installed && self.comparison.changed.contains(&file.source.path);
            if is_changed
                && seen.insert(&file.key.from)
                && let Err(error) = self.whole_directories.list(&file.tree, &file.key.from, &Names::All)
            {
                self.add(node, error.mistakes()?.clone(), Some(&error))?;
            }
        }
        Ok(())
    }

    fn check_batch(&mut self, Batch { node, mut templates }: Batch<'a>) -> Result<(), FilesError> {
        for Template { after, before } in &templates {
            if !self.budget.is_spent()
                && let Some(mistake) = self.units.refusal(after, before.as_deref())?
            {
                self.add(node, mistake.into(), None)?;
            }
        }
        // One request to a worker suffices for all that only have to render.
        let mut plain: Vec<&PlannedFile<'_>> = templates.iter().map(|template| template.after.as_ref()).collect();
        plain.retain(|file| !RenderedSyntax::applies(file));
        if plain.len() > 1 && !self.budget.is_spent() && RenderedSyntax::renders(&plain).is_ok() {
            templates.retain(|template| RenderedSyntax::applies(&template.after));
        }
        for template in templates {
            if self.budget.is_spent() {
                self.unchecked.entry(node).or_insert_with(|| template.after.source.path.clone());
                break;
            }
            if let Err(error) = self.syntax.check(&template.after) {
                let former = template.before.and_then(|file| self.syntax.check(&file).err());
                self.add(node, with_hint_for_parts(error.mistakes()?, &template.after), former.as_ref())?;
            }
        }
        Ok(())
    }

    fn add(&mut self, node: &'a str, mistakes: Mistakes, former: Option<&PlanError>) -> Result<(), FilesError> {
        let none = Mistakes::new();
        let known = former.map(PlanError::mistakes).transpose()?.unwrap_or(&none);
        for mistake in mistakes {
            let is_new = is_new_mistake(self.comparison, &mistake, known)?;
            let collected = if is_new { &mut self.new } else { &mut self.old };
            collected.entry(in_repo(self.comparison.subcluster, mistake)).or_default().insert(node);
        }
        Ok(())
    }

    fn report(self, collector: &mut Collector) {
        if let Some(path) = self.unchecked.values().next() {
            let time = HumanDuration::from(self.budget.time);
            let count = self.unchecked.len();
            let message = format!("not all templates were checked for {count} nodes: that takes longer than {time}");
            let hint = "render_time under [limits] in ecconfigd.toml on the servers sets that time";
            collector.note(in_repo(self.comparison.subcluster, Mistake::whole(path, message).with_hint(hint)));
        }
        for (mistake, nodes) in self.new {
            collector.add_for(mistake, &nodes.into_iter().map(str::to_owned).collect::<Vec<_>>());
        }
        for (mistake, nodes) in self.old {
            collector.note(mistake.on_nodes(nodes));
        }
    }
}

/// Whether a change of these paths may change what a template renders to, or that it is the one that counts.
fn may_be_affected(file: &PlannedFile<'_>, paths: &BTreeSet<String>) -> bool {
    let names = file.tree.names_of(paths);
    let own = file.name();
    let is_own = |name: &&str| *name == own || rendered_name(name) == Some(&own);
    let has_rules = file.tree.renderer().has_file_rules(&file.key.from).unwrap_or(true);
    let rules_changed = names.iter().any(|name| below(name, &file.key.from) == Some(FILE_RULES));
    (has_rules && !names.is_empty())
        || rules_changed
        || names.iter().any(is_own)
        || file.tree.may_read(&file.source.path, &names)
}

/// A part that other templates include often fails by itself. Then the hint says how to leave it out.
fn with_hint_for_parts(mistakes: &Mistakes, file: &PlannedFile<'_>) -> Mistakes {
    if !is_included(file) {
        return mistakes.clone();
    }
    let hint =
        format!("if {}.j2 is only included, give it install = false in {}/{FILE_RULES}", file.key.name, file.key.from);
    mistakes.iter().map(|mistake| mistake.clone().with_hint(&hint)).collect::<Vec<_>>().into()
}

/// Whether another template of the directory may include this one.
fn is_included(file: &PlannedFile<'_>) -> bool {
    let renderer = file.tree.renderer();
    if !renderer.follows_ansible().unwrap_or(false) {
        return false;
    }
    let own = &file.source.path;
    let names = renderer.changed_names([own]);
    let others = renderer.templates_in(&file.key.from).unwrap_or_default();
    others.iter().any(|other| other != own && renderer.may_read(other, &names).unwrap_or(false))
}
