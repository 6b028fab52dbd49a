//! The variables that the layers give a node, before they are evaluated.
//!
//! The most specific layer that has a name counts. Tables of `vars.toml` merge with those of less specific
//! `vars.toml`, as in every document. Values of `vars.yml` replace, and are replaced, as a whole. The variables of
//! [roles](super::roles) rank above and below those of the layers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use indexmap::{IndexMap, IndexSet};
use minijinja::Value;
use minijinja::value::Serde;

use super::super::{Edition, VARIABLES, YAML_VARIABLES};
use super::roles::{ROLES_KEY, Role, is_in_role};
use super::{Mentions, Snippet, python, yaml};
use config_documents::text::text_of;
use config_documents::{Document, Mistake, Mistakes, Table, layers, print};

/// What was read from a file, or why it is invalid. Only templates that use it fail.
pub type Parsed<T> = Result<T, Mistakes>;

/// The variables of one directory.
#[derive(Debug, Default)]
pub struct Layer {
    toml: Table,
    /// The same, converted.
    literal: Value,
    yaml: IndexMap<String, Value>,
    roles: IndexMap<String, Role>,
}

impl Layer {
    pub fn parse(directory: &str, toml: Option<&[u8]>, yaml: Option<&[u8]>, edition: Edition) -> Parsed<Self> {
        let toml = Document::parse(&format!("{directory}/{VARIABLES}"), toml.unwrap_or_default())?.root;
        let path = format!("{directory}/{YAML_VARIABLES}");
        let yaml = yaml
            .map(|data| yaml::read_variables(&path, text_of(&path, data)?).map_err(|mistake| Mistakes::from(*mistake)));
        let mut yaml: IndexMap<String, Value> = yaml.transpose()?.into_iter().flatten().collect();
        let mut roles = IndexMap::new();
        if edition >= Edition::Second
            && let Some(written) = yaml.shift_remove(ROLES_KEY)
        {
            roles = Role::parse_all(&written).map_err(|message| Mistake::whole(&path, message))?;
        }
        if let Some((name, item)) = toml.entries.iter().find(|(name, _)| yaml.contains_key(*name)) {
            let mistake = Mistake::at_location(&item.location(), format!("{name} is also set in {path}"));
            return Err(mistake.with_hint("remove one of them").into());
        }
        Ok(Self { literal: Serde(print::json(&toml)).into(), toml, yaml, roles })
    }

    /// What each variable of `vars.yml` refers to. The only documents that a value reads are those of secrets.
    pub fn mentions(&self) -> BTreeMap<String, Mentions> {
        let mut all: BTreeMap<String, Mentions> = BTreeMap::new();
        for (name, value) in self.yaml.iter().chain(self.roles.values().flat_map(Role::variables)) {
            let mentions = all.entry(name.clone()).or_default();
            mentions.is_only_in_roles = !self.yaml.contains_key(name);
            add_mentions(value, mentions);
        }
        all
    }
}

fn add_mentions(value: &Value, mentions: &mut Mentions) {
    let all = RefCell::new(mentions);
    drop(python::copy_with(value, &|leaf| {
        let found = leaf.downcast_object_ref::<Snippet>().map(Mentions::of_value).unwrap_or_default();
        all.borrow_mut().variables.extend(found.variables);
        all.borrow_mut().documents.extend(found.documents);
        Ok(Value::UNDEFINED)
    }));
}

/// The layers of a node, the most specific one first.
#[derive(Debug, Clone)]
pub struct Variables(pub Arc<[Arc<Parsed<Layer>>]>);

impl Variables {
    /// Returns a variable as a template sees it. `template` is its name in the layers.
    pub(super) fn get_in(&self, template: &str, name: &str) -> Parsed<Option<Value>> {
        let roles = self.roles();
        let own_name = roles.iter().map(|(role, _)| *role).filter(|role| is_in_role(template, role)).max();
        let own = || roles.iter().filter(|(role, _)| Some(*role) == own_name);
        let of_layers = self.get(name)?;
        let value = own()
            .find_map(|(_, role)| role.vars.get(name))
            .or(of_layers.as_ref())
            .or_else(|| own().find_map(|(_, role)| role.defaults.get(name)))
            .or_else(|| roles.iter().find_map(|(_, role)| role.vars.get(name)))
            .or_else(|| roles.iter().find_map(|(_, role)| role.defaults.get(name)));
        Ok(value.cloned())
    }

    pub(super) fn names_in_roles(&self) -> impl Iterator<Item = &String> {
        self.roles().into_iter().rev().flat_map(|(_, role)| role.variables()).map(|(name, _)| name)
    }

    /// The roles of the most specific layer come first, and of those the last one.
    fn roles(&self) -> Vec<(&String, &Role)> {
        let valid = self.0.iter().filter_map(|layer| layer.as_ref().as_ref().ok());
        valid.flat_map(|layer| layer.roles.iter().rev()).collect()
    }

    /// Returns a variable as `hostvars` has it.
    pub(super) fn get(&self, name: &str) -> Parsed<Option<Value>> {
        let mut merging: Vec<&Layer> = Vec::new();
        for layer in self.0.iter() {
            let layer = layer.as_ref().as_ref().map_err(Clone::clone)?;
            match layer.yaml.get(name) {
                Some(value) if merging.is_empty() => return Ok(Some(value.clone())),
                Some(_) => break,
                None => merging.extend(layer.toml.entries.contains_key(name).then_some(layer)),
            }
            if layer.toml.unset.iter().any(|(removed, _)| removed == name) {
                break;
            }
        }
        let value = merging.first().and_then(|layer| layer.literal.get_attr(name).ok());
        if merging.len() < 2 || !value.as_ref().is_some_and(python::is_dict) {
            return Ok(value);
        }
        let only = |layer: &&Layer| Table {
            entries: [(name.to_owned(), layer.toml.entries[name].clone())].into(),
            unset: Vec::new(),
        };
        let tables: Vec<Table> = merging.iter().rev().map(only).collect();
        Ok(Some(Serde(&print::json(&layers::merged(tables.iter()))[name]).into()))
    }

    pub(super) fn names(&self) -> Parsed<IndexSet<&String>> {
        let mut names = IndexSet::new();
        for layer in self.0.iter().rev() {
            let layer = layer.as_ref().as_ref().map_err(Clone::clone)?;
            for (removed, _) in &layer.toml.unset {
                names.shift_remove(removed);
            }
            names.extend(layer.toml.entries.keys().chain(layer.yaml.keys()));
        }
        Ok(names)
    }
}

/// A node as `hostvars` shows it.
#[derive(Debug)]
pub struct Host {
    /// Its variable `node`.
    pub node: Value,
    pub variables: Variables,
    pub facts: Parsed<Option<Value>>,
}

/// The nodes of a subcluster, in the order of `cluster.toml`.
pub type Hosts = Arc<IndexMap<String, Arc<Host>>>;
