//! What templates can read: documents of the node, the cluster's nodes, and other templates.
//!
//! Invariant: a rendering is recorded with every input that it used ([`Used`]). The engine is deterministic,
//! so two nodes with equal values of these inputs have the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use minijinja::value::{Object, Serde};
use minijinja::{Error, ErrorKind, Value};
use serde_json::json;

use super::ansible::variables::{Hosts, Parsed, Variables};
use super::secrets::Printer;
use config_documents::schema::cluster::Node;
use config_documents::{DocumentKind, NodeConf};
use ec_wire::sync::locked;

/// The document for values of the users' own. It has no schema.
pub const VARIABLES: &str = "vars.toml";
/// Variables with Ansible's types, which may refer to each other.
pub const YAML_VARIABLES: &str = "vars.yml";

/// An input that a template asked for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Input {
    /// A file that is included, by its name in the layers.
    Template(String),
    /// An effective document.
    Document(String),
    /// The version of a secret that a variable stands for.
    Secret(String),
    /// The variables of the node's layers, by Ansible's rules.
    Layers,
    Facts,
    /// The groups of the subcluster.
    Groups,
    /// The variables and facts of all its nodes.
    Hosts,
}

/// The inputs of a rendering that decide its result, beside the template and the list of nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Used {
    /// The variable `node`, which differs on every node.
    pub node: bool,
    pub inputs: Vec<Input>,
    /// For a string of `services.toml`: the templates in the values of variables that it has evaluated.
    pub expressions: BTreeSet<String>,
}

/// An effective document as templates see it.
#[derive(Debug, Clone)]
pub(super) struct Loaded {
    /// `None`: no layer has it.
    pub document: Option<Value>,
    /// The addresses, if it is `duravip.toml`.
    pub addresses: Option<Value>,
}

impl Loaded {
    pub(super) fn new(name: &str, document: Option<serde_json::Value>) -> Self {
        let is_duravip = name == DocumentKind::Duravip.file_name();
        let addresses = is_duravip.then(|| addresses_of(document.as_ref()));
        // Converted once: a loop may use its keys a thousand times.
        Self { document: document.map(|document| Value::from(Serde(document))), addresses }
    }
}

/// The inputs of one node that were read so far.
#[derive(Debug, Clone)]
pub(super) struct Inputs {
    node: Value,
    nodes: Value,
    /// The path of the most specific file of a name; `None`: no layer has it.
    templates: BTreeMap<String, Option<String>>,
    documents: BTreeMap<String, Option<Value>>,
    variables: Option<Value>,
    addresses: Option<Value>,
    /// Versions by name; `None`: there is no such secret.
    pub secrets: BTreeMap<String, Option<String>>,
    pub layers: Option<Variables>,
    pub facts: Option<Parsed<Option<Value>>>,
    pub groups: Option<Value>,
    pub hosts: Option<Hosts>,
}

impl Inputs {
    /// `nodes` is the value of [`nodes_of`].
    pub(super) fn new(conf: &NodeConf<'_>, nodes: Value) -> Self {
        let known = conf.cluster().nodes.get(conf.node()).map(value_of);
        let node = known.unwrap_or_else(|| {
            // Before the node has an entry, this much is known.
            json!({ "name": conf.node(), "subcluster": conf.subcluster(), "labels": [], "groups": [], "witness": false })
        });
        Self {
            node: Value::from(Serde(&node)),
            nodes,
            templates: BTreeMap::new(),
            documents: BTreeMap::new(),
            variables: None,
            addresses: None,
            secrets: BTreeMap::new(),
            layers: None,
            facts: None,
            groups: None,
            hosts: None,
        }
    }

    pub(super) fn add_template(&mut self, name: String, path: Option<String>) {
        self.templates.insert(name, path);
    }

    pub(super) fn add_document(&mut self, name: String, loaded: &Loaded) {
        if name == VARIABLES {
            let empty = || Value::from(Serde(json!({})));
            self.variables = Some(loaded.document.clone().unwrap_or_else(empty));
        }
        if let Some(addresses) = &loaded.addresses {
            self.addresses = Some(addresses.clone());
        }
        self.documents.insert(name, loaded.document.clone());
    }
}

/// The nodes of `cluster.toml`, as the templates of a node see them.
pub(super) fn nodes_of(conf: &NodeConf<'_>) -> Value {
    let visible = conf.cluster().nodes.values().filter(|node| is_visible(node, conf));
    Value::from(Serde(visible.map(value_of).collect::<Vec<_>>()))
}

/// A pool's member appears in the templates of other nodes once it has been healthy.
pub(super) fn is_visible(node: &Node, conf: &NodeConf<'_>) -> bool {
    node.ready || node.name == conf.node()
}

/// Returns the node's name if only its own templates see it. They then have other inputs than those of all other nodes.
pub(super) fn arriving(conf: &NodeConf<'_>) -> Option<String> {
    conf.cluster().nodes.get(conf.node()).filter(|node| !node.ready).map(|node| node.name.clone())
}

/// A node as templates see it: the entry of `cluster.toml` with its defaults. Without an address the key is
/// missing, so that its use is an error.
pub(super) fn value_of(node: &Node) -> serde_json::Value {
    let mut value = json!({
        "name": node.name,
        "subcluster": node.subcluster,
        "labels": node.labels,
        "groups": node.groups,
        "witness": node.witness,
        "duravip": node.duravip,
        "ports": {
            "ecconfigd": node.ports.ecconfigd,
            "logd": node.ports.logd,
            "duravip": node.ports.duravip,
            "cidr": node.ports.cidr,
        },
    });
    if let Some(address) = &node.address {
        value["address"] = address.to_string().into();
    }
    if let Some(pool) = &node.pool {
        value["pool"] = pool.as_str().into();
    }
    value
}

/// The addresses of `duravip.toml` in its order, each with the keys that it has there.
fn addresses_of(document: Option<&serde_json::Value>) -> Value {
    let addresses = document.and_then(|document| document.get("vip")?.as_object()).into_iter().flatten();
    let values = addresses.map(|(address, settings)| {
        let mut value = json!({ "address": address });
        for (key, setting) in settings.as_object().into_iter().flatten() {
            value[key] = setting.clone();
        }
        value
    });
    Value::from(Serde(values.collect::<Vec<_>>()))
}

/// The variables of one attempt to render. It notes which inputs it used, and those that were not read yet.
#[derive(Debug)]
pub(super) struct Scope {
    inputs: Arc<Inputs>,
    pub printer: Arc<Printer>,
    missing: Mutex<BTreeSet<Input>>,
    /// The variables have flags of their own: a loop reads them on every turn.
    has_used_node: AtomicBool,
    has_used_variables: AtomicBool,
    has_used_addresses: AtomicBool,
    used: Mutex<BTreeSet<Input>>,
    expressions: Mutex<BTreeSet<String>>,
}

impl Scope {
    pub(super) fn new(inputs: Arc<Inputs>, printer: Arc<Printer>) -> Arc<Self> {
        Arc::new(Self {
            inputs,
            printer,
            missing: Mutex::default(),
            has_used_node: AtomicBool::new(false),
            has_used_variables: AtomicBool::new(false),
            has_used_addresses: AtomicBool::new(false),
            used: Mutex::default(),
            expressions: Mutex::default(),
        })
    }

    pub(super) fn take_missing(&self) -> BTreeSet<Input> {
        std::mem::take(&mut *locked(&self.missing))
    }

    pub(super) fn used(&self) -> Used {
        let mut inputs = locked(&self.used).clone();
        for (flag, file) in
            [(&self.has_used_variables, VARIABLES), (&self.has_used_addresses, DocumentKind::Duravip.file_name())]
        {
            if flag.load(Relaxed) {
                inputs.insert(Input::Document(file.to_owned()));
            }
        }
        let expressions = locked(&self.expressions).clone();
        Used { node: self.has_used_node.load(Relaxed), inputs: inputs.into_iter().collect(), expressions }
    }

    pub(super) fn note_expression(&self, variable: &str, text: &str) {
        locked(&self.expressions).insert(format!("{variable}: {text}"));
    }

    /// The path of an included template. `None` also if it is not known yet: then the attempt is void.
    pub(super) fn template(&self, name: &str) -> Option<String> {
        let input = Input::Template(name.to_owned());
        match self.inputs.templates.get(name) {
            Some(path) => {
                locked(&self.used).insert(input);
                path.clone()
            }
            None => {
                locked(&self.missing).insert(input);
                None
            }
        }
    }

    /// The effective document of a name.
    pub(super) fn document(&self, name: &str) -> Result<Value, Error> {
        let refused = |message: String| Err(Error::new(ErrorKind::InvalidOperation, message));
        if !name.ends_with(".toml") {
            return refused(format!("document(\"{name}\"): documents are TOML files, such as {VARIABLES}"));
        }
        if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return refused(format!("document(\"{name}\"): a document is named as in the layers, such as {VARIABLES}"));
        }
        let document = self.input(Input::Document(name.to_owned()), self.inputs.documents.get(name))?;
        document.clone().map_or_else(|| refused(format!("no layer of this node has {name}")), Ok)
    }

    /// The version of a secret. If that is not known yet, the attempt is void. It goes on, so that one attempt asks for
    /// all secrets of a loop.
    pub(super) fn secret_version(&self, name: &str) -> Result<String, Error> {
        match self.input(Input::Secret(name.to_owned()), self.inputs.secrets.get(name)) {
            Ok(Some(version)) => Ok(version.clone()),
            Ok(None) => Err(Error::new(ErrorKind::InvalidOperation, super::secrets::unknown(name))),
            Err(_) => Ok(String::new()),
        }
    }

    pub(super) fn node(&self) -> Value {
        self.has_used_node.store(true, Relaxed);
        self.inputs.node.clone()
    }

    pub(super) fn layers(&self) -> Result<Variables, Error> {
        self.input(Input::Layers, self.inputs.layers.clone())
    }

    pub(super) fn facts(&self) -> Result<Parsed<Option<Value>>, Error> {
        self.input(Input::Facts, self.inputs.facts.clone())
    }

    pub(super) fn groups(&self) -> Result<Value, Error> {
        self.input(Input::Groups, self.inputs.groups.clone())
    }

    pub(super) fn hosts(&self) -> Result<Hosts, Error> {
        self.input(Input::Hosts, self.inputs.hosts.clone())
    }

    /// The error only ends the attempt.
    fn input<T>(&self, input: Input, value: Option<T>) -> Result<T, Error> {
        locked(if value.is_some() { &self.used } else { &self.missing }).insert(input);
        value.ok_or_else(|| Error::new(ErrorKind::InvalidOperation, "not read yet"))
    }

    /// A document that is a variable. Without its value the attempt is void.
    fn variable(&self, file: &str, value: Option<&Value>, has_used: &AtomicBool) -> Option<Value> {
        has_used.store(true, Relaxed);
        if value.is_none() {
            locked(&self.missing).insert(Input::Document(file.to_owned()));
        }
        value.cloned()
    }
}

impl Object for Scope {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get_value_by_str(key.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        let inputs = &self.inputs;
        match key {
            "node" => Some(self.node()),
            "nodes" => Some(inputs.nodes.clone()),
            "vars" => self.variable(VARIABLES, inputs.variables.as_ref(), &self.has_used_variables),
            "vips" => {
                let file = DocumentKind::Duravip.file_name();
                self.variable(file, inputs.addresses.as_ref(), &self.has_used_addresses)
            }
            _ => None,
        }
    }
}
