//! Keeps an author from reading hidden files through templates.
//!
//! A template can put any of its inputs into its result or into an error. So an author who changes expressions must
//! be able to read what they can reach. That is decided from their text: a condition that is false today may be true
//! on the next node. An author who only changes values learns no more than that a template with hidden inputs fails.

use std::cell::RefCell;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};

use crate::change::SharedDirectory;
use crate::error::unless_mistake;
use crate::gate::GLOBAL;
use crate::tree::NodeTree;
use crate::{CLUSTER_FILE, Comparison, NodeSpec, Planner};
use cluster_documents::{FileKind, Files, FilesError};
use cluster_templates::{FILE_RULES, Renderer, rendered_name};

/// What an author may learn from the templates that a change affects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reading {
    Everything,
    /// Whether they can be rendered.
    Outcome,
    /// Through this changed file, the author could read a hidden one.
    Refused(String),
}

/// `may_read` says whether the author may read a path of the working copy.
pub fn check_reading(comparison: Comparison<'_>, may_read: &dyn Fn(&str) -> bool) -> Result<Reading, FilesError> {
    let Comparison { after, changed, subcluster, .. } = comparison;
    if !changed.iter().any(|path| is_evaluated(path))
        && comparison.nodes.iter().all(|node| node.declarations.is_empty())
    {
        return Ok(Reading::Everything);
    }
    // The gate reports an invalid `cluster.toml`.
    let Some(planner) = unless_mistake(Planner::new(after))? else { return Ok(Reading::Outcome) };
    let affected = affected_templates(comparison, &planner)?;
    let (expressions, reads_documents) = changed_expressions(comparison)?;
    if affected.is_empty() && !expressions.iter().any(|path| is_evaluated(path)) {
        return Ok(Reading::Everything);
    }
    let all = after.list("")?;
    // Every account may list the nodes, which is what `node` and `nodes` show of `cluster.toml`.
    let is_hidden = |path: &&String| !may_read(path) && (reads_documents || *path != CLUSTER_FILE);
    let hidden: BTreeSet<String> = all.iter().filter(is_hidden).cloned().collect();

    // Whichever node installs a template later has the template's own layer, and the shared ones.
    let in_global = hidden.iter().filter(|path| layer_of(path) == GLOBAL).cloned().collect();
    for path in expressions.iter().filter(|path| is_evaluated(path)) {
        let hidden = if layer_of(path) == GLOBAL { &in_global } else { &hidden };
        if planner.tree(layer_of(path), subcluster).is_input(path, hidden) {
            return Ok(Reading::Refused(path.clone()));
        }
    }

    let layers: HashSet<&str> = all.iter().map(|path| layer_of(path)).collect();
    let (mut reading, mut seen, mut computing) = (Reading::Everything, HashSet::new(), Vec::new());
    for (node, template) in &affected {
        let planner = planner.tree(node, subcluster);
        if !hidden.is_empty() && computes_names(&planner, template) {
            computing.push((*node, template.as_str()));
        }
        let mut own = planner.layers.directories().to_vec();
        own.retain(|layer| layers.contains(layer.as_str()));
        if !seen.insert((own, template)) {
            continue;
        }
        let reads_hidden = planner.is_input(template, &hidden);
        let is_part = |path: &&String| *path == template || planner.is_input(template, &[(*path).clone()].into());
        if reads_hidden && let Some(part) = expressions.iter().find(is_part) {
            return Ok(Reading::Refused(part.clone()));
        }
        if reads_hidden || hidden.contains(template) {
            reading = Reading::Outcome;
        }
    }

    // A value can name the file that another author's template includes.
    let read = |files| hidden_reads(files, subcluster, &computing, &hidden);
    match changed.first() {
        Some(path) if !computing.is_empty() && !read(after).is_subset(&read(comparison.before)) => {
            Ok(Reading::Refused(path.clone()))
        }
        _ => Ok(reading),
    }
}

fn layer_of(path: &str) -> &str {
    path.split_once('/').map_or("", |(layer, _)| layer)
}

/// Whether a file of an installed directory is evaluated although no template includes it.
fn is_evaluated(path: &str) -> bool {
    rendered_name(path).is_some() || path.rsplit('/').next() == Some(FILE_RULES)
}

/// Only a computed name can be one that no file can have.
fn computes_names(planner: &NodeTree<'_>, template: &str) -> bool {
    planner.is_input(template, &["default/\0.toml".to_owned()].into())
}

/// The templates that a change may affect, each with a node that installs its directory.
fn affected_templates<'a>(
    comparison: Comparison<'a>,
    planner: &Planner<'a>,
) -> Result<Vec<(&'a str, String)>, FilesError> {
    let Comparison { after, changed, .. } = comparison;
    // Another name for the same file, or other groups, can make a template the one that counts.
    let name = |path: &'a String| path.split_once('/').map(|(_, name)| rendered_name(name).unwrap_or(name));
    let names: HashSet<&str> = changed.iter().filter_map(name).collect();
    let may_be_uncovered = |template: &str| {
        let name = template.split_once('/').map_or(template, |(_, name)| name);
        changed.contains(CLUSTER_FILE) || names.contains(rendered_name(name).unwrap_or(name))
    };
    let former = comparison
        .nodes
        .iter()
        .any(|node| node.declarations.systems.is_some())
        .then(|| Planner::new(comparison.before));
    let planners: Vec<&Planner<'_>> = former.iter().flatten().chain([planner]).collect();
    let mut affected = Vec::new();
    // Templates are not rendered here, so nodes with the same existing layers have the same answer.
    let mut answers: HashMap<SharedDirectory, Vec<String>> = HashMap::new();
    let mut listed = HashMap::new();
    for spec in comparison.nodes {
        let tree = planner.tree(&spec.name, comparison.subcluster);
        for from in directories_of(spec, &planners) {
            let layers = planner.existing_layers(&tree, changed)?;
            let templates = match answers.entry(SharedDirectory { layers, from }) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let mut templates = evaluated_files(after, unknown.key(), &mut listed)?;
                    templates.retain(|path| may_be_uncovered(path) || tree.is_input(path, changed));
                    unknown.insert(templates)
                }
            };
            affected.extend(templates.iter().map(|path| (spec.name.as_str(), path.clone())));
        }
    }
    Ok(affected)
}

/// Returns the evaluated files of a directory, most specific layer first. `listed` keeps those of each layer.
fn evaluated_files(
    files: &dyn Files,
    directory: &SharedDirectory,
    listed: &mut HashMap<String, Vec<String>>,
) -> Result<Vec<String>, FilesError> {
    let mut found = Vec::new();
    for layer in &directory.layers {
        let in_layer = format!("{layer}/{}", directory.from);
        if !listed.contains_key(&in_layer) {
            let mut paths = files.list(&in_layer)?;
            paths.retain(|path| is_evaluated(path));
            listed.insert(in_layer.clone(), paths);
        }
        found.extend_from_slice(&listed[&in_layer]);
    }
    Ok(found)
}

/// The directories that a node installs at present, or at one of these trees.
fn directories_of(spec: &NodeSpec, planners: &[&Planner<'_>]) -> BTreeSet<String> {
    let mut directories: BTreeSet<String> = spec.declarations.directories().into_iter().map(str::to_owned).collect();
    for service in planners.iter().flat_map(|planner| planner.services(spec)) {
        directories.extend(service.declared.sources().map(str::to_owned));
    }
    directories
}

/// The changed files that would have expressions as part of a template, and whether one may call `document`.
fn changed_expressions(comparison: Comparison<'_>) -> Result<(Vec<String>, bool), FilesError> {
    let (mut paths, mut reads_documents) = (Vec::new(), false);
    for path in comparison.changed {
        let content = match comparison.after.read(path) {
            Err(error) if error.is_too_large() => None,
            content => content?,
        };
        let Some(content) = content else { continue };
        let text = String::from_utf8_lossy(&content);
        // YAML can write a brace as an escape, or in another encoding.
        let may_hide_tags = (path.ends_with(".yml") || path.ends_with(".yaml")) && text.contains(['\\', '\0']);
        if is_evaluated(path) || may_hide_tags || ["{{", "{%", "#jinja2:"].iter().any(|tag| text.contains(tag)) {
            paths.push(path.clone());
            reads_documents |= text.contains("document(") || text.contains("cluster.toml");
        }
    }
    Ok((paths, reads_documents))
}

/// The hidden files that these templates read on their nodes, each with its template.
fn hidden_reads<'t>(
    files: &dyn Files,
    subcluster: &str,
    templates: &[(&str, &'t str)],
    hidden: &BTreeSet<String>,
) -> BTreeSet<(&'t str, String)> {
    let mut found = BTreeSet::new();
    for template in templates.iter().map(|(_, template)| *template).collect::<BTreeSet<_>>() {
        let watched = Watched { files, read: RefCell::default() };
        if let Ok(first) = Renderer::new(&watched, "", None) {
            for (node, _) in templates.iter().filter(|(_, other)| *other == template) {
                // The gate reports failures.
                drop(first.for_node(node, subcluster).check(template));
            }
        }
        found.extend(watched.read.take().intersection(hidden).map(|path| (template, path.clone())));
    }
    found
}

struct Watched<'a> {
    files: &'a dyn Files,
    read: RefCell<BTreeSet<String>>,
}

impl Files for Watched<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.read.borrow_mut().insert(path.to_owned());
        self.files.read(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.files.list(directory)
    }

    fn kind(&self, path: &str) -> Result<Option<FileKind>, FilesError> {
        self.files.kind(path)
    }
}

#[cfg(test)]
mod tests {
    use cluster_api::spec::DeclaredService;
    use cluster_documents::MemoryFiles;
    use cluster_templates::{ANSIBLE_RULES, RULES_FILE};

    use super::*;

    const FIXED: [(&str, &str); 3] = [
        (CLUSTER_FILE, "[node.n2]\ngroups = ['a', 'b']\n[node.n3]\ngroups = ['b', 'a']"),
        ("default/app/main.j2", "{% include '/part.j2' %}"),
        ("default/web/site.j2", "{{ vars.port }}"),
    ];
    const OPTIONAL: [(&str, &str); 6] = [
        (RULES_FILE, ANSIBLE_RULES),
        ("default/vars.toml", "port = 1"),
        ("a/part.j2", "{{ vars.port }}"),
        ("b/part.j2", "plain"),
        ("n1/vars.toml", "port = 2"),
        ("n4/app/own.j2", "{{ vars.port }}"),
    ];

    fn node(name: &str) -> NodeSpec {
        let bare = NodeSpec { name: name.into(), subcluster: "default".into(), ..NodeSpec::default() };
        bare.with_only(vec![DeclaredService::of_directory("app"), DeclaredService::of_directory("web")])
    }

    /// Each bit selects an optional file.
    fn tree_of(bits: usize) -> MemoryFiles {
        let selected = (0..OPTIONAL.len()).filter(|index| bits & (1 << *index) != 0);
        MemoryFiles::from_texts(selected.map(|index| OPTIONAL[index]).chain(FIXED))
    }

    #[test]
    fn shared_answers_match_those_of_single_nodes() {
        let nodes = ["n1", "n2", "n3", "n4", "n5"].map(node);
        let mut affected_count = 0;
        for bits in 0..1_usize << OPTIONAL.len() {
            for (index, (path, _)) in OPTIONAL.into_iter().enumerate() {
                let before = &tree_of(bits ^ (1 << index));
                let after = &tree_of(bits);
                let changed = &BTreeSet::from([path.to_owned()]);
                let all = Comparison { subcluster: "default", nodes: &nodes, before, after, changed };
                let planner = Planner::new(after).unwrap();
                let mut expected = Vec::new();
                for single in nodes.chunks(1) {
                    expected.extend(affected_templates(Comparison { nodes: single, ..all }, &planner).unwrap());
                }
                assert_eq!(affected_templates(all, &planner).unwrap(), expected, "{path} in tree {bits:b}");
                affected_count += expected.len();
            }
        }
        assert!(affected_count > 0, "no change has affected a template");
    }
}
