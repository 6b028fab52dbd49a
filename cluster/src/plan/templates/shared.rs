//! What the nodes of one tree have in common: each file is read, parsed and compiled once, and a template is
//! checked once for all nodes that provably have the same inputs.
//!
//! An input's identity is the list of files that it is made of. The files of a tree do not change, so inputs
//! of one name and identity have one value, whatever node asks for them.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use minijinja::Value;

use super::engine::Engine;
use super::inputs::{Input, Loaded, Used, nodes_of};
use super::references::References;
use super::worker::Session;
use crate::documents::schema::cluster::Cluster;
use crate::documents::{
    ConfError, DocumentKind, EffectiveFile, FileKind, Files, FilesError, Finding, Findings, NodeConf, SearchPath,
};

/// The existing files of an input.
pub(super) type Identity = Rc<[String]>;
/// Why a template cannot be rendered, or that it can be.
type Outcome = Result<(), Finding>;
/// The outcomes of a template by the identities of its inputs, for each set of inputs that renderings used.
type Outcomes = Vec<(Used, HashMap<Vec<Identity>, Outcome>)>;

pub(super) struct Shared<'a> {
    pub files: &'a dyn Files,
    nodes: OnceCell<Value>,
    pub engine: Engine,
    /// By path.
    references: RefCell<HashMap<String, Rc<References>>>,
    /// By name and layers.
    documents: RefCell<HashMap<(String, Identity), Loaded>>,
    /// By path.
    outcomes: RefCell<HashMap<String, Outcomes>>,
    /// With workers, these render, and keep the documents and outcomes.
    pub session: Option<Session>,
    /// The templates that have exceeded a limit of a worker. They are not checked for further nodes, each of which
    /// could take the whole time.
    exceeded: RefCell<HashMap<String, Finding>>,
}

impl<'a> Shared<'a> {
    pub(super) fn new(files: &'a dyn Files) -> Self {
        Self {
            files,
            nodes: OnceCell::new(),
            engine: Engine::new(),
            references: RefCell::default(),
            documents: RefCell::default(),
            outcomes: RefCell::default(),
            session: Session::new(),
            exceeded: RefCell::default(),
        }
    }

    /// The variable `nodes`. All nodes have the same `cluster`.
    pub(super) fn nodes(&self, cluster: &Cluster) -> Value {
        self.nodes.get_or_init(|| nodes_of(cluster)).clone()
    }

    fn exists(&self, path: &str) -> Result<bool, FilesError> {
        Ok(matches!(self.files.kind(path)?, Some(FileKind::File { .. })))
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
        self.engine.add(path, text_of(path, data)?);
        Ok(true)
    }

    /// What a template may read; `None` if there is no such file.
    pub(super) fn references(&self, path: &str) -> Result<Option<Rc<References>>, ConfError> {
        if let Some(known) = self.references.borrow().get(path) {
            return Ok(Some(Rc::clone(known)));
        }
        let name = path.split_once('/').map_or(path, |(_, name)| name);
        let text = if self.load(path)? { self.engine.text(path) } else { None };
        let Some(text) = text else { return Ok(None) };
        let references = Rc::new(References::of(name, &text));
        self.references.borrow_mut().insert(path.to_owned(), Rc::clone(&references));
        Ok(Some(references))
    }

    pub(super) fn identity(&self, input: &Input, conf: &NodeConf<'_>) -> Result<Identity, FilesError> {
        match input {
            Input::Template(name) => Ok(self.locate(name, conf.search_path())?.into_iter().collect()),
            Input::Document(name) => self.layers(name, conf),
        }
    }

    /// The existing layers of a document.
    fn layers(&self, name: &str, conf: &NodeConf<'_>) -> Result<Identity, FilesError> {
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
        if let Some(known) = self.documents.borrow().get(&key) {
            return Ok(known.clone());
        }
        // All nodes read the same `cluster.toml`.
        let file = match is_cluster(name) {
            true => EffectiveFile::Document(conf.document(DocumentKind::Cluster)?),
            false => conf.file(name)?,
        };
        let found = match file {
            EffectiveFile::Document(document) if document.exists() => Some(document.to_json()),
            _ => None,
        };
        let loaded = Loaded::new(name, found);
        self.documents.borrow_mut().insert(key, loaded.clone());
        Ok(loaded)
    }

    pub(super) fn exceeded(&self, path: &str) -> Option<Finding> {
        self.exceeded.borrow().get(path).cloned()
    }

    pub(super) fn add_exceeded(&self, path: &str, finding: Finding) {
        self.exceeded.borrow_mut().insert(path.to_owned(), finding);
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

fn is_cluster(name: &str) -> bool {
    name == DocumentKind::Cluster.file_name()
}

fn text_of(path: &str, data: Vec<u8>) -> Result<String, Findings> {
    String::from_utf8(data).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = 1 + valid.iter().filter(|byte| **byte == b'\n').count();
        Finding::whole(path, format!("a template is UTF-8 text, and line {line} is not")).into()
    })
}
