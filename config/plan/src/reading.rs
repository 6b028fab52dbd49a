//! Keeps an author from reading hidden files through templates.
//!
//! A template can put any of its inputs into its result or into an error. So an author who changes expressions must
//! be able to read what they can reach. That is decided from their text: a condition that is false today may be true
//! on the next node. An author who only changes values learns no more than that a template with hidden inputs fails.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use crate::change::{SharedDirectory, may_redeclare};
use crate::error::unless_mistake;
use crate::gate::GLOBAL;
use crate::tree::{NodeTree, name_in_layer};
use crate::{CLUSTER_FILE, Comparison, NodeSpec, Planner};
use config_documents::{FileKind, Files, FilesError, services};
use config_templates::{FILE_RULES, RULES_FILE, Renderer, rendered_name};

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
    let changes_template = comparison.changed.iter().any(|path| is_evaluated(path));
    let has_services = comparison.nodes.iter().any(|node| !node.declarations.is_empty());
    if !changes_template && !has_services {
        return Ok(Reading::Everything);
    }
    // The gate reports an invalid `cluster.toml`.
    let Some(planner) = unless_mistake(Planner::new(comparison.after))? else { return Ok(Reading::Outcome) };
    let affected = affected_templates(comparison, &planner)?;
    let expressions = changed_expressions(comparison)?;
    let declarations = affected_declarations(comparison, &planner);
    if affected.is_empty() && declarations.is_empty() && !expressions.paths.iter().any(|path| is_evaluated(path)) {
        return Ok(Reading::Everything);
    }

    let mut hidden: BTreeSet<String> = comparison.after.list("")?.into_iter().filter(|path| !may_read(path)).collect();
    if !expressions.may_read_documents {
        // Every account may list the nodes, which is what `node` and `nodes` show of `cluster.toml`.
        hidden.remove(CLUSTER_FILE);
    }
    let case = Case { comparison, planner, affected, declarations, expressions: expressions.paths, hidden };
    Ok(case.verdict())
}

/// A change, and what is hidden from its author. Each `leaking_` rule returns the changed file that it refuses.
struct Case<'a> {
    comparison: Comparison<'a>,
    planner: Planner<'a>,
    affected: Vec<Affected<'a>>,
    /// See [`affected_declarations`].
    declarations: BTreeSet<BTreeSet<String>>,
    /// The changed files that have expressions.
    expressions: Vec<String>,
    /// The files that the author may not read.
    hidden: BTreeSet<String>,
}

impl Case<'_> {
    fn verdict(&self) -> Reading {
        let leak = self.leaking_template().or_else(|| self.leaking_part()).or_else(|| self.leaking_value());
        match leak.or_else(|| self.leaking_declaration()) {
            Some(path) => Reading::Refused(path.clone()),
            None if self.errors_may_quote_hidden() => Reading::Outcome,
            None => Reading::Everything,
        }
    }

    /// A changed template must have no hidden input, even if no node installs it yet. Whichever node installs it later
    /// has the template's own layer, and the shared ones.
    fn leaking_template(&self) -> Option<&String> {
        let in_global: BTreeSet<String> = self.hidden.iter().filter(|path| layer_of(path) == GLOBAL).cloned().collect();
        for path in self.expressions.iter().filter(|path| is_evaluated(path)) {
            let layer = layer_of(path);
            let hidden = if layer == GLOBAL { &in_global } else { &self.hidden };
            if self.planner.tree(layer, self.comparison.subcluster).is_input(path, hidden) {
                return Some(path);
            }
        }
        None
    }

    /// A changed expression must not be part of an installed template that has a hidden input.
    fn leaking_part(&self) -> Option<&String> {
        if self.expressions.is_empty() {
            return None;
        }
        for template in &self.affected {
            if template.may_read(&self.hidden)
                && let Some(part) = self.expressions.iter().find(|path| template.has_part(path))
            {
                return Some(part);
            }
        }
        None
    }

    /// A value can name the file that another author's template includes. No template may newly read a hidden file
    /// that way. The value is not known, so the first changed file is refused.
    fn leaking_value(&self) -> Option<&String> {
        if self.hidden.is_empty() {
            return None;
        }
        let mut nodes_by_template: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for template in self.affected.iter().filter(|template| template.computes_names()) {
            let nodes = nodes_by_template.entry(template.path.as_str()).or_default();
            nodes.extend(template.audience.nodes.iter().copied());
        }
        for (template, nodes) in nodes_by_template {
            let after = self.hidden_reads(self.comparison.after, template, &nodes);
            let before = self.hidden_reads(self.comparison.before, template, &nodes);
            if !after.is_subset(&before) {
                return self.comparison.changed.first();
            }
        }
        None
    }

    /// A changed expression must not be part of a `services.toml` that has a hidden input.
    fn leaking_declaration(&self) -> Option<&String> {
        let mut with_hidden = self.declarations.iter().filter(|inputs| !inputs.is_disjoint(&self.hidden));
        with_hidden.find_map(|inputs| self.expressions.iter().find(|path| inputs.contains(*path)))
    }

    /// An error can quote its template and all inputs of that template.
    fn errors_may_quote_hidden(&self) -> bool {
        self.affected.iter().any(|template| self.hidden.contains(&template.path) || template.may_read(&self.hidden))
            || self.declarations.iter().any(|inputs| !inputs.is_disjoint(&self.hidden))
    }

    /// Renders a template for these nodes, and returns the hidden files that it reads.
    fn hidden_reads(&self, files: &dyn Files, template: &str, nodes: &BTreeSet<&str>) -> BTreeSet<String> {
        let watched = Watched { files, read: RefCell::default() };
        if let Ok(first) = Renderer::new(&watched, "", None) {
            for node in nodes {
                // The gate reports failures.
                drop(first.for_node(node, self.comparison.subcluster).check(template));
            }
        }
        let read = watched.read.take();
        &read & &self.hidden
    }
}

/// The nodes that install a directory from the same existing layers. Its templates can reach the same files on all of
/// them.
struct Audience<'a> {
    directory: SharedDirectory,
    nodes: Vec<&'a str>,
    /// The tree of the first node, which stands for all.
    tree: Rc<NodeTree<'a>>,
}

/// A template that the change may affect.
struct Affected<'a> {
    path: String,
    audience: Rc<Audience<'a>>,
}

impl Affected<'_> {
    fn may_read(&self, paths: &BTreeSet<String>) -> bool {
        self.audience.tree.is_input(&self.path, paths)
    }

    /// Whether a file is the template itself or one of its inputs.
    fn has_part(&self, path: &str) -> bool {
        self.path == path || self.may_read(&BTreeSet::from([path.to_owned()]))
    }

    /// Only a computed name can be one that no file can have.
    fn computes_names(&self) -> bool {
        self.has_part("default/\0.toml")
    }
}

fn layer_of(path: &str) -> &str {
    path.split_once('/').map_or("", |(layer, _)| layer)
}

/// Whether a file of an installed directory is evaluated although no template includes it.
fn is_evaluated(path: &str) -> bool {
    rendered_name(path).is_some() || path.rsplit('/').next() == Some(FILE_RULES)
}

/// Returns `app/a.conf` for `default/app/a.conf.j2`.
fn installed_name(path: &str) -> Option<&str> {
    name_in_layer(path).map(|name| rendered_name(name).unwrap_or(name))
}

/// Returns the templates that a change may affect, once for each audience.
fn affected_templates<'a>(comparison: Comparison<'a>, planner: &Planner<'a>) -> Result<Vec<Affected<'a>>, FilesError> {
    let Comparison { after, changed, .. } = comparison;
    let may_regroup = changed.contains(CLUSTER_FILE);
    let changed_names: HashSet<&str> = changed.iter().filter_map(|path| installed_name(path)).collect();
    let mut affected = Vec::new();
    let mut listed = HashMap::new();
    for audience in audiences(comparison, planner)?.into_iter().map(Rc::new) {
        for path in evaluated_files(after, &audience.directory, &mut listed)? {
            // Other groups, or a change of a file of the same name, can make a template the one that counts.
            let has_changed_name = installed_name(&path).is_some_and(|name| changed_names.contains(name));
            if may_regroup || has_changed_name || audience.tree.is_input(&path, changed) {
                affected.push(Affected { path, audience: Rc::clone(&audience) });
            }
        }
    }
    Ok(affected)
}

/// Returns the inputs of each node's `services.toml` that has variables, and that the change may affect.
fn affected_declarations(comparison: Comparison<'_>, planner: &Planner<'_>) -> BTreeSet<BTreeSet<String>> {
    let mut affected = BTreeSet::new();
    for spec in comparison.nodes {
        let mut inputs = BTreeSet::from_iter(planner.variable_inputs(spec));
        if inputs.is_empty() {
            continue;
        }
        inputs.extend(planner.layers(&spec.name).layers_of(services::FILE));
        if may_redeclare(comparison.changed) || !inputs.is_disjoint(comparison.changed) {
            // No expression can show their text.
            inputs.retain(|path| path != RULES_FILE && path != CLUSTER_FILE);
            affected.insert(inputs);
        }
    }
    affected
}

/// Returns the audiences of all directories that nodes install before or after the change.
fn audiences<'a>(comparison: Comparison<'a>, planner: &Planner<'a>) -> Result<Vec<Audience<'a>>, FilesError> {
    let has_managed_nodes = comparison.nodes.iter().any(|node| node.declarations.systems.is_some());
    let former = if has_managed_nodes { Planner::new(comparison.before).ok() } else { None };
    let planners: Vec<&Planner<'_>> = former.iter().chain([planner]).collect();
    let mut found: Vec<Audience<'a>> = Vec::new();
    let mut indexes: HashMap<SharedDirectory, usize> = HashMap::new();
    for spec in comparison.nodes {
        let directories = directories_of(spec, &planners);
        if directories.is_empty() {
            continue;
        }
        let tree = planner.tree(&spec.name, comparison.subcluster);
        let layers = planner.existing_layers(&tree, comparison.changed)?;
        for from in directories {
            let directory = SharedDirectory { layers: layers.clone(), from: from.clone() };
            let index = *indexes.entry(directory).or_insert(found.len());
            if index == found.len() {
                let directory = SharedDirectory { layers: layers.clone(), from };
                found.push(Audience { directory, nodes: Vec::new(), tree: Rc::clone(&tree) });
            }
            found[index].nodes.push(spec.name.as_str());
        }
    }
    Ok(found)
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
    // A tree declares services only for managed nodes.
    if spec.declarations.systems.is_none() {
        return directories;
    }
    for service in planners.iter().flat_map(|planner| planner.services(spec)) {
        directories.extend(service.declared.sources().map(str::to_owned));
    }
    directories
}

/// The changed files that would have expressions as part of a template.
#[derive(Default)]
struct Expressions {
    paths: Vec<String>,
    /// Whether one of them may call `document`.
    may_read_documents: bool,
}

fn changed_expressions(comparison: Comparison<'_>) -> Result<Expressions, FilesError> {
    let mut found = Expressions::default();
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
            found.paths.push(path.clone());
            found.may_read_documents |= text.contains("document(") || text.contains("cluster.toml");
        }
    }
    Ok(found)
}

/// Records the paths that are read.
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
    use config_documents::MemoryFiles;
    use config_templates::ANSIBLE_RULES;
    use ec_wire::spec::DeclaredService;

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

    /// Returns pairs of a node and a template.
    fn affected_pairs(comparison: Comparison<'_>) -> BTreeSet<(String, String)> {
        let planner = Planner::new(comparison.after).unwrap();
        let mut pairs = BTreeSet::new();
        for template in affected_templates(comparison, &planner).unwrap() {
            pairs.extend(template.audience.nodes.iter().map(|node| ((*node).to_owned(), template.path.clone())));
        }
        pairs
    }

    #[test]
    fn hidden_layer_of_a_later_node_counts() {
        let nodes = ["n5", "n6", "n1"].map(node);
        let files = &tree_of(0b01_0011);
        let template = "default/web/site.j2";
        for (path, expected) in [
            (template, Reading::Refused(template.to_owned())),
            ("default/vars.toml", Reading::Outcome),
            ("default/notes.txt", Reading::Everything),
        ] {
            let changed = &BTreeSet::from([path.to_owned()]);
            let all = Comparison { subcluster: "default", nodes: &nodes, before: files, after: files, changed };
            assert_eq!(check_reading(all, &|path| layer_of(path) != "n1").unwrap(), expected, "{path}");
        }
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
                let mut expected = BTreeSet::new();
                for single in nodes.chunks(1) {
                    expected.extend(affected_pairs(Comparison { nodes: single, ..all }));
                }
                assert_eq!(affected_pairs(all), expected, "{path} in tree {bits:b}");
                affected_count += expected.len();
            }
        }
        assert!(affected_count > 0, "no change has affected a template");
    }
}
