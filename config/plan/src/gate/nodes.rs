//! Validates documents: each changed layer by itself, and the effective documents of every affected node.

use std::collections::{BTreeMap, BTreeSet};

use super::layers::{Digest, Parsed, View};
use super::{
    ChangeKind, Collector, FilesError, GLOBAL, Mistake, Proposal, addresses, block_lists, cidr, never_lists, unread,
};
use config_documents::conf::subcluster_mismatch;
use config_documents::schema::cluster::Cluster;
use config_documents::schema::rollout_policy::{self, RolloutPolicy};
use config_documents::schema::{self, Context, Examined, logd_notes, misplaced};
use config_documents::{DocumentKind, Effective, SearchPath};

pub(super) fn check(proposal: &Proposal<'_>, collector: &mut Collector) -> Result<(), FilesError> {
    let view = View::new(proposal);
    let affected = check_layers(&view, collector)?;
    let links = links_at_root(proposal);
    let unread = unread::candidates(proposal);
    let changes_lists = block_lists::any_changes(proposal);
    if !changes_lists && affected.is_empty() && links.is_empty() && unread.is_empty() {
        return Ok(());
    }
    let Some(cluster) = read_cluster(&view, affected.cluster, collector)? else { return Ok(()) };
    check_links(&links, proposal, &cluster, collector);
    addresses::check(&view, &cluster, collector)?;
    let by_subcluster = nodes_by_subcluster(proposal, &cluster);
    unread::check(&unread, &cluster, &by_subcluster, collector);
    for (subcluster, nodes) in by_subcluster {
        for kind in [DocumentKind::Duravip, DocumentKind::Logd, DocumentKind::Cidr] {
            check_nodes(&view, &cluster, &subcluster, &nodes, kind, &affected, collector)?;
        }
        let (of_cidr, of_logd) = (affected.changes(DocumentKind::Cidr), affected.changes(DocumentKind::Logd));
        let mut paths: Vec<SearchPath> =
            nodes.iter().map(|node| SearchPath::of_node(node, cluster.groups_of(node))).collect();
        paths.extend(nodes.is_empty().then(SearchPath::shared));
        let is_affected = |kind| paths.iter().any(|path| affected.includes(&subcluster, kind, path));
        let changes_tree = is_changed(proposal, GLOBAL) || is_changed(proposal, &subcluster);
        if changes_tree && (changes_lists || of_cidr || affected.cluster) {
            never_lists::check(&view, &subcluster, &paths, collector)?;
        }
        if is_affected(DocumentKind::Cidr) || is_affected(DocumentKind::Logd) {
            let cidr::Remarks { refused, per_node, unknown_logs } = cidr::check(&view, &subcluster, &paths)?;
            refused.into_iter().for_each(|mistake| collector.add(in_repo(&subcluster, mistake)));
            let per_node = per_node.into_iter().filter(|_| of_cidr);
            for note in per_node.chain(unknown_logs.into_iter().filter(|_| of_cidr || of_logd)) {
                collector.note(in_repo(&subcluster, note));
            }
        }
    }
    Ok(())
}

fn is_changed(proposal: &Proposal<'_>, repo: &str) -> bool {
    proposal.repos.get(repo).is_some_and(|proposed| !proposed.changes.is_empty())
}

/// Symbolic links at the root of subclusters' repositories, as pairs of repository and name.
fn links_at_root<'a>(proposal: &'a Proposal<'_>) -> Vec<(&'a str, &'a str)> {
    let mut links = Vec::new();
    for (repo, proposed) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        let is_link = |change: &&super::Change| change.kind == ChangeKind::Symlink && !change.path.contains(&b'/');
        let names = proposed.changes.iter().filter(is_link).filter_map(|change| std::str::from_utf8(&change.path).ok());
        links.extend(names.map(|name| (repo.as_str(), name)));
    }
    links
}

/// A directory of a search path must not be a link: changes behind it would bypass the gate.
fn check_links(links: &[(&str, &str)], proposal: &Proposal<'_>, cluster: &Cluster, collector: &mut Collector) {
    for (repo, name) in links {
        let is_searched = *name == "default"
            || proposal.nodes.iter().any(|node| node.name == *name)
            || cluster.nodes.values().any(|node| node.name == *name || node.groups.iter().any(|group| group == name));
        if is_searched {
            let message = "nodes read documents from this path, so it must be a directory and not a link";
            collector.add(Mistake { repo: (*repo).to_owned(), ..Mistake::whole(name, message) });
        }
    }
}

/// The document whose layer a file may be, by its name alone. Whether a layer may be at this path depends on
/// the repository: see [`layer_of`].
pub(super) fn document_of(path: &str) -> Option<DocumentKind> {
    DocumentKind::of_file_name(path.rsplit('/').next().unwrap_or(path))
}

/// The document of a layer and its directory in a working copy; `None` for other files.
pub(super) fn layer_of<'a>(repo: &str, path: &'a str) -> Option<(DocumentKind, &'a str)> {
    let (name, directory) = file_of_layer(repo, path)?;
    Some((document_of(name)?, directory))
}

/// The name of a file and the layer that it is directly in, `None` for other files. In a subcluster's repository that
/// is `DIRECTORY/NAME`, in `global` it is `NAME`.
pub(super) fn file_of_layer<'a>(repo: &str, path: &'a str) -> Option<(&'a str, &'a str)> {
    match (repo == GLOBAL, path.split_once('/')) {
        (true, None) => Some((path, GLOBAL)),
        (false, Some((directory, name))) if !name.contains('/') => Some((name, directory)),
        _ => None,
    }
}

/// The documents that a change affects; nothing else is validated.
#[derive(Default)]
struct Affected {
    /// `cluster.toml`: affects all documents, since any may refer to nodes.
    cluster: bool,
    /// Documents of the repository `global`.
    global: BTreeSet<DocumentKind>,
    /// Documents of subclusters, with their directory.
    own: BTreeSet<(String, DocumentKind, String)>,
    /// See [`Proposal::meanwhile`].
    meanwhile: Option<Box<Affected>>,
}

impl Affected {
    fn by_paths(paths: &BTreeMap<String, Vec<String>>) -> Self {
        let mut affected = Self::default();
        for (repo, paths) in paths {
            for (kind, directory) in paths.iter().filter_map(|path| layer_of(repo, path)) {
                affected.add(repo, kind, directory);
            }
        }
        affected
    }

    fn add(&mut self, repo: &str, kind: DocumentKind, directory: &str) {
        match (repo == GLOBAL, kind) {
            (true, DocumentKind::Cluster) => self.cluster = true,
            (true, kind) => drop(self.global.insert(kind)),
            (false, kind) => drop(self.own.insert((repo.to_owned(), kind, directory.to_owned()))),
        }
    }

    fn is_empty(&self) -> bool {
        !self.cluster && self.global.is_empty() && self.own.is_empty()
    }

    /// True if a document of this kind changes, and not only what it refers to.
    fn changes(&self, kind: DocumentKind) -> bool {
        self.global.contains(&kind) || self.own.iter().any(|(_, changed, _)| *changed == kind)
    }

    fn includes(&self, subcluster: &str, kind: DocumentKind, search_path: &SearchPath) -> bool {
        let own = |directory: &String| self.own.contains(&(subcluster.to_owned(), kind, directory.clone()));
        let includes = self.cluster || self.global.contains(&kind) || search_path.directories().iter().any(own);
        let also = |meanwhile: &Affected| meanwhile.includes(subcluster, kind, search_path);
        includes && self.meanwhile.as_deref().is_none_or(also)
    }
}

fn check_layers(view: &View<'_>, collector: &mut Collector) -> Result<Affected, FilesError> {
    let meanwhile = view.proposal.meanwhile.as_ref().map(|paths| Box::new(Affected::by_paths(paths)));
    let mut affected = Affected { meanwhile, ..Affected::default() };
    for (repo, proposed) in &view.proposal.repos {
        for change in &proposed.changes {
            let Ok(path) = std::str::from_utf8(&change.path) else { continue };
            if path == rollout_policy::FILE && change.kind != ChangeKind::Deleted {
                check_rollout_policy(view.proposal, repo, change.kind, collector)?;
            }
            let Some((kind, directory)) = layer_of(repo, path) else { continue };
            if change.kind == ChangeKind::Symlink {
                let message = "a document must be a file, not a link";
                let hint = "copy the content, or put what several nodes share into default/ or a group's directory";
                collector.add(Mistake { repo: repo.clone(), ..Mistake::whole(path, message).with_hint(hint) });
                continue;
            }
            if change.kind != ChangeKind::Deleted && check_layer(view, repo, path, kind, directory, collector)? {
                continue;
            }
            affected.add(repo, kind, directory);
        }
    }
    Ok(affected)
}

fn check_rollout_policy(
    proposal: &Proposal<'_>,
    repo: &str,
    kind: ChangeKind,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    let whole = |message: &str| in_repo(repo, Mistake::whole(rollout_policy::FILE, message));
    if repo == GLOBAL {
        let hint = "a change of global runs through the rings of every subcluster, by its own file";
        collector
            .note(whole("rollouts are planned in the subclusters' repositories: this has no effect").with_hint(hint));
        return Ok(());
    }
    if kind == ChangeKind::Symlink {
        collector.add(whole("it must be a file, not a link"));
        return Ok(());
    }
    let data = proposal.repos[repo].files.read(rollout_policy::FILE)?;
    if let Some(Err(mistakes)) = data.map(|data| RolloutPolicy::parse(&data)) {
        mistakes.into_iter().for_each(|mistake| collector.add(in_repo(repo, mistake)));
    }
    Ok(())
}

/// True when the document must not be at this path, so that its content does not matter.
fn check_layer(
    view: &View<'_>,
    repo: &str,
    path: &str,
    kind: DocumentKind,
    directory: &str,
    collector: &mut Collector,
) -> Result<bool, FilesError> {
    let shown = format!("{directory}/{}", kind.file_name());
    if let Some(mistake) = misplaced(kind, &shown) {
        collector.add(Mistake { repo: repo.to_owned(), file: path.to_owned(), ..mistake });
        return Ok(true);
    }
    // Syntax errors have been reported by the previous stage, for every file.
    if let Parsed::Document(document) = view.read_layer(repo, &shown)?.parsed {
        for mistake in kind.check_layer(&document) {
            collector.add(in_repo(repo, mistake));
        }
    }
    Ok(false)
}

/// Reads `cluster.toml`. `None` when it is invalid; documents that refer to nodes cannot be validated then.
fn read_cluster(view: &View<'_>, changed: bool, collector: &mut Collector) -> Result<Option<Cluster>, FilesError> {
    let no_nodes = Cluster::default();
    let context = Context { cluster: &no_nodes, subcluster: "default", node: None };
    let search_path = SearchPath::shared();
    let effective = match view.layers(GLOBAL, &search_path, DocumentKind::Cluster)? {
        Ok(layers) => layers.merged(),
        Err(mistakes) => {
            mistakes.into_iter().for_each(|mistake| collector.add(mistake));
            return Ok(None);
        }
    };
    match schema::resolve::<Cluster>(&effective, &context) {
        Ok(cluster) => {
            if changed {
                check_registry(view.proposal, &cluster, &effective, collector);
            }
            Ok(Some(cluster))
        }
        Err(mistakes) => {
            mistakes.into_iter().for_each(|mistake| collector.add(in_repo(GLOBAL, mistake)));
            Ok(None)
        }
    }
}

/// Checks that `cluster.toml` has the subclusters of the nodes' certificates.
fn check_registry(proposal: &Proposal<'_>, cluster: &Cluster, effective: &Effective, collector: &mut Collector) {
    for registered in &proposal.nodes {
        let Some(named) = cluster.nodes.get(&registered.name) else { continue };
        if named.subcluster == registered.subcluster {
            continue;
        }
        let mistake = subcluster_mismatch(effective, &registered.name, &named.subcluster, &registered.subcluster);
        collector.add(in_repo(GLOBAL, mistake));
    }
}

/// The nodes of each subcluster: those that joined and those that are only defined in `cluster.toml`. For a
/// subcluster without nodes, the shared documents are validated.
fn nodes_by_subcluster(proposal: &Proposal<'_>, cluster: &Cluster) -> BTreeMap<String, BTreeSet<String>> {
    let mut nodes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for repo in proposal.repos.keys().filter(|repo| *repo != GLOBAL) {
        nodes.insert(repo.clone(), BTreeSet::new());
    }
    let mut seen = BTreeSet::new();
    for registered in &proposal.nodes {
        seen.insert(registered.name.as_str());
        if let Some(nodes) = nodes.get_mut(&registered.subcluster) {
            nodes.insert(registered.name.clone());
        }
    }
    for node in cluster.nodes.values().filter(|node| !seen.contains(node.name.as_str())) {
        if let Some(nodes) = nodes.get_mut(&node.subcluster) {
            nodes.insert(node.name.clone());
        }
    }
    nodes
}

/// Groups nodes whose effective documents have the same mistakes, apart from the names of their files: layers
/// with the same content, same valid references.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Equivalence {
    layers: Vec<Digest>,
    /// A node that is not in `cluster.toml` may still refer to itself.
    undefined_node: Option<String>,
}

/// A search path for each list of existing layers, and the nodes that have these.
type ByFiles = BTreeMap<Vec<String>, (SearchPath, Vec<String>)>;

fn check_nodes(
    view: &View<'_>,
    cluster: &Cluster,
    subcluster: &str,
    nodes: &BTreeSet<String>,
    kind: DocumentKind,
    affected: &Affected,
    collector: &mut Collector,
) -> Result<(), FilesError> {
    let mut by_equivalence: BTreeMap<Equivalence, ByFiles> = BTreeMap::new();
    if nodes.is_empty() && affected.includes(subcluster, kind, &SearchPath::shared()) {
        let shared = BTreeMap::from([(Vec::new(), (SearchPath::shared(), Vec::new()))]);
        by_equivalence.insert(Equivalence { layers: Vec::new(), undefined_node: None }, shared);
    }
    for node in nodes {
        let search_path = SearchPath::of_node(node, cluster.groups_of(node));
        if !affected.includes(subcluster, kind, &search_path) {
            continue;
        }
        let (mut layers, mut files) = (Vec::new(), Vec::new());
        for path in search_path.layers_of(kind.file_name()) {
            if let Some(digest) = view.read_layer(subcluster, &path)?.digest {
                layers.push(digest);
                files.push(path);
            }
        }
        let undefined_node = (!cluster.nodes.is_empty() && !cluster.nodes.contains_key(node)).then(|| node.clone());
        let group = by_equivalence.entry(Equivalence { layers, undefined_node }).or_default();
        group.entry(files).or_insert_with(|| (search_path, Vec::new())).1.push(node.clone());
    }
    // The cost of validation depends on the number of different documents, not on the number of nodes.
    for (Equivalence { undefined_node, .. }, group) in by_equivalence {
        let context = Context { cluster, subcluster, node: undefined_node.as_deref() };
        for (search_path, nodes) in group.into_values() {
            let is_clean = check_effective(view, &context, &search_path, &nodes, kind, affected, collector)?;
            // The others are valid, too. Only logs have notes that depend on former content.
            if is_clean && kind != DocumentKind::Logd {
                break;
            }
        }
    }
    Ok(())
}

/// Validates the effective document of some nodes. True if there is nothing to say about it.
fn check_effective(
    view: &View<'_>,
    context: &Context<'_>,
    search_path: &SearchPath,
    nodes: &[String],
    kind: DocumentKind,
    affected: &Affected,
    collector: &mut Collector,
) -> Result<bool, FilesError> {
    let subcluster = context.subcluster;
    let mut notes = Vec::new();
    let mistakes: Vec<Mistake> = match view.layers(subcluster, search_path, kind)? {
        Ok(layers) => {
            let Examined { mistakes, unknown_nodes } = view.examine(&layers, context);
            notes.extend(unknown_nodes);
            if mistakes.is_empty() && kind == DocumentKind::Logd && affected.changes(kind) {
                let former = view.former(subcluster, search_path, kind)?;
                notes.extend(logd_notes::mistakes(&layers.merged(), former.as_ref(), context));
            }
            if mistakes.is_empty() && kind == DocumentKind::Cidr && affected.changes(kind) {
                notes.extend(schema::cidr::notes(&layers.merged()));
            }
            mistakes.into_iter().map(|mistake| in_repo(subcluster, mistake)).collect()
        }
        Err(mistakes) => mistakes,
    };
    let is_clean = mistakes.is_empty() && notes.is_empty();
    notes.into_iter().for_each(|note| collector.note(in_repo(subcluster, note)));
    mistakes.into_iter().for_each(|mistake| collector.add_for(mistake, nodes));
    Ok(is_clean)
}

/// Converts a mistake about a file of a working copy to one about a file of its repository.
pub(super) fn in_repo(subcluster: &str, mistake: Mistake) -> Mistake {
    let (repo, file) = locate(subcluster, &mistake.file);
    let (repo, file) = (repo.to_owned(), file.to_owned());
    Mistake { repo, file, ..mistake }
}

pub(super) fn locate<'a>(subcluster: &'a str, path: &'a str) -> (&'a str, &'a str) {
    match path.strip_prefix("global/") {
        Some(inner) => (GLOBAL, inner),
        None => (subcluster, path),
    }
}
