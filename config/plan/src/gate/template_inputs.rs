//! Validates the files that templates depend on, whether or not a node uses them yet: `.templates.toml`, variables,
//! facts and `.files.toml`.
//!
//! Invariant: by the basic rules those names mean nothing, so nothing is refused for them. The commit that switches the
//! rules has all of them validated.

use std::collections::BTreeSet;
use std::time::Instant;

use super::nodes::in_repo;
use super::plans::changed_paths;
use super::{Collector, Files, FilesError, GLOBAL, GateLimits, Mistake, Proposal};
use config_documents::{ConfError, Document, Effective, FileKind, Item, MemoryFiles, Mounted, Value};
use config_templates::{
    Dialect, Edition, FILE_RULES, ROLES_KEY, RULES_FILE, Renderer, Rule, SWITCH_HINT, VARIABLES, YAML_VARIABLES, facts,
    rendered_name,
};

/// They win over a variable of the same name.
const OWN_NAMES: [&str; 6] = ["vars", "node", "nodes", "vips", "groups", "hostvars"];

pub(super) fn check(proposal: &Proposal<'_>, limits: &GateLimits, collector: &mut Collector) -> Result<(), FilesError> {
    let begun = Instant::now();
    let (nothing, global) = (MemoryFiles::default(), proposal.repos.get(GLOBAL));
    for (repo, own) in proposal.repos.iter().filter(|(repo, _)| *repo != GLOBAL) {
        let files =
            Mounted { subcluster: own.files, global: global.map_or(&nothing as &dyn Files, |global| global.files) };
        let mut paths = changed_paths(own, global);
        if paths.contains(RULES_FILE) {
            paths.extend(files.list("")?);
        }
        let inputs: Vec<_> = paths.iter().filter_map(|path| Some((path, Input::at(path)?))).collect();
        if inputs.is_empty() {
            continue;
        }
        // An invalid `cluster.toml` is reported with the documents.
        let Ok(renderer) = Renderer::new(&files, "", None) else { continue };
        let checker = Checker { files: &files, renderer };
        for (path, input) in inputs {
            // Each of these may take a worker's whole time. A template that reads one validates it, too.
            if path.ends_with(YAML_VARIABLES) && begun.elapsed() > limits.render_time {
                collector.note(in_repo(repo, Mistake::whole(path, "it was not checked within render_time")));
                continue;
            }
            match checker.check(path, input) {
                Ok(notes) => notes.into_iter().for_each(|note| collector.note(in_repo(repo, note))),
                Err(ConfError::Refused(mistakes)) => {
                    mistakes.into_iter().for_each(|mistake| collector.add(in_repo(repo, mistake)))
                }
                Err(ConfError::Files(error)) => return Err(error),
                Err(ConfError::SearchPath(_)) => {}
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Input<'p> {
    Switch,
    /// With the layer.
    Variables(&'p str),
    Facts(&'p str),
    /// With the directory in the layers, and its `/`.
    FileRules(&'p str),
    /// With the name that would count.
    Misnamed(&'static str),
}

impl<'p> Input<'p> {
    fn at(path: &'p str) -> Option<Self> {
        match path.split_once('/') {
            None => (path == RULES_FILE).then_some(Self::Switch),
            Some((layer, VARIABLES | YAML_VARIABLES)) => Some(Self::Variables(layer)),
            Some((layer, facts::FILE)) => Some(Self::Facts(layer)),
            Some((_, "vars.yaml")) => Some(Self::Misnamed("vars.yml")),
            Some((_, RULES_FILE)) => Some(Self::Misnamed(".templates.toml at the root of a subcluster's repository")),
            Some((_, name)) => name.strip_suffix(FILE_RULES).filter(|rest| rest.ends_with('/')).map(Self::FileRules),
        }
    }
}

struct Checker<'a> {
    files: &'a dyn Files,
    renderer: Renderer<'a>,
}

impl Checker<'_> {
    /// Returns the notes.
    fn check(&self, path: &str, input: Input<'_>) -> Result<Vec<Mistake>, ConfError> {
        let Some(kind) = self.files.kind(path)? else { return Ok(Vec::new()) };
        let data = || self.files.read(path).map(Option::unwrap_or_default);
        let unread =
            |hint: &str| Ok(vec![Mistake::whole(path, "this file has no effect on templates").with_hint(hint)]);
        let counts = matches!(input, Input::Switch) || self.renderer.follows_ansible()?;
        match input {
            Input::Misnamed(right) => unread(&format!("they read {right}")),
            _ if !counts && path.ends_with(VARIABLES) => Ok(Vec::new()),
            _ if !counts => unread(SWITCH_HINT),
            _ if matches!(kind, FileKind::Link(_)) => unread("it is a link; commit the file itself"),
            Input::Switch => Ok(Dialect::parse(&data()?).map(|_| Vec::new())?),
            Input::Variables(layer) => self.variables(layer, path),
            Input::Facts("default" | GLOBAL) => unread("facts belong into the directory of a node"),
            Input::Facts(_) => Ok(facts::parse(path, &data()?).map(|_| Vec::new())?),
            Input::FileRules(directory) => self.file_rules(Document::parse(path, &data()?)?, directory),
        }
    }

    /// The `vars.toml` of a layer, and the names in its `vars.yml`.
    fn layer(&self, layer: &str) -> Result<(Document, Vec<String>), ConfError> {
        let (toml, yaml) = (format!("{layer}/{VARIABLES}"), format!("{layer}/{YAML_VARIABLES}"));
        let names = if self.files.kind(&yaml)?.is_some() { self.renderer.variables_in(&yaml)? } else { Vec::new() };
        Ok((Document::parse(&toml, &self.files.read(&toml)?.unwrap_or_default())?, names))
    }

    /// `changed` is the one of the layer's two files that is checked.
    fn variables(&self, layer: &str, changed: &str) -> Result<Vec<Mistake>, ConfError> {
        let (toml, names) = self.layer(layer)?;
        let yaml = format!("{layer}/{YAML_VARIABLES}");
        if let Some((name, item)) = names.iter().find_map(|name| toml.root.entries.get_key_value(name)) {
            let mistake = Mistake::at_location(&item.location(), format!("{name} is also set in {yaml}"));
            return Err(ConfError::Refused(mistake.with_hint("remove one of them").into()));
        }
        let hidden = |name| {
            Mistake::whole(&yaml, format!("in templates, {name} is not this variable"))
                .with_hint(format!("write vars.{name} there, or rename it"))
        };
        let mut notes: Vec<Mistake> =
            names.iter().filter(|name| OWN_NAMES.contains(&name.as_str())).map(hidden).collect();
        if names.iter().any(|name| name == ROLES_KEY) {
            let note = Mistake::whole(&yaml, format!("{ROLES_KEY} has no effect on templates"));
            notes.push(note.with_hint(format!("add edition = 2 to {RULES_FILE}")));
        }
        if changed == yaml && self.has_ignored_header(&yaml)? {
            let note = Mistake::whole(&yaml, "a #jinja2: line in a variable has no effect, and is printed");
            notes.push(note.with_hint(format!("set edition = 3 in {RULES_FILE}")));
        }
        let references: Vec<_> = toml.root.entries.values().flat_map(references).collect();
        if references.is_empty() {
            return Ok(notes);
        }
        let groups = self.renderer.conf().for_node(layer);
        let layers = groups.search_path().directories().iter().filter_map(|layer| self.layer(layer).ok());
        let known: BTreeSet<String> =
            layers.flat_map(|(toml, names)| toml.root.entries.into_keys().chain(names)).collect();
        let is_known = |name: &str| {
            known.contains(name)
                || OWN_NAMES.contains(&name)
                || name == "secret"
                || name.starts_with("ansible_")
                || name.starts_with("inventory_")
        };
        for (item, name) in references.into_iter().filter(|(_, name)| is_known(name)) {
            let note = Mistake::at_location(
                &item.value_location(),
                format!("this looks like a reference to {name}, but stays literal text"),
            );
            notes.push(note.with_hint("values in vars.yml are evaluated; move it there"));
        }
        Ok(notes)
    }

    fn has_ignored_header(&self, yaml: &str) -> Result<bool, ConfError> {
        let data = self.files.read(yaml)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&data).contains("#jinja2:") && Dialect::of(self.files)?.edition < Edition::Third)
    }

    /// A rule may be about a file that only some layers have. If none has it, its name is misspelt.
    fn file_rules(&self, document: Document, directory: &str) -> Result<Vec<Mistake>, ConfError> {
        let (rules, paths) = (Rule::all(&Effective::from_document(document))?, self.files.list("")?);
        let mut known = BTreeSet::new();
        for name in paths.iter().filter_map(|path| path.split_once('/')?.1.strip_prefix(directory)) {
            known.insert(rendered_name(name).unwrap_or(name));
            known.extend(name.match_indices('/').map(|(end, _)| &name[..end]));
        }
        let unused = rules.iter().filter(|rule| rule.without_file().is_none() && !known.contains(rule.source()));
        Ok(unused
            .map(|rule| {
                rule.key.mistake(format!("no layer has {directory}{}, so this table has no effect", rule.key.text))
            })
            .collect())
    }
}

/// The first word behind each `{{` in a value.
fn references(item: &Item) -> Vec<(&Item, &str)> {
    match &item.value {
        Value::String(text) => {
            let words = text
                .split("{{")
                .skip(1)
                .filter_map(|rest| rest.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next());
            words.map(|word| (item, word)).collect()
        }
        Value::Array(items) => items.iter().flat_map(references).collect(),
        Value::Table(table) => table.entries.values().flat_map(references).collect(),
        _ => Vec::new(),
    }
}
