//! Renders the templates that a change affects, for the nodes that install them.
//!
//! A node reports which directories of the layers its services install. For those directories the same code
//! runs here as on the node: the files that count, then the templates among them. What failed on a node
//! before the change is a note, unless the change makes another mistake in the same place.
//!
//! Each template is rendered for one node before it is rendered for the next one. So a change whose templates
//! take longer than the time for it still has each of them checked.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::nodes::in_repo;
use super::{Collector, Files, FilesError, Finding, GLOBAL, GateLimits, Proposal, ProposedRepo, RegisteredNode};
use crate::documents::{ConfError, DocumentKind, Findings, MemoryFiles, Mounted, Overlay, SearchPath};
use crate::plan::templates::{Renderer, rendered_name};
use crate::units::HumanDuration;

pub(super) fn check(proposal: &Proposal<'_>, limits: &GateLimits, collector: &mut Collector) -> Result<(), FilesError> {
    let budget = Budget { begun: Instant::now(), time: limits.render_time };
    let nothing = MemoryFiles::default();
    let no_global = ProposedRepo { files: &nothing, before: None, changes: Vec::new() };
    let global = proposal.repos.get(GLOBAL).unwrap_or(&no_global);
    for (subcluster, own) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        let installs = |node: &&RegisteredNode| node.subcluster == *subcluster && !node.installs.is_empty();
        let nodes: Vec<&RegisteredNode> = proposal.nodes.iter().filter(installs).collect();
        let changed = Changed::new(own, global);
        let meanwhile = proposal.meanwhile.as_ref().map(|paths| Changed::of_paths(subcluster, paths));
        let is_unaffected = changed.is_empty() || meanwhile.as_ref().is_some_and(Changed::is_empty);
        let Some(first) = nodes.first().filter(|_| !is_unaffected) else { continue };
        let files = Mounted { subcluster: own.files, global: global.files };
        let former = Mounted { subcluster: former_of(own, &nothing), global: former_of(global, &nothing) };
        // An invalid `cluster.toml` is reported with the documents.
        let Some(now) = renderer(&files, first)? else { continue };
        let checker = Checker {
            subcluster,
            now,
            files: &files,
            existing: HashMap::new(),
            former: &former,
            before: OnceCell::new(),
            changed,
            meanwhile,
            collector,
            new: BTreeMap::new(),
            old: BTreeMap::new(),
        };
        checker.check(&nodes, &budget)?;
    }
    Ok(())
}

/// A repository before the change. Unchanged files are those of the tree after it.
type Former<'a> = Overlay<'a, &'a dyn Files, &'a dyn Files>;

fn former_of<'a>(repo: &'a ProposedRepo<'a>, nothing: &'a MemoryFiles) -> Former<'a> {
    let changed = repo.changes.iter().filter_map(|change| std::str::from_utf8(&change.path).ok());
    Overlay::new(repo.files, repo.before.unwrap_or(nothing), changed)
}

/// `None` if the nodes' directories are not known, because `cluster.toml` is invalid.
fn renderer<'a>(files: &'a dyn Files, node: &RegisteredNode) -> Result<Option<Renderer<'a>>, FilesError> {
    match Renderer::new(files, &node.name, None) {
        Ok(renderer) => Ok(Some(renderer)),
        Err(ConfError::Files(error)) => Err(error),
        Err(_) => Ok(None),
    }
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

/// Changed names by the directory of the layers that has them.
#[derive(Default)]
struct Changed(BTreeMap<String, BTreeSet<String>>);

impl Changed {
    fn new(own: &ProposedRepo<'_>, global: &ProposedRepo<'_>) -> Self {
        let mut changed = Self::default();
        for (repo, is_global) in [(own, false), (global, true)] {
            let paths = repo.changes.iter().filter_map(|change| std::str::from_utf8(&change.path).ok());
            paths.for_each(|path| changed.add(path, is_global));
        }
        changed
    }

    fn of_paths(subcluster: &str, paths: &BTreeMap<String, Vec<String>>) -> Self {
        let mut changed = Self::default();
        for (repo, is_global) in [(subcluster, false), (GLOBAL, true)] {
            paths.get(repo).into_iter().flatten().for_each(|path| changed.add(path, is_global));
        }
        changed
    }

    fn add(&mut self, path: &str, is_global: bool) {
        let layer = if is_global { Some((GLOBAL, path)) } else { path.split_once('/') };
        if let Some((directory, name)) = layer {
            self.0.entry(directory.to_owned()).or_default().insert(name.to_owned());
        }
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The nodes and their groups may have changed.
    fn has_cluster(&self) -> bool {
        self.0.get(GLOBAL).is_some_and(|names| names.contains(DocumentKind::Cluster.file_name()))
    }

    /// The changed names in the directories of a node.
    fn of_node(&self, renderer: &Renderer<'_>) -> BTreeSet<&str> {
        let directories = renderer.conf().search_path().directories();
        directories.iter().filter_map(|directory| self.0.get(directory)).flatten().map(String::as_str).collect()
    }
}

/// A node, and the templates that a change affects on it.
struct Work<'a> {
    node: &'a RegisteredNode,
    now: Renderer<'a>,
    templates: Rc<[String]>,
}

/// Nodes that find the same files: they have the same directories, apart from those that do not exist.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Alike<'a> {
    directories: Vec<String>,
    installs: &'a [String],
    /// The change gives them other directories.
    has_moved: bool,
}

struct Checker<'a, 'c> {
    subcluster: &'a str,
    now: Renderer<'a>,
    files: &'a dyn Files,
    /// Which directories exist or were changed.
    existing: HashMap<String, bool>,
    /// The files before the change.
    former: &'a dyn Files,
    /// Made when something fails; `None` if `cluster.toml` was invalid.
    before: OnceCell<Option<Renderer<'a>>>,
    changed: Changed,
    /// What others have changed since this change was accepted; only what both affect is checked again.
    meanwhile: Option<Changed>,
    collector: &'c mut Collector,
    /// Findings with their nodes. Several templates may have the same one, from a file that they include.
    new: BTreeMap<Finding, BTreeSet<&'a str>>,
    /// Those that were there before.
    old: BTreeMap<Finding, BTreeSet<&'a str>>,
}

impl<'a> Checker<'a, '_> {
    fn check(mut self, nodes: &[&'a RegisteredNode], budget: &Budget) -> Result<(), FilesError> {
        let mut groups: BTreeMap<Alike<'a>, Vec<&'a RegisteredNode>> = BTreeMap::new();
        for &node in nodes {
            groups.entry(self.alike(node)?).or_default().push(node);
        }
        let mut works = Vec::new();
        for (alike, nodes) in groups {
            let templates = self.affected(&alike, &nodes)?;
            let work = |&node: &&'a RegisteredNode| {
                let now = self.now.for_node(&node.name, self.subcluster);
                Work { node, now, templates: templates.clone() }
            };
            works.extend(nodes.iter().filter(|_| !templates.is_empty()).map(work));
        }
        // Each template for its first node, then each for its second one.
        let mut order: Vec<(usize, usize, String)> = Vec::new();
        let mut turns: BTreeMap<&str, usize> = BTreeMap::new();
        for (index, work) in works.iter().enumerate() {
            for path in work.templates.iter() {
                let turn = turns.entry(path).or_default();
                order.push((*turn, index, path.clone()));
                *turn += 1;
            }
        }
        order.sort();
        for (number, (_, index, path)) in order.iter().enumerate() {
            if budget.is_spent() {
                self.note_rest(&order[number..], budget);
                break;
            }
            let work = &mut works[*index];
            match work.now.check(path) {
                Ok(()) => {}
                Err(ConfError::Files(error)) => return Err(error),
                Err(error) => self.failed(work.node, path, findings_of(error))?,
            }
        }
        for (finding, nodes) in self.new {
            self.collector.add_for(finding, &nodes.into_iter().map(str::to_owned).collect::<Vec<_>>());
        }
        for (finding, nodes) in self.old {
            self.collector.note(finding.on_nodes(nodes));
        }
        Ok(())
    }

    fn alike(&mut self, node: &'a RegisteredNode) -> Result<Alike<'a>, FilesError> {
        let search_path = SearchPath::of_node(&node.name, self.now.conf().cluster().groups_of(&node.name));
        let has_moved = self.changed.has_cluster() && {
            let before = self.before(node)?;
            before.is_none_or(|before| *before.conf().search_path() != search_path)
        };
        let mut directories = Vec::new();
        for directory in search_path.directories() {
            if self.matters(directory)? {
                directories.push(directory.clone());
            }
        }
        Ok(Alike { directories, installs: &node.installs, has_moved })
    }

    /// False for a directory that neither exists nor was changed.
    fn matters(&mut self, directory: &str) -> Result<bool, FilesError> {
        if let Some(known) = self.existing.get(directory) {
            return Ok(*known);
        }
        let is_changed = |changed: &Changed| changed.0.contains_key(directory);
        let matters = ["default", GLOBAL].contains(&directory)
            || is_changed(&self.changed)
            || self.meanwhile.as_ref().is_some_and(is_changed)
            || !self.files.list(directory)?.is_empty();
        self.existing.insert(directory.to_owned(), matters);
        Ok(matters)
    }

    /// The templates that a change affects on nodes that are alike. Reports what their services cannot
    /// install.
    fn affected(&mut self, alike: &Alike<'a>, nodes: &[&'a RegisteredNode]) -> Result<Rc<[String]>, FilesError> {
        let Some(first) = nodes.first() else { return Ok(Rc::default()) };
        let now = self.now.for_node(&first.name, self.subcluster);
        let names = self.changed.of_node(&now);
        // With other nodes or groups, everything may be another file.
        let meanwhile = self.meanwhile.as_ref().filter(|meanwhile| !meanwhile.has_cluster());
        let meanwhile = meanwhile.map(|meanwhile| meanwhile.of_node(&now));
        if !alike.has_moved && names.is_empty() || meanwhile.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(Rc::default());
        }
        let (mut templates, mut conflicts) = (BTreeSet::new(), Vec::new());
        for from in alike.installs {
            let set = match now.install_set(from) {
                Ok(set) => set,
                Err(ConfError::Files(error)) => return Err(error),
                Err(error) => {
                    let is_inside =
                        |name: &&str| name.strip_prefix(from.as_str()).is_some_and(|rest| rest.starts_with('/'));
                    if alike.has_moved || names.iter().any(is_inside) {
                        conflicts.push((from, findings_of(error)));
                    }
                    continue;
                }
            };
            for file in set.into_values().filter(|file| file.is_template()) {
                let affects = |names: &BTreeSet<&str>| is_affected_by(&now, &file.path, names);
                if (alike.has_moved || affects(&names)?) && meanwhile.as_ref().map_or(Ok(true), affects)? {
                    templates.insert(file.path);
                }
            }
        }
        for (from, findings) in conflicts {
            for node in nodes {
                let known = self.before(node)?.and_then(|before| before.install_set(from).err());
                let known = known.map(findings_of).unwrap_or_default();
                for finding in &findings {
                    let is_old = known.iter().any(|known| known.message == finding.message);
                    self.report(finding.clone(), &node.name, is_old);
                }
            }
        }
        Ok(templates.into_iter().collect())
    }

    /// The node before the change.
    fn before(&self, node: &RegisteredNode) -> Result<Option<Renderer<'a>>, FilesError> {
        let before = match self.before.get() {
            Some(before) => before,
            None => {
                let made = renderer(self.former, node)?;
                self.before.get_or_init(|| made)
            }
        };
        Ok(before.as_ref().map(|before| before.for_node(&node.name, self.subcluster)))
    }

    /// Reports a template that cannot be rendered. It is an old failure if it failed before as well, and not
    /// by a new mistake in a file of this change.
    fn failed(&mut self, node: &'a RegisteredNode, path: &str, findings: Findings) -> Result<(), FilesError> {
        let before = self.before(node)?.map(|mut before| former_findings(&mut before, path)).transpose()?;
        let before = before.unwrap_or_default();
        for finding in findings {
            let is_known =
                before.iter().any(|known| (&known.file, &known.message) == (&finding.file, &finding.message));
            let is_old = is_known || !before.is_empty() && !self.is_changed(&finding.file);
            self.report(finding, &node.name, is_old);
        }
        Ok(())
    }

    fn is_changed(&self, file: &str) -> bool {
        let layer = file.split_once('/');
        layer.is_some_and(|(directory, name)| self.changed.0.get(directory).is_some_and(|names| names.contains(name)))
    }

    fn report(&mut self, finding: Finding, node: &'a str, is_old: bool) {
        let findings = if is_old { &mut self.old } else { &mut self.new };
        findings.entry(in_repo(self.subcluster, finding)).or_default().insert(node);
    }

    fn note_rest(&mut self, rest: &[(usize, usize, String)], budget: &Budget) {
        let Some((_, _, path)) = rest.first() else { return };
        let nodes: BTreeSet<usize> = rest.iter().map(|(_, index, _)| *index).collect();
        let time = HumanDuration::from_millis(u64::try_from(budget.time.as_millis()).unwrap_or(u64::MAX));
        let message =
            format!("not all templates were checked for {} nodes: that takes longer than {time}", nodes.len());
        let hint = "render_time under [limits] in ecconfigd.toml on the servers sets that time";
        self.collector.note(in_repo(self.subcluster, Finding::whole(path, message).with_hint(hint)));
    }
}

/// Whether a change of these names may change what a template renders to, or that it is the one that counts.
fn is_affected_by(renderer: &Renderer<'_>, path: &str, names: &BTreeSet<&str>) -> Result<bool, FilesError> {
    let name = path.split_once('/').map_or(path, |(_, name)| name);
    if names.contains(name) || rendered_name(name).is_some_and(|name| names.contains(name)) {
        return Ok(true);
    }
    match renderer.may_read(path, names) {
        Err(ConfError::Files(error)) => Err(error),
        // Rendering it says what is wrong.
        Err(_) => Ok(true),
        Ok(may_read) => Ok(may_read),
    }
}

/// Why a template could not be rendered before the change; empty if it could be, or did not exist.
fn former_findings(before: &mut Renderer<'_>, path: &str) -> Result<Findings, FilesError> {
    let name = path.split_once('/').map_or(path, |(_, name)| name);
    let checked = match before.locate(name) {
        Ok(Some(path)) => before.check(&path),
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };
    match checked {
        Ok(()) => Ok(Findings::new()),
        Err(ConfError::Files(error)) => Err(error),
        Err(error) => Ok(findings_of(error)),
    }
}

fn findings_of(error: ConfError) -> Findings {
    match error {
        ConfError::Refused(findings) => findings,
        other => Finding::whole(".", other.to_string()).into(),
    }
}
