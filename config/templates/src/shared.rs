//! What the nodes of one tree have in common: each file is read, parsed and compiled once, and a template is
//! checked once for all nodes that provably have the same inputs.
//!
//! An input's identity is the list of files that it is made of. The files of a tree do not change, so inputs
//! of one name and identity have one value, whatever node asks for them.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use indexmap::IndexMap;
use minijinja::Value;
use minijinja::value::Serde;

use super::ansible::Snippet;
use super::ansible::variables::{Host, Hosts, Layer, Parsed, Variables};
use super::engine::Engine;
use super::inputs::{Input, Loaded, Used, arriving, is_visible, nodes_of, value_of};
use super::reads::{Role, Scan};
use super::references::References;
use super::secrets::Rewriter;
use super::worker::Session;
use super::{Dialect, FILE_RULES, Rule, Rules, VARIABLES, YAML_VARIABLES, ansible, facts, rendered_name};
use config_documents::schema::cluster::Node;
use config_documents::services::variables::Rendered;
use config_documents::{
    ConfError, DocumentKind, EffectiveFile, FileKind, Files, FilesError, Mistake, Mistakes, NodeConf, SearchPath,
    effective,
};

/// The existing files of an input.
pub(super) type Identity = Rc<[String]>;
/// Why a template cannot be rendered, or that it can be.
type Outcome = Result<(), Mistake>;
/// The outcomes of a template by the identities of its inputs, for each set of inputs that renderings used.
type Outcomes = Vec<(Used, HashMap<Vec<Identity>, Outcome>)>;

/// The results of a `services.toml`, by its templates and the files of their variables.
type Declared = HashMap<(Vec<Snippet>, Identity), Rc<[Rendered]>>;

/// Values that are made once.
pub(super) struct Cache<K, V>(RefCell<HashMap<K, V>>);

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    fn new() -> Self {
        Self(RefCell::default())
    }

    pub fn get_or_try<E>(&self, key: K, make: impl FnOnce() -> Result<V, E>) -> Result<V, E> {
        if let Some(known) = self.0.borrow().get(&key) {
            return Ok(known.clone());
        }
        make().inspect(|value| drop(self.0.borrow_mut().insert(key, value.clone())))
    }
}

pub(super) struct Shared<'a> {
    pub files: &'a dyn Files,
    nodes: OnceCell<Value>,
    pub engine: Engine,
    dialect: Cache<(), Rc<Dialect>>,
    ansible: OnceCell<ansible::Engine>,
    /// By path.
    existing: Cache<String, bool>,
    /// By path: whether a template may name another file.
    pub naming_files: Cache<String, bool>,
    pub scans: Cache<(String, Role), Rc<Scan>>,
    /// The path of every `vars.yml` in the tree.
    pub variable_files: Cache<(), Rc<[String]>>,
    /// By directory.
    templates: Cache<String, Rc<[String]>>,
    variables: Cache<String, Arc<Parsed<Layer>>>,
    file_rules: Cache<Identity, Rc<[Rule]>>,
    /// By subcluster, and by the node if it is [`arriving`].
    groups: Cache<(String, Option<String>), Value>,
    hosts: Cache<(String, Option<String>), Hosts>,
    /// By node. Each arriving member has its own `hosts`, and all of those share these entries.
    host_entries: Cache<String, Arc<Host>>,
    /// The names in `cluster.toml`, in its order.
    node_order: Cache<(), Rc<[String]>>,
    /// By path.
    references: RefCell<HashMap<String, Rc<References>>>,
    /// By name and layers.
    documents: RefCell<HashMap<(String, Identity), Loaded>>,
    /// By path.
    outcomes: RefCell<HashMap<String, Outcomes>>,
    /// Only results that do not depend on the node itself.
    pub declared: RefCell<Declared>,
    /// With workers, these render, and keep the documents and outcomes.
    pub session: Option<Session>,
    /// The templates that have exceeded a limit of a worker. They are not checked for further nodes, each of which
    /// could take the whole time. The flag says that it may succeed later.
    exceeded: RefCell<HashMap<String, (Mistake, bool)>>,
}

impl<'a> Shared<'a> {
    pub(super) fn new(files: &'a dyn Files) -> Self {
        Self {
            files,
            nodes: OnceCell::new(),
            engine: Engine::new(),
            dialect: Cache::new(),
            ansible: OnceCell::new(),
            existing: Cache::new(),
            naming_files: Cache::new(),
            scans: Cache::new(),
            variable_files: Cache::new(),
            templates: Cache::new(),
            variables: Cache::new(),
            file_rules: Cache::new(),
            groups: Cache::new(),
            hosts: Cache::new(),
            host_entries: Cache::new(),
            node_order: Cache::new(),
            references: RefCell::default(),
            documents: RefCell::default(),
            outcomes: RefCell::default(),
            declared: RefCell::default(),
            session: Session::new(),
            exceeded: RefCell::default(),
        }
    }

    /// The variable `nodes`.
    pub(super) fn nodes(&self, conf: &NodeConf<'_>) -> Value {
        if arriving(conf).is_some() { nodes_of(conf) } else { self.nodes.get_or_init(|| nodes_of(conf)).clone() }
    }

    fn exists(&self, path: &str) -> Result<bool, FilesError> {
        self.existing.get_or_try(path.to_owned(), || Ok(matches!(self.files.kind(path)?, Some(FileKind::File { .. }))))
    }

    /// The content of a regular file.
    pub(super) fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        if self.exists(path)? { self.files.read(path) } else { Ok(None) }
    }

    pub(super) fn rules(&self) -> Result<Rules, ConfError> {
        Ok(self.dialect()?.rules)
    }

    pub(super) fn dialect(&self) -> Result<Rc<Dialect>, ConfError> {
        self.dialect.get_or_try((), || Dialect::of(self.files).map(Rc::new))
    }

    pub(super) fn ansible(&self) -> Result<&ansible::Engine, ConfError> {
        let edition = self.dialect()?.edition;
        Ok(self.ansible.get_or_init(|| ansible::Engine::new(Arc::clone(&self.engine.texts), edition)))
    }

    pub(super) fn templates_in(&self, directory: String) -> Result<Rc<[String]>, FilesError> {
        let list =
            || Ok(self.files.list(&directory)?.into_iter().filter(|path| rendered_name(path).is_some()).collect());
        self.templates.get_or_try(directory.clone(), list)
    }

    pub(super) fn file_rules(&self, from: &str, conf: &NodeConf<'_>) -> Result<Rc<[Rule]>, ConfError> {
        let name = format!("{from}/{FILE_RULES}");
        let read = || Ok(Rule::all(&effective::document(self.files, conf.search_path(), &name)?)?.into());
        self.file_rules.get_or_try(self.layers(&name, conf)?, read)
    }

    pub(super) fn variables(&self, conf: &NodeConf<'_>) -> Result<Variables, ConfError> {
        let edition = self.dialect()?.edition;
        let layer = |directory: &String| {
            let read = |name: &str| self.read(&format!("{directory}/{name}"));
            let parse = || {
                Ok(Layer::parse(directory, read(VARIABLES)?.as_deref(), read(YAML_VARIABLES)?.as_deref(), edition)
                    .into())
            };
            self.variables.get_or_try(directory.clone(), parse)
        };
        conf.search_path().directories().iter().map(layer).collect::<Result<_, _>>().map(Variables)
    }

    pub(super) fn facts(&self, node: &str) -> Result<Parsed<Option<Value>>, FilesError> {
        Ok(self.read_facts(node)?.map(|facts| facts.map(|facts| Serde(facts).into())))
    }

    fn read_facts(&self, node: &str) -> Result<Parsed<Option<serde_json::Value>>, FilesError> {
        let path = format!("{node}/{}", facts::FILE);
        Ok(self.read(&path)?.map(|data| facts::parse(&path, &data)).transpose())
    }

    /// The variable `groups`.
    pub(super) fn groups(&self, conf: &NodeConf<'_>) -> Result<Value, ConfError> {
        let dialect = self.dialect()?;
        self.groups.get_or_try((conf.subcluster().to_owned(), arriving(conf)), || {
            let mut groups: IndexMap<&str, Vec<&str>> = [("all", Vec::new()), ("ungrouped", Vec::new())].into();
            groups.extend(dialect.group_order.keys().map(|group| (group.as_str(), Vec::new())));
            for node in self.inventory(conf)? {
                let own = node.groups.iter().map(String::as_str).filter(|group| *group != "all");
                for group in own.chain(["all"]).chain(node.groups.is_empty().then_some("ungrouped")) {
                    groups.entry(group).or_default().push(&node.name);
                }
            }
            for (group, nodes) in &mut groups {
                dialect.sort_group(group, nodes);
            }
            Ok(Value::from_pairs(groups.into_iter().map(|(group, nodes)| (group, Value::from_iter(nodes)))))
        })
    }

    pub(super) fn hosts(&self, conf: &NodeConf<'_>) -> Result<Hosts, ConfError> {
        self.hosts.get_or_try((conf.subcluster().to_owned(), arriving(conf)), || {
            let entries = self.inventory(conf)?.into_iter().map(|node| Ok((node.name.clone(), self.host(node, conf)?)));
            entries.collect::<Result<_, _>>().map(Arc::new)
        })
    }

    /// An entry of `hostvars`.
    fn host(&self, node: &Node, conf: &NodeConf<'_>) -> Result<Arc<Host>, ConfError> {
        self.host_entries.get_or_try(node.name.clone(), || {
            let variables = self.variables(&conf.for_node(&node.name))?;
            let mut facts = self.read_facts(&node.name)?;
            if node.pool.is_some()
                && let Ok(Some(facts)) = &mut facts
            {
                facts::restrict_for_member(facts);
            }
            let facts = facts.map(|facts| facts.map(|facts| Serde(facts).into()));
            Ok(Arc::new(Host { node: Serde(value_of(node)).into(), variables, facts }))
        })
    }

    /// The nodes of the subcluster, in the order in which `cluster.toml` has them.
    fn inventory<'c>(&self, conf: &'c NodeConf<'_>) -> Result<Vec<&'c Node>, ConfError> {
        let order = self.node_order.get_or_try((), || node_order(conf))?;
        let nodes = order.iter().filter_map(|name| conf.cluster().nodes.get(name));
        Ok(nodes.filter(|node| node.subcluster == conf.subcluster() && is_visible(node, conf)).collect())
    }

    /// The most specific file of a name.
    pub(super) fn locate(&self, name: &str, search_path: &SearchPath) -> Result<Option<String>, FilesError> {
        for directory in search_path.directories() {
            let path = format!("{directory}/{name}");
            if self.exists(&path)? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Reads a template, unless that was done before; false if there is none.
    pub(super) fn load(&self, path: &str) -> Result<bool, ConfError> {
        if self.engine.text(path).is_some() {
            return Ok(true);
        }
        let Some(data) = self.files.read(path)? else { return Ok(false) };
        self.engine.add(path, self.with_secrets(path, text_of(path, data)?)?);
        Ok(true)
    }

    /// The text that the engine gets for a template.
    fn with_secrets(&self, path: &str, text: String) -> Result<String, ConfError> {
        if !Rewriter::may_apply(&text) {
            return Ok(text);
        }
        let is_basic = self.rules()? == Rules::Basic;
        let (header, syntax) = if is_basic { Default::default() } else { ansible::header_and_syntax(&text) };
        let filter_error =
            |name: &str| if is_basic { self.engine.filter_error(name) } else { ansible::filter_error(name) };
        let rewriter = Rewriter { files: self.files, syntax, filter_error: &filter_error };
        Ok(format!("{header}{}", rewriter.rewrite(path, &text[header.len()..])?))
    }

    /// What a template may read; `None` if there is no such file.
    pub(super) fn references(&self, path: &str) -> Result<Option<Rc<References>>, ConfError> {
        if let Some(known) = self.references.borrow().get(path) {
            return Ok(Some(Rc::clone(known)));
        }
        let name = path.split_once('/').map_or(path, |(_, name)| name);
        let Some(data) = self.files.read(path)? else { return Ok(None) };
        let text = text_of(path, data)?;
        let references = Rc::new(References::of(name, &text));
        self.references.borrow_mut().insert(path.to_owned(), Rc::clone(&references));
        Ok(Some(references))
    }

    pub(super) fn identity(&self, input: &Input, conf: &NodeConf<'_>) -> Result<Identity, FilesError> {
        match input {
            Input::Template(name) => Ok(self.locate(name, conf.search_path())?.into_iter().collect()),
            Input::Document(name) => self.layers(name, conf),
            Input::Layers => Ok([self.layers(VARIABLES, conf)?, self.layers(YAML_VARIABLES, conf)?].concat().into()),
            Input::Secret(_) => Ok([].into()),
            Input::Facts => Ok([conf.node().to_owned()].into()),
            Input::Groups | Input::Hosts => Ok([conf.subcluster().to_owned()].into()),
        }
    }

    /// The existing layers of a document.
    pub(super) fn layers(&self, name: &str, conf: &NodeConf<'_>) -> Result<Identity, FilesError> {
        let shared = SearchPath::shared();
        let search_path = if is_cluster(name) { &shared } else { conf.search_path() };
        let mut layers = Vec::new();
        for path in search_path.layers_of(name) {
            if self.exists(&path)? {
                layers.push(path);
            }
        }
        Ok(layers.into())
    }

    /// The effective document of a name.
    pub(super) fn document(&self, name: &str, conf: &NodeConf<'_>) -> Result<Loaded, ConfError> {
        let key = (name.to_owned(), self.layers(name, conf)?);
        let is_shared = !is_cluster(name) || arriving(conf).is_none();
        if is_shared && let Some(known) = self.documents.borrow().get(&key) {
            return Ok(known.clone());
        }
        // All nodes read the same `cluster.toml`.
        let file = match is_cluster(name) {
            true => EffectiveFile::Document(conf.document(DocumentKind::Cluster)?),
            false => conf.file(name)?,
        };
        let mut found = match file {
            EffectiveFile::Document(document) if document.exists() => Some(document.to_json()),
            _ => None,
        };
        if is_cluster(name)
            && let Some(nodes) = found.as_mut().and_then(|document| document.get_mut("node")?.as_object_mut())
        {
            nodes.retain(|name, _| conf.cluster().nodes.get(name).is_none_or(|node| is_visible(node, conf)));
        }
        let loaded = Loaded::new(name, found);
        if is_shared {
            self.documents.borrow_mut().insert(key, loaded.clone());
        }
        Ok(loaded)
    }

    pub(super) fn exceeded(&self, path: &str) -> Option<(Mistake, bool)> {
        self.exceeded.borrow().get(path).cloned()
    }

    pub(super) fn add_exceeded(&self, path: &str, mistake: Mistake, is_worth_retrying: bool) {
        self.exceeded.borrow_mut().insert(path.to_owned(), (mistake, is_worth_retrying));
    }

    /// The sets of inputs that former renderings of a template used.
    pub(super) fn used_by(&self, path: &str) -> Vec<Used> {
        let outcomes = self.outcomes.borrow();
        outcomes.get(path).into_iter().flatten().map(|(used, _)| used.clone()).collect()
    }

    pub(super) fn outcome(&self, path: &str, used: &Used, identities: &[Identity]) -> Option<Outcome> {
        let outcomes = self.outcomes.borrow();
        let (_, known) = outcomes.get(path)?.iter().find(|(inputs, _)| inputs == used)?;
        known.get(identities).cloned()
    }

    pub(super) fn add_outcome(&self, path: &str, used: Used, identities: Vec<Identity>, outcome: Outcome) {
        let mut outcomes = self.outcomes.borrow_mut();
        let of_template = outcomes.entry(path.to_owned()).or_default();
        match of_template.iter_mut().find(|(inputs, _)| *inputs == used) {
            Some((_, known)) => drop(known.insert(identities, outcome)),
            None => of_template.push((used, HashMap::from([(identities, outcome)]))),
        }
    }
}

fn node_order(conf: &NodeConf<'_>) -> Result<Rc<[String]>, ConfError> {
    let document = conf.document(DocumentKind::Cluster)?.to_json();
    Ok(document["node"].as_object().into_iter().flatten().map(|(name, _)| name.clone()).collect())
}

fn is_cluster(name: &str) -> bool {
    name == DocumentKind::Cluster.file_name()
}

fn text_of(path: &str, data: Vec<u8>) -> Result<String, Mistakes> {
    String::from_utf8(data).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = 1 + valid.iter().filter(|byte| **byte == b'\n').count();
        Mistake::whole(path, format!("a template is UTF-8 text, and line {line} is not")).into()
    })
}
