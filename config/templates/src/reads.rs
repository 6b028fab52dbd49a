//! Which changes can affect a node's templates, found without rendering them.
//!
//! Invariant: there are no false negatives. An answer may be true without need, as for a branch that is never taken.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::ansible::variables::Layer;
use super::ansible::{Mentions, Source, candidates, sources_of};
use super::file_rules::Rule;
use super::references::{included, secrets_in};
use super::worker::Work;
use super::{FILE_RULES, RULES_FILE, Renderer, VARIABLES, YAML_VARIABLES, facts};
use config_documents::{ConfError, Document, DocumentKind, Effective, secrets};

/// Among changed names: the variables or facts of another node. No name in a layer begins with `/`.
const OTHER_NODES: &str = "/hostvars";
/// Among changed names: [`RULES_FILE`].
const RULES: &str = "/rules";

/// Every tag or call that adds to the `templates` or `documents` of [`Mentions`] has one of these words, whatever the
/// delimiters are.
const READING_WORDS: [&str; 5] = ["include", "import", "extends", "document", "secret"];

/// What the parts of a file mention: each variable of a `vars.yml`, each rule of a `.files.toml`, or a whole template.
pub(super) type Scan = BTreeMap<String, Mentions>;

/// How a file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub(super) enum Role {
    Template,
    Variables,
    FileRules,
}

impl Role {
    pub(super) fn of(path: &str) -> Self {
        match path.split_once('/') {
            Some((_, YAML_VARIABLES)) => Self::Variables,
            _ if is_file_rules(path) => Self::FileRules,
            _ => Self::Template,
        }
    }
}

fn is_file_rules(name: &str) -> bool {
    name.rsplit('/').next() == Some(FILE_RULES)
}

/// The kind of variable that a changed name can affect.
fn source_of(name: &str) -> Option<Source> {
    match name {
        VARIABLES | YAML_VARIABLES => Some(Source::Variables),
        facts::FILE => Some(Source::Facts),
        OTHER_NODES => Some(Source::OtherNodes),
        _ if name == DocumentKind::Cluster.file_name() => Some(Source::Cluster),
        _ if name == DocumentKind::Duravip.file_name() => Some(Source::Addresses),
        _ => is_file_rules(name).then_some(Source::Item),
    }
}

/// Whether the value of a variable may come from one of these names.
fn may_affect_variables(names: &BTreeSet<&str>) -> bool {
    names.iter().any(|name| source_of(name).is_some() || secrets::name_at(name).is_some())
}

impl Renderer<'_> {
    /// What changed paths of the tree are to this node, for [`may_read`](Self::may_read): those in its layers without
    /// the layer, and marks for the others that can affect it.
    pub fn changed_names<'p>(&self, paths: impl IntoIterator<Item = &'p String>) -> BTreeSet<&'p str> {
        let layers = self.conf.search_path().directories();
        let name_of = |path: &'p String| match path.split_once('/') {
            Some((layer, name)) if layers.iter().any(|own| own == layer) => Some(name),
            _ if secrets::name_at(path).is_some() => Some(path.as_str()),
            Some((_, VARIABLES | YAML_VARIABLES | facts::FILE)) => {
                self.follows_ansible().unwrap_or(true).then_some(OTHER_NODES)
            }
            _ => (path == RULES_FILE).then_some(RULES),
        };
        paths.into_iter().filter_map(name_of).collect()
    }

    /// False if a template has the same result whatever the files of these names in the layers are. The path may also
    /// be that of a `vars.yml` or a `.files.toml`.
    pub fn may_read(&self, path: &str, names: &BTreeSet<&str>) -> Result<bool, ConfError> {
        if names.is_empty() || names.contains(RULES) {
            return Ok(!names.is_empty());
        }
        if !self.follows_ansible()? {
            return self.may_read_by_basic_rules(path, names);
        }
        // A scan is a request to a worker, and most changes of plain files need none.
        if Role::of(path) == Role::Template && !may_affect_variables(names) && !self.may_name_files(path)? {
            return Ok(false);
        }
        self.may_read_by_scans(path, names)
    }

    /// Whether a template may name another file. Its text is not parsed.
    fn may_name_files(&self, path: &str) -> Result<bool, ConfError> {
        self.shared.naming_files.get_or_try(path.to_owned(), || {
            let data = self.shared.read(path)?.unwrap_or_default();
            let text = String::from_utf8_lossy(&data);
            Ok(READING_WORDS.into_iter().any(|word| text.contains(word)))
        })
    }

    fn may_read_by_scans(&self, path: &str, names: &BTreeSet<&str>) -> Result<bool, ConfError> {
        let role = Role::of(path);
        if role == Role::FileRules && self.has_rule_for(path, names)? {
            return Ok(true);
        }
        let (mut seen, mut scans) = (BTreeSet::new(), Vec::new());
        let mut rest = vec![(path.to_owned(), role)];
        while let Some((file, role)) = rest.pop() {
            let scan = self.scan(&file, role)?;
            for mentions in scan.values() {
                if may_be_among(mentions, names) {
                    return Ok(true);
                }
                for name in mentions.templates.iter().flatten().flat_map(|name| candidates(name, &file, path)) {
                    if names.contains(name.as_str()) {
                        return Ok(true);
                    }
                    rest.extend(self.locate(&name)?.filter(|_| seen.insert(name)).map(|path| (path, Role::Template)));
                }
            }
            scans.push(scan);
        }
        self.may_use(path, &scans, names)
    }

    /// Whether the text of a template calls `secret()` or names a variable with a secret, or includes one by a literal name
    /// that does.
    pub fn names_secret(&self, path: &str) -> Result<bool, ConfError> {
        let variables = self.secret_variables(path)?;
        let (mut seen, mut rest) = (BTreeSet::new(), vec![path.to_owned()]);
        while let Some(file) = rest.pop() {
            let data = self.shared.read(&file)?.unwrap_or_default();
            let text = String::from_utf8_lossy(&data);
            if secrets_in(&text).next().is_some() || self.names_one_of(&file, &variables)? {
                return Ok(true);
            }
            let names = text.split("{%").skip(1).filter_map(included).flatten();
            for name in names.flat_map(|name| candidates(name, &file, path)) {
                rest.extend(self.locate(&name)?.filter(|_| seen.insert(name)));
            }
        }
        Ok(false)
    }

    /// A rule reads the file that it is about: it can install that under any name.
    fn has_rule_for(&self, path: &str, names: &BTreeSet<&str>) -> Result<bool, ConfError> {
        let directory = path.split_once('/').map_or(path, |(_, name)| name).trim_end_matches(FILE_RULES);
        let rules = self.scan(path, Role::FileRules)?;
        let mut inside = names.iter().filter_map(|name| name.strip_prefix(directory));
        Ok(inside.any(|name| rules.contains_key(super::rendered_name(name).unwrap_or(name))))
    }

    /// Whether the variables that these files mention, or those that they refer to, come from one of the names.
    fn may_use(&self, path: &str, scans: &[Rc<Scan>], names: &BTreeSet<&str>) -> Result<bool, ConfError> {
        if !may_affect_variables(names) {
            return Ok(false);
        }
        let changed: BTreeSet<Source> = names.iter().copied().filter_map(source_of).collect();
        let has_secrets = names.iter().any(|name| secrets::name_at(name).is_some());
        let all_of =
            |scan: &Rc<Scan>| scan.values().flat_map(|mentions| mentions.variables.clone()).collect::<Vec<_>>();
        let (mut seen, mut rest) = (BTreeSet::new(), scans.iter().flat_map(all_of).collect::<Vec<_>>());
        let mut layers = None;
        while let Some(mention) = rest.pop() {
            if !seen.insert(mention.clone()) {
                continue;
            }
            let name = mention.trim_prefix("vars.");
            let mut sources = sources_of(name).to_vec();
            sources.extend((name != mention).then_some(Source::Variables));
            if sources.iter().any(|source| *source != Source::Item && changed.contains(source)) {
                return Ok(true);
            }
            if sources.contains(&Source::Item) {
                for rules in file_rules_above(path) {
                    if names.contains(rules.as_str()) {
                        return Ok(true);
                    }
                    rest.extend(self.scan_layers(&rules, Role::FileRules)?.iter().flat_map(all_of));
                }
            }
            if sources.contains(&Source::Variables) {
                if layers.is_none() {
                    layers = Some(self.scan_layers(YAML_VARIABLES, Role::Variables)?);
                }
                for mentions in layers.iter().flatten().flat_map(|scan| values_of(name, scan)) {
                    if may_be_among(mentions, names) {
                        return Ok(true);
                    }
                    rest.extend(mentions.variables.iter().cloned());
                }
            }
            if has_secrets && sources.contains(&Source::OtherNodes) {
                for file in self.variable_files()?.iter() {
                    if self.scan(file, Role::Variables)?.values().any(|mentions| may_be_among(mentions, names)) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// The paths of the templates that the node's layers have in a directory, also of covered ones.
    pub fn templates_in(&self, from: &str) -> Result<Vec<String>, ConfError> {
        let mut paths = Vec::new();
        for directory in self.conf.search_path().layers_of(from) {
            paths.extend_from_slice(&self.shared.templates_in(directory)?);
        }
        Ok(paths)
    }

    /// The names of the variables in a `vars.yml` without those of its roles, or why it is invalid.
    pub fn variables_in(&self, path: &str) -> Result<Vec<String>, ConfError> {
        let scan = self.scan(path, Role::Variables)?;
        Ok(scan.iter().filter(|(_, mentions)| !mentions.is_only_in_roles).map(|(name, _)| name.clone()).collect())
    }

    /// Returns the `vars.yml` of every layer, also of those that this node does not have.
    pub(super) fn variable_files(&self) -> Result<Rc<[String]>, ConfError> {
        self.shared.variable_files.get_or_try((), || {
            let paths = self.shared.files.list("")?;
            Ok(paths.into_iter().filter(|path| Role::of(path) == Role::Variables).collect())
        })
    }

    fn scan_layers(&self, name: &str, role: Role) -> Result<Vec<Rc<Scan>>, ConfError> {
        self.shared.layers(name, &self.conf)?.iter().map(|path| self.scan(path, role)).collect()
    }

    pub(super) fn scan(&self, path: &str, role: Role) -> Result<Rc<Scan>, ConfError> {
        self.shared
            .scans
            .get_or_try((path.to_owned(), role), || self.ask(Work::Scan(path.to_owned(), role)).map(Rc::new))
    }

    /// Parses a file in this process.
    pub(super) fn evaluate_scan(&self, path: &str, role: Role) -> Result<Scan, ConfError> {
        let data = self.shared.read(path)?.unwrap_or_default();
        Ok(match role {
            Role::Template => [(String::new(), Mentions::of_template(&String::from_utf8_lossy(&data)))].into(),
            Role::Variables => {
                let layer = path.split('/').next().unwrap_or_default();
                Layer::parse(layer, None, Some(&data), self.shared.dialect()?.edition)?.mentions()
            }
            Role::FileRules => {
                let rules = Rule::all(&Effective::from_document(Document::parse(path, &data)?))?;
                rules.iter().map(|rule| (rule.source().to_owned(), rule.mentions())).collect()
            }
        })
    }

    fn may_read_by_basic_rules(&self, path: &str, names: &BTreeSet<&str>) -> Result<bool, ConfError> {
        let (mut seen, mut rest) = (BTreeSet::new(), vec![path.to_owned()]);
        while let Some(path) = rest.pop() {
            let Some(references) = self.shared.references(&path)? else { continue };
            let reads_document = match &references.documents {
                Some(documents) => documents.iter().any(|document| names.contains(document.as_str())),
                None => names.iter().any(|name| name.ends_with(".toml")),
            };
            if reads_document {
                return Ok(true);
            }
            // A computed name may be any.
            let Some(templates) = &references.templates else { return Ok(!names.is_empty()) };
            for name in templates {
                if names.contains(name.as_str()) {
                    return Ok(true);
                }
                if seen.insert(name.clone()) {
                    rest.extend(self.locate(name)?);
                }
            }
        }
        Ok(false)
    }
}

/// What the values mention to which a name can lead in one `vars.yml`.
fn values_of<'s>(name: &str, scan: &'s Scan) -> Vec<&'s Mentions> {
    match name {
        "vars" | "hostvars" => scan.values().collect(),
        _ => scan.get(name).into_iter().collect(),
    }
}

/// Whether a text reads a document of these names, or a template that cannot be told.
fn may_be_among(mentions: &Mentions, names: &BTreeSet<&str>) -> bool {
    let is_changed = |document: &Option<String>| match document {
        Some(name) => names.contains(name.as_str()),
        None => names.iter().any(|name| name.ends_with(".toml")),
    };
    // With other delimiters, the included files have other tags than those that were scanned.
    let hides_includes = mentions.has_own_delimiters && !mentions.templates.is_empty();
    hides_includes || mentions.templates.contains(&None) || mentions.documents.iter().any(is_changed)
}

/// The names in the layers of the rules that may be about a file.
pub(super) fn file_rules_above(path: &str) -> impl Iterator<Item = String> {
    let name = path.split_once('/').map_or(path, |(_, name)| name);
    name.match_indices('/').map(move |(end, _)| format!("{}/{FILE_RULES}", &name[..end]))
}

#[cfg(test)]
mod tests {
    use config_documents::MemoryFiles;

    use super::*;
    use crate::ANSIBLE_RULES;

    const TEMPLATE: &str = "default/app/main.j2";

    fn tree_with(text: &str) -> MemoryFiles {
        let variables = ("default/vars.yml", "password: \"{{ secret('db') }}\"");
        MemoryFiles::from_texts([(RULES_FILE, ANSIBLE_RULES), variables, (TEMPLATE, text)])
    }

    #[test]
    fn skipping_scans_changes_no_answer() {
        let secret = secrets::path_of("db");
        let cases = [
            ("{% include 'part' %}", "app/part"),
            ("{% include name %}", "other/notes.txt"),
            ("{% import 'part' as part %}", "app/part"),
            ("{% from 'part' import a %}", "app/part"),
            ("{% extends 'part' %}", "app/part"),
            ("{{ document('a.toml').key }}", "a.toml"),
            ("{{ secret('db') }}", secret.as_str()),
            ("{{ password }}", secret.as_str()),
            ("{{ port }}", VARIABLES),
            ("{{ node.name }}", "cluster.toml"),
        ];
        for (text, input) in cases {
            let files = tree_with(text);
            let renderer = Renderer::new(&files, "n1", None).unwrap();
            assert!(renderer.may_read(TEMPLATE, &BTreeSet::from([input])).unwrap(), "{text}");
            for (_, name) in cases {
                let names = BTreeSet::from([name]);
                let scanned = renderer.may_read_by_scans(TEMPLATE, &names).unwrap();
                assert_eq!(renderer.may_read(TEMPLATE, &names).unwrap(), scanned, "{name} in {text}");
            }
        }
    }

    #[test]
    fn unrelated_file_needs_no_scan() {
        let files = tree_with("{{ node.name }}:{{ port }}");
        let renderer = Renderer::new(&files, "n1", None).unwrap();
        assert!(!renderer.may_read(TEMPLATE, &BTreeSet::from(["other/notes.txt"])).unwrap());
        let scan = renderer.shared.scans.get_or_try((TEMPLATE.to_owned(), Role::Template), || Err(()));
        assert!(scan.is_err(), "the template was scanned");
    }
}
