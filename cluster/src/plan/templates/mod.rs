//! Templates: files of the repository that have different content on each node.
//!
//! A file whose name ends in `.j2` is a template, and its rendered name has no `.j2`. The syntax is Jinja's,
//! with the whitespace rules of Ansible, so that templates can move from there unchanged.
//!
//! Invariants: the result depends on nothing but the trees of files and the node's name: no clock,
//! environment variable, randomness or other file. So the gate, an agent and `eccfg render` get the same
//! bytes. The time, memory and stack of one template are bounded, by a process of its own (`worker/`).
//!
//! Non-goals: installing the result.

mod addresses;
mod engine;
mod filters;
mod inputs;
mod install;
mod references;
mod shared;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::rc::Rc;
use std::sync::Arc;

use minijinja::ErrorKind;

pub(crate) use self::inputs::VARIABLES;
pub use self::install::{LayerFile, install_set};
pub use self::worker::{Limits, WORKER_ARGUMENT, use_workers, worker_main};

use self::inputs::{Input, Inputs, Scope, Used};
use self::shared::{Identity, Shared};
use self::worker::{Node, Session, Task, WorkerError};
use crate::documents::{ConfError, DocumentKind, Files, FilesError, Finding, NodeConf, Position};

/// The ending of a template's name.
pub const EXTENSION: &str = ".j2";

const MEMORY_HINT: &str = "template_memory sets that limit, in ecconfigd.toml and in boot.toml";

/// The name of the rendered file; `None` if the name is not that of a template.
pub fn rendered_name(name: &str) -> Option<&str> {
    name.strip_suffix(EXTENSION).filter(|rest| !rest.is_empty() && !rest.ends_with('/'))
}

/// Renders templates for one node. What they read is kept for the next one, and for other nodes.
pub struct Renderer<'a> {
    shared: Rc<Shared<'a>>,
    conf: NodeConf<'a>,
    /// Made for the first template.
    inputs: Option<Arc<Inputs>>,
    is_worth_retrying: bool,
    /// The size of all results so far.
    rendered_bytes: u64,
}

impl<'a> Renderer<'a> {
    /// `subcluster` is that of the node's certificate, if it is known.
    pub fn new(files: &'a dyn Files, node: &str, subcluster: Option<&str>) -> Result<Self, ConfError> {
        let conf = NodeConf::read(files, node, subcluster)?;
        Ok(Self {
            shared: Rc::new(Shared::new(files)),
            conf,
            inputs: None,
            is_worth_retrying: false,
            rendered_bytes: 0,
        })
    }

    /// Another node's renderer, which shares the files that this one has read. `subcluster` is that of a
    /// node that `cluster.toml` does not name.
    pub fn for_node(&self, node: &str, subcluster: &str) -> Renderer<'a> {
        let conf = self.conf.for_node(node).or_subcluster(subcluster);
        Self { shared: Rc::clone(&self.shared), conf, inputs: None, is_worth_retrying: false, rendered_bytes: 0 }
    }

    pub fn conf(&self) -> &NodeConf<'a> {
        &self.conf
    }

    /// The files that the node installs from a directory of the layers.
    pub fn install_set(&self, from: &str) -> Result<BTreeMap<String, LayerFile>, ConfError> {
        install_set(self.shared.files, self.conf.search_path(), from)
    }

    /// The path of the node's file of a name in the layers.
    pub fn locate(&self, name: &str) -> Result<Option<String>, ConfError> {
        Ok(self.shared.locate(name, self.conf.search_path())?)
    }

    /// Renders one template, by its path in the tree: `default/nginx/nginx.conf.j2`.
    pub fn render(&mut self, path: &str) -> Result<String, ConfError> {
        if let Some(result) = self.in_worker(path, true) {
            return self.count(path, result?);
        }
        self.load(path)?;
        self.attempt(path)?.0.map_err(refused)
    }

    /// Whether the last template has failed for the state of this machine, and may succeed later: it ran out of time,
    /// or there was no worker for it.
    pub fn is_worth_retrying(&self) -> bool {
        self.is_worth_retrying
    }

    /// Checks that a template can be rendered. A node for which all its inputs are the same as for a former
    /// one gets that one's result.
    pub fn check(&mut self, path: &str) -> Result<(), ConfError> {
        if let Some(result) = self.in_worker(path, false) {
            return result.map(drop);
        }
        self.load(path)?;
        for used in self.shared.used_by(path) {
            let identities = self.identities(&used)?;
            if let Some(known) = self.shared.outcome(path, &used, &identities) {
                return known.map_err(refused);
            }
        }
        let (result, used) = self.attempt(path)?;
        let result = result.map(drop);
        if !used.node {
            let identities = self.identities(&used)?;
            self.shared.add_outcome(path, used, identities, result.clone());
        }
        result.map_err(refused)
    }

    /// False if a template has the same result whatever the files of these names in the layers are. Found in
    /// its text, so the answer may be true without need.
    pub fn may_read(&self, path: &str, names: &BTreeSet<&str>) -> Result<bool, ConfError> {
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

    /// Has a worker render a template; `None` in a process without workers.
    fn in_worker(&mut self, path: &str, wants_text: bool) -> Option<Result<String, ConfError>> {
        let session: &Session = self.shared.session.as_ref()?;
        if let Some(finding) = self.shared.exceeded(path).filter(|_| !wants_text) {
            return Some(Err(refused(finding)));
        }
        let node = Node { name: self.conf.node().to_owned(), subcluster: self.conf.subcluster().to_owned() };
        let result = session.run(self.shared.files, &Task { node, path: path.to_owned(), wants_text });
        self.is_worth_retrying = matches!(result, Err(WorkerError::Time(_) | WorkerError::Unavailable(_)));
        Some(result.unwrap_or_else(|error| {
            let hint = match error {
                WorkerError::Unavailable(_) => return Err(FilesError::new(path, error).into()),
                WorkerError::Time(_) => "template_time sets that limit, in ecconfigd.toml and in boot.toml",
                WorkerError::Memory(_) => MEMORY_HINT,
                WorkerError::Stack => "put the cases into a table in vars.toml, and look them up",
                WorkerError::Crash => "`eccfg render` with parts of it finds the place",
            };
            let finding = Finding::whole(path, error.to_string()).with_hint(hint);
            self.shared.add_exceeded(path, finding.clone());
            Err(refused(finding))
        }))
    }

    /// Bounds the results of one node together: its caller may hold all of them, outside of any worker.
    fn count(&mut self, path: &str, text: String) -> Result<String, ConfError> {
        self.rendered_bytes += text.len() as u64;
        let limit = Limits::current().memory;
        if self.rendered_bytes > limit.bytes() {
            let message = format!("with this one, the templates of the node make more than {limit} of text");
            return Err(refused(Finding::whole(path, message).with_hint(MEMORY_HINT)));
        }
        Ok(text)
    }

    /// Reads the template itself.
    fn load(&self, path: &str) -> Result<(), ConfError> {
        let Some((_, name)) = path.split_once('/') else {
            return Err(refused(Finding::whole(path, "a template belongs into a directory such as default/")));
        };
        if let Some(document) = rendered_name(name).filter(|name| DocumentKind::of_file_name(name).is_some()) {
            let message = format!("{document} is read as it is, and cannot be a template");
            return Err(refused(Finding::whole(path, message).with_hint("nodes can have layers of their own instead")));
        }
        if !self.shared.load(path)? {
            return Err(refused(Finding::whole(path, "there is no such file")));
        }
        Ok(())
    }

    /// Renders a template that was read, and returns what it used.
    fn attempt(&mut self, path: &str) -> Result<(Result<String, Finding>, Used), ConfError> {
        // Inputs are known only when the template asks for them. It is rendered again after each that was
        // missing; every attempt reads at least one more file, so this ends.
        loop {
            let scope = Scope::new(Arc::clone(self.inputs()));
            let result = self.shared.engine.render(path, &scope);
            let missing = scope.take_missing();
            if missing.is_empty() {
                return Ok((result.map_err(|error| self.finding(&error, path)), scope.used()));
            }
            drop(scope);
            for input in missing {
                self.add(input)?;
            }
        }
    }

    fn inputs(&mut self) -> &mut Arc<Inputs> {
        let (shared, conf) = (&self.shared, &self.conf);
        self.inputs.get_or_insert_with(|| Arc::new(Inputs::new(conf, shared.nodes(conf.cluster()))))
    }

    fn add(&mut self, input: Input) -> Result<(), ConfError> {
        match input {
            Input::Template(name) => {
                let path = self.locate(&name)?;
                if let Some(path) = &path {
                    self.shared.load(path)?;
                }
                Arc::make_mut(self.inputs()).add_template(name, path);
            }
            Input::Document(name) => {
                let loaded = self.shared.document(&name, &self.conf)?;
                Arc::make_mut(self.inputs()).add_document(name, &loaded);
            }
        }
        Ok(())
    }

    fn identities(&self, used: &Used) -> Result<Vec<Identity>, ConfError> {
        used.inputs.iter().map(|input| Ok(self.shared.identity(input, &self.conf)?)).collect()
    }

    /// The location and message of an error in the template, or in one that it includes.
    fn finding(&self, error: &minijinja::Error, path: &str) -> Finding {
        let mut cause = error;
        // An include wraps the error of the included template.
        while let Some(inner) = cause.source().and_then(|inner| inner.downcast_ref::<minijinja::Error>())
            && inner.line().is_some()
        {
            cause = inner;
        }
        let path = cause.name().and_then(|name| name.strip_prefix('/')).unwrap_or(path);
        let text = self.shared.engine.text(path).unwrap_or_default();
        let line = cause.line().and_then(|line| u32::try_from(line).ok()).unwrap_or(0);
        let range = cause.range().filter(|range| text.is_char_boundary(range.start));
        // Of `a.b.c` it has only what follows `a`.
        let is_part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.');
        let range = range.map(|range| match text[range.start..].starts_with('.') {
            true => text[..range.start].trim_end_matches(is_part).len()..range.end,
            false => range,
        });
        let before = range.as_ref().map_or("", |range| &text[..range.start]);
        let column = before.rsplit('\n').next().map_or(0, |start| start.chars().count());
        let expression = range.and_then(|range| text.get(range)).unwrap_or_default().trim();
        let at = Position { line, column: u32::try_from(column).unwrap_or(0) + 1 };
        let finding = |message: String| Finding::at(path, at, message);
        match cause.kind() {
            ErrorKind::UndefinedError if !expression.is_empty() && !expression.contains('\n') => {
                finding(format!("{expression} is undefined"))
                    .with_hint("set it in a layer of vars.toml, or write `| default(VALUE)` behind it")
            }
            ErrorKind::OutOfFuel => {
                let hint = format!(
                    "the limit is {} steps of the engine, and is fixed; text counts by its length",
                    engine::FUEL
                );
                finding("the template takes too long, or makes too much text".to_owned()).with_hint(hint)
            }
            kind => finding(cause.detail().map_or_else(|| kind.to_string(), str::to_owned)),
        }
    }
}

fn refused(finding: Finding) -> ConfError {
    ConfError::Refused(finding.into())
}

#[cfg(test)]
mod tests;
