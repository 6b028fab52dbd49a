//! What a name means in a template: one of our own, the inventory, a fact, or a variable of the layers.
//!
//! Invariants: only text from `vars.yml` is evaluated, and never a result or a fact. [`sources_of`] names every input
//! that a lookup here can use.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use minijinja::value::{Enumerator, Object};
use minijinja::{Error, ErrorKind, Value};

use super::super::secrets::MARKER;
use super::super::{Edition, facts};
use super::deferred::Deferred;
use super::python::{Result, copy, copy_with, dict, error, items, list, literal, operators};
use super::source::is_template;
use super::translate::INTERNAL;
use super::variables::{Host, Parsed, Variables};
use super::yaml::Vault;
use super::{Rendering, Snippet, Subject, confined, without_layer};
use config_documents::Mistake;
use ec_wire::sync::locked;

/// Variables that refer to each other in a row.
const MAX_CHAIN: usize = 64;
const PLAY_HOSTS: [&str; 4] = ["play_hosts", "ansible_play_hosts", "ansible_play_hosts_all", "ansible_play_batch"];
const INVENTORY: [&str; 3] = ["inventory_hostname", "inventory_hostname_short", "group_names"];

/// Where the value of a name may come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Cluster,
    Addresses,
    Variables,
    Facts,
    OtherNodes,
    Item,
}

pub fn sources_of(name: &str) -> &'static [Source] {
    use Source::*;
    match name {
        "node" | "nodes" | "groups" => &[Cluster],
        "vips" => &[Addresses],
        "vars" => &[Cluster, Variables, Facts],
        "hostvars" => &[Cluster, Variables, Facts, OtherNodes],
        "item" => &[Item, Variables],
        "ansible_managed" | "ansible_role_name" => &[Variables],
        "ansible_host" => &[Cluster, Variables],
        _ if INVENTORY.contains(&name) || PLAY_HOSTS.contains(&name) => &[Cluster],
        _ if name == "facts" || name.starts_with("ansible_") => &[Variables, Facts],
        _ => &[Variables],
    }
}

/// The way out for an undefined expression.
pub(super) fn hint_for(expression: &str) -> &'static str {
    match words(expression).next().unwrap_or_default() {
        "item" => "`each` in .files.toml makes one file for each item of a list",
        "vars" => "set it in a layer of vars.toml, or write `| default(VALUE)` behind it",
        "varargs" | "kwargs" => "a macro takes only the parameters that it names",
        "hostvars" if words(expression).any(|word| word.starts_with("ansible_")) => {
            "`eccfg node facts --commit` commits the facts of the nodes; of a pool's member, hostvars has only addresses"
        }
        _ if words(expression).any(|word| word == "facts" || word.starts_with("ansible_")) => {
            "`eccfg node facts --commit` commits the facts of the nodes; set anything else in a layer of vars.yml"
        }
        _ => "set it in a layer of vars.yml or vars.toml, or write `| default(VALUE)` behind it",
    }
}

fn words(expression: &str) -> impl Iterator<Item = &str> {
    expression.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// A variable of the own node, or of the host at this address.
type Key = (Option<usize>, String);

/// What a rendering has evaluated.
#[derive(Default)]
pub(super) struct Memory {
    values: HashMap<Key, Value>,
    /// The variables that are being evaluated, the outermost first.
    chain: Vec<Key>,
    /// Mistakes in other files than the template. Only their text passes through the engine.
    failures: Vec<Mistake>,
    /// Why these variables are undefined although they are set.
    undefined: HashMap<String, Mistake>,
}

impl Memory {
    /// The mistake in a document that has caused an error.
    pub fn cause_of(&self, error: &Error, expression: &str) -> Option<Mistake> {
        match error.kind() {
            ErrorKind::UndefinedError => words(expression).find_map(|name| self.undefined.get(name)).cloned(),
            _ => self.failures.iter().find(|failure| error.detail() == Some(&failure.to_string())).cloned(),
        }
    }
}

pub(super) fn root(rendering: &Arc<Rendering>, host: Option<Arc<Host>>) -> Value {
    Names::value(rendering, host, View::Root)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum View {
    /// The bare names.
    Root,
    /// `vars`: the variables win, and only they are listed.
    Vars,
    /// An entry of `hostvars`.
    Host,
    /// `hostvars` itself.
    Hosts,
    /// `ansible_facts`.
    Facts,
}

/// A table whose values are made when they are asked for.
#[derive(Debug)]
struct Names {
    rendering: Arc<Rendering>,
    /// `None`: the own node.
    host: Option<Arc<Host>>,
    view: View,
    /// A template that changes a list finds it changed. Other templates do not.
    known: Mutex<HashMap<String, Value>>,
}

impl Object for Names {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get_value_by_str(key.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, name: &str) -> Option<Value> {
        if name.starts_with(INTERNAL) {
            return None;
        }
        if let Some(known) = locked(&self.known).get(name) {
            return Some(known.clone());
        }
        let value = self.get(name).unwrap_or_else(|error| Some(error.into()))?;
        locked(&self.known).insert(name.to_owned(), value.clone());
        Some(value)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.keys().unwrap_or_else(|error| vec![error.into()]))
    }
}

impl Names {
    fn value(rendering: &Arc<Rendering>, host: Option<Arc<Host>>, view: View) -> Value {
        Value::from_object(Self { rendering: Arc::clone(rendering), host, view, known: Mutex::default() })
    }

    fn viewed(&self, view: View) -> Value {
        Self::value(&self.rendering, self.host.clone(), view)
    }

    fn keys(&self) -> Result<Vec<Value>> {
        let facts = || self.facts()?.as_ref().map_or(Ok(Vec::new()), items);
        match self.view {
            View::Root => Ok(Vec::new()),
            View::Vars => self.variable_names(),
            View::Facts => facts(),
            View::Hosts => Ok(self.rendering.inputs.hosts()?.keys().map(Value::from).collect()),
            View::Host => {
                let facts = facts()?.iter().map(|name| format!("ansible_{name}").into()).collect();
                Ok([self.variable_names()?, facts, INVENTORY.map(Value::from).to_vec()].concat())
            }
        }
    }

    fn variable_names(&self) -> Result<Vec<Value>> {
        let variables = self.variables()?;
        let mut names = self.valid(variables.names())?;
        if self.host.is_none() {
            names.extend(variables.names_in_roles());
        }
        Ok(names.into_iter().map(Value::from).collect())
    }

    fn get(&self, name: &str) -> Result<Option<Value>> {
        let inputs = &self.rendering.inputs;
        match (self.view, name) {
            (View::Root, "hostvars" | "nodes" | "vips") if self.rendering.is_confined => {
                Err(confined::other_nodes(name))
            }
            (View::Facts, "ansible_local") => self.fact("local"),
            (View::Facts, _) => self.fact(name)?.map_or_else(|| self.missing_fact(name), |fact| Ok(Some(fact))),
            (View::Hosts, _) => self.host_named(name),
            (View::Root, "vars") => Ok(Some(self.viewed(View::Vars))),
            (View::Root, "hostvars") => Ok(Some(self.viewed(View::Hosts))),
            (View::Root, "node") => Ok(Some(self.node())),
            (View::Root, "vips" | "item") if self.host.is_some() => Ok(None),
            (View::Root, "nodes" | "vips") => Ok(inputs.get_value_by_str(name)),
            (View::Root, "item") if self.rendering.item.is_some() => self.rendering.item.as_ref().map(copy).transpose(),
            (View::Vars, _) if !name.starts_with("ansible_") && !INVENTORY.contains(&name) => self.variable(name),
            _ => {
                let sources = [Self::inventory, Self::prefixed_fact, Self::variable, Self::fallback];
                sources.into_iter().find_map(|source| source(self, name).transpose()).transpose()
            }
        }
    }

    /// An entry of `hostvars`. A node has its own before `cluster.toml` names it.
    fn host_named(&self, name: &str) -> Result<Option<Value>> {
        let inputs = &self.rendering.inputs;
        let mut host = inputs.hosts()?.get(name).cloned();
        if host.is_none() && inputs.node().get_attr("name")?.as_str() != Some(name) {
            return Ok(None);
        }
        if host.is_none() && self.rendering.engine.edition >= Edition::Second {
            // Without a host, the entry would have the variables of roles.
            host = Some(Arc::new(Host { node: inputs.node(), variables: inputs.layers()?, facts: inputs.facts()? }));
        }
        Ok(Some(Self::value(&self.rendering, host, View::Host)))
    }

    /// A variable before it is evaluated.
    fn written(&self, name: &str) -> Result<Option<Value>> {
        self.valid(match &self.host {
            Some(host) => host.variables.get(name),
            None => self.variables()?.get_in(without_layer(&self.rendering.path), name),
        })
    }

    fn node(&self) -> Value {
        let node = self.host.as_ref().map_or_else(|| self.rendering.inputs.node(), |host| host.node.clone());
        if self.rendering.is_confined { confined::node(&node) } else { node }
    }

    fn variables(&self) -> Result<Variables> {
        self.host.as_ref().map_or_else(|| self.rendering.inputs.layers(), |host| Ok(host.variables.clone()))
    }

    fn facts(&self) -> Result<Option<Value>> {
        let parsed = self.host.as_ref().map_or_else(|| self.rendering.inputs.facts(), |host| Ok(host.facts.clone()))?;
        let facts = self.valid(parsed)?;
        Ok(if self.rendering.is_confined { facts.as_ref().map(confined::facts) } else { facts })
    }

    fn valid<T>(&self, parsed: Parsed<T>) -> Result<T> {
        parsed.map_err(|mistakes| self.failed(mistakes.into_iter().next().expect("an invalid file has a mistake")))
    }

    fn failed(&self, mistake: Mistake) -> Error {
        let error = error(&mistake);
        locked(&self.rendering.memory).failures.push(mistake);
        error
    }

    fn inventory(&self, name: &str) -> Result<Option<Value>> {
        if self.rendering.is_confined && (name == "groups" || PLAY_HOSTS.contains(&name)) {
            return Err(confined::other_nodes(name));
        }
        Ok(Some(match name {
            "inventory_hostname" => self.node().get_attr("name")?,
            "inventory_hostname_short" => self.node().get_attr("name")?.to_string().split('.').next().into(),
            "group_names" => {
                let mut groups = items(&self.node().get_attr("groups")?)?;
                groups.sort();
                if groups.is_empty() { list(["ungrouped"]) } else { list(groups) }
            }
            "groups" => self.rendering.inputs.groups()?,
            _ if PLAY_HOSTS.contains(&name) => self.rendering.inputs.groups()?.get_attr("all")?,
            _ => return Ok(None),
        }))
    }

    fn fact(&self, name: &str) -> Result<Option<Value>> {
        let fact = self.facts()?.and_then(|facts| facts.get_attr(name).ok());
        fact.filter(|fact| !fact.is_undefined()).as_ref().map(copy).transpose()
    }

    fn prefixed_fact(&self, name: &str) -> Result<Option<Value>> {
        let fact = name.strip_prefix("ansible_").filter(|_| sources_of(name).contains(&Source::Facts));
        fact.map_or(Ok(None), |fact| self.fact(fact))
    }

    /// Refuses a fact that Ansible would have, so that no `default` takes its place unnoticed.
    fn missing_fact(&self, name: &str) -> Result<Option<Value>> {
        if self.rendering.is_confined && confined::is_hidden_fact(name) {
            return Err(confined::hidden_fact(name));
        }
        if facts::is_left_out(name) {
            return Err(error(format!(
                "the fact {name} is not collected; set ansible_{name} in a layer of vars.yml, and use that name"
            )));
        }
        if self.host.is_none() && facts::is_known(name) && self.facts()?.is_none() {
            return Err(error("the facts of this node are not committed; run `eccfg node facts --commit`"));
        }
        Ok(None)
    }

    /// The names that a variable may replace.
    fn fallback(&self, name: &str) -> Result<Option<Value>> {
        let in_layer = without_layer(&self.rendering.path);
        let (role, file) = in_layer.split_once('/').unwrap_or(("", in_layer));
        Ok(Some(match name {
            "facts" => return self.facts(),
            "ansible_facts" => self.viewed(View::Facts),
            "ansible_host" => self.node().get_attr("address")?,
            "ansible_managed" => "Ansible managed".into(),
            "ansible_role_name" | "role_name" => role.into(),
            "template_path" => file.into(),
            "ansible_check_mode" => false.into(),
            "ansible_version" => dict([("full", "2.18.0".into()), ("major", 2.into()), ("minor", 18.into())]),
            "omit" => "__omit_place_holder__".into(),
            _ => return name.strip_prefix("ansible_").map_or(Ok(None), |fact| self.missing_fact(fact)),
        }))
    }

    /// A variable of the layers. As in Ansible, it is undefined if a part of its value is.
    fn variable(&self, name: &str) -> Result<Option<Value>> {
        let Some(written) = self.written(name)? else { return Ok(None) };
        let key = (self.host.as_ref().map(|host| Arc::as_ptr(host).addr()), name.to_owned());
        if let Some(known) = locked(&self.rendering.memory).values.get(&key) {
            return copy(known).map(Some);
        }
        self.enter(&key)?;
        let result = copy_with(&written, &|leaf| self.evaluated(name, leaf));
        let mut memory = locked(&self.rendering.memory);
        memory.chain.pop();
        let value = result.or_else(|error| {
            if error.kind() == ErrorKind::UndefinedError { Ok(Value::UNDEFINED) } else { Err(error) }
        })?;
        copy(memory.values.entry(key).or_insert(value)).map(Some)
    }

    fn enter(&self, key: &Key) -> Result<()> {
        let chain = &mut locked(&self.rendering.memory).chain;
        if let Some(start) = chain.iter().position(|outer| outer == key) {
            let names: Vec<&str> = chain[start..].iter().chain([key]).map(|(_, name)| name.as_str()).collect();
            return Err(error(format!("variables refer to each other in a cycle: {}", names.join(" -> "))));
        }
        if chain.len() >= MAX_CHAIN {
            return Err(error(format!("more than {MAX_CHAIN} variables refer to each other in a row")));
        }
        chain.push(key.clone());
        Ok(())
    }

    /// A template in a value gives text, unless that looks like a list, a table, `True` or `False`.
    fn evaluated(&self, name: &str, leaf: &Value) -> Result {
        if let Some(vault) = leaf.downcast_object_ref::<Vault>() {
            return Err(self.failed(vault.refusal.clone()));
        }
        let Some(snippet) = leaf.downcast_object_ref::<Snippet>() else { return Ok(leaf.clone()) };
        if !is_template(&snippet.text, self.rendering.engine.edition) {
            return Ok(snippet.text.as_str().into());
        }
        if self.rendering.is_confined {
            self.rendering.inputs.note_expression(name, &snippet.text);
        }
        if let Some(value) = self.aliased_scalar(&snippet.text)? {
            return Ok(value);
        }
        locked(&self.rendering.shown).push(Vec::new());
        let result = self.rendering.run(Subject::Text(snippet), self.host.clone());
        let with_secrets = locked(&self.rendering.shown).pop().unwrap_or_default();
        let (printed, translation) = result.map_err(|failure| {
            if !failure.is_undefined {
                return self.failed(*failure.mistake);
            }
            locked(&self.rendering.memory).undefined.insert(name.to_owned(), *failure.mistake);
            ErrorKind::UndefinedError.into()
        })?;
        let text = translation.complete(printed.clone());
        // Ansible decides on the type before it restores the last newline, which every folded value has.
        let judged = match self.rendering.engine.edition {
            Edition::First => &text,
            Edition::Second | Edition::Third => &printed,
        };
        if let [alone] = &with_secrets[..]
            && judged == MARKER
            && Deferred::of(alone).is_none()
        {
            return Ok(alone.clone());
        }
        if !with_secrets.is_empty() {
            return Deferred::joined(&text, &with_secrets);
        }
        let looks_literal = judged.starts_with(['[', '{']) || judged == "True" || judged == "False";
        let value = if looks_literal && !translation.gives_text { literal(judged) } else { None };
        Ok(value.unwrap_or_else(|| text.into()))
    }

    /// `{{ other }}` keeps the type of a number or of null, if `other` is written as one.
    fn aliased_scalar(&self, text: &str) -> Result<Option<Value>> {
        let inner = text.trim_suffix('\n').strip_circumfix("{{", "}}");
        let is_name = |name: &&str| words(name).count() == 1 && sources_of(name).contains(&Source::Variables);
        let Some(name) = inner.map(str::trim).filter(is_name) else { return Ok(None) };
        let written = self.prefixed_fact(name)?.or(self.written(name)?);
        Ok(written.filter(|value| value.is_none() || operators::is_number(value)))
    }
}
