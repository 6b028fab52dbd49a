//! Templates: files of the repository that have different content on each node.
//!
//! A file whose name ends in `.j2` is a template, and its rendered name has no `.j2`. The syntax is Jinja's.
//! A repository chooses its [`Rules`]: Ansible's (`ansible/`), or the basic ones of earlier releases (`engine.rs`).
//!
//! Invariants: the result depends on nothing but the trees of files and the node's name: no clock,
//! environment variable, randomness or other file. So the gate, an agent and `eccfg render` get the same
//! bytes. The time, memory and stack of one template are bounded, by a process of its own (`worker/`).
//!
//! Non-goals: installing the result.

mod addresses;
mod ansible;
mod declarations;
mod engine;
pub mod facts;
mod file_rules;
mod filters;
mod inputs;
mod install;
mod reads;
mod references;
mod rules;
mod secret_variables;
mod secrets;
mod shared;
mod worker;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use minijinja::{ErrorKind, Value};
use serde::de::DeserializeOwned;

pub use self::ansible::{ROLES_KEY, yaml};
pub use self::file_rules::Rule;
pub use self::file_rules::{FILE_RULES, Item};
pub use self::inputs::VARIABLES;
pub use self::inputs::YAML_VARIABLES;
pub use self::install::{LayerFile, install_set};
pub use self::rules::{ANSIBLE_RULES, Dialect, Edition, NEWEST_RULES, RULES_FILE, Rules};
pub use self::secrets::{PlannedContent, Revealed, RevealedBytes, SecretValues};
pub use self::worker::{
    JobError, JobHandler, Limits, WORKER_ARGUMENT, end_idle_workers, run_job, use_workers, worker_main,
};

use self::ansible::{Snippet, Subject};
use self::inputs::{Input, Inputs, Scope, Used};
use self::secrets::Printer;
use self::shared::{Identity, Shared};
use self::worker::{Node, Task, Work, WorkerError};
use config_documents::secrets::Reference;
use config_documents::{ConfError, DocumentKind, FileKind, Files, FilesError, Mistake, NodeConf, Position};
use ec_wire::SecretBytes;

/// The ending of a template's name.
pub const EXTENSION: &str = ".j2";

pub const SWITCH_HINT: &str = "for Ansible's variables and filters, commit .templates.toml with rules = \"ansible\" at the root of the repository";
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
    inputs: RefCell<Option<Arc<Inputs>>>,
    /// The results of `each` in `.files.toml`.
    lists: RefCell<HashMap<Snippet, Value>>,
    is_worth_retrying: Cell<bool>,
    /// The size of all results so far.
    rendered_bytes: u64,
}

impl<'a> Renderer<'a> {
    /// `subcluster` is that of the node's certificate, if it is known.
    pub fn new(files: &'a dyn Files, node: &str, subcluster: Option<&str>) -> Result<Self, ConfError> {
        Ok(Self::with(Rc::new(Shared::new(files)), NodeConf::read(files, node, subcluster)?))
    }

    fn with(shared: Rc<Shared<'a>>, conf: NodeConf<'a>) -> Self {
        Self {
            shared,
            conf,
            inputs: RefCell::default(),
            lists: RefCell::default(),
            is_worth_retrying: Cell::new(false),
            rendered_bytes: 0,
        }
    }

    /// Another node's renderer, which shares the files that this one has read. `subcluster` is that of a
    /// node that `cluster.toml` does not name.
    pub fn for_node(&self, node: &str, subcluster: &str) -> Renderer<'a> {
        let conf = self.conf.for_node(node).or_subcluster(subcluster);
        Self::with(Rc::clone(&self.shared), conf)
    }

    pub fn conf(&self) -> &NodeConf<'a> {
        &self.conf
    }

    /// Whether the tree has switched Ansible's rules on.
    pub fn follows_ansible(&self) -> Result<bool, ConfError> {
        Ok(self.shared.rules()? == Rules::Ansible)
    }

    /// The files that the node installs from a directory of the layers, and those that must be absent there.
    pub fn install_set(&self, from: &str) -> Result<BTreeMap<String, LayerFile>, ConfError> {
        self.install_set_among(self.shared.files, from)
    }

    /// The same, of the files that a view of the tree lists.
    pub fn install_set_among(&self, files: &dyn Files, from: &str) -> Result<BTreeMap<String, LayerFile>, ConfError> {
        let (mut set, mut mistakes) = install::most_specific(files, self.conf.search_path(), from)?;
        if self.follows_ansible()? {
            if set
                .get(FILE_RULES)
                .is_some_and(|rules| matches!(rules.kind, FileKind::File { .. }) && !rules.is_template())
            {
                set.remove(FILE_RULES);
                self.apply_file_rules(from, &mut set)?;
            }
            let misplaced = set.iter().filter(|(name, _)| name.rsplit('/').next() == Some(FILE_RULES));
            let hint = format!("put its tables into the plain file {from}/{FILE_RULES}");
            mistakes.extend(
                misplaced.map(|(_, file)| Mistake::whole(&file.path, "these rules would not be read").with_hint(&hint)),
            );
        }
        install::validated(set, mistakes)
    }

    /// What the node gets of a file: a template is rendered, and of a link it is the target. An absent file is empty.
    pub fn content(&mut self, file: &LayerFile) -> Result<Vec<u8>, ConfError> {
        self.planned(file).map(|content| content.data)
    }

    /// The same, with the secrets that it has placeholders for.
    pub fn planned(&mut self, file: &LayerFile) -> Result<PlannedContent, ConfError> {
        let (data, secrets) = match &file.kind {
            _ if file.is_absent => return Ok(PlannedContent::default()),
            FileKind::Link(target) => return Ok(PlannedContent { data: target.clone(), secrets: Vec::new() }),
            _ if file.is_template() => {
                let (text, secrets) = self.with_placeholders(&file.path, file.item.clone())?;
                (text.into_bytes(), secrets)
            }
            _ => (self.shared.files.read(&file.path)?.unwrap_or_default(), Vec::new()),
        };
        if file.is_template() || file.item.is_some() {
            self.count(&file.path, data.len())?;
        }
        Ok(PlannedContent { data, secrets })
    }

    fn with_placeholders(&self, path: &str, item: Option<Item>) -> Result<(String, Vec<Reference>), ConfError> {
        let mut text = self.perform(Work::Render(path.to_owned(), item))?;
        let names = text.split_off(text.rfind('\n').unwrap_or(text.len()));
        let secrets = names.split_whitespace().filter_map(|name| Reference::find(self.shared.files, name).transpose());
        Ok((text, secrets.collect::<Result<_, _>>()?))
    }

    /// Renders a template with the values of its secrets. An error has only file and line.
    pub fn reveal(&mut self, file: &LayerFile, values: SecretValues) -> Result<Revealed, ConfError> {
        let values = values.into_iter().map(|(name, value)| (name, SecretBytes(value.value.into_bytes())));
        let RevealedBytes { content, forms } = self.reveal_bytes(file, values.collect())?;
        let text = String::from_utf8(content.0).expect("a template makes text of texts");
        Ok(Revealed { text, forms })
    }

    /// The same, with values that need not be text.
    pub fn reveal_bytes(
        &mut self,
        file: &LayerFile,
        values: BTreeMap<String, SecretBytes>,
    ) -> Result<RevealedBytes, ConfError> {
        let revealed: RevealedBytes = self.ask(Work::Reveal(file.path.clone(), file.item.clone(), values))?;
        self.count(&file.path, revealed.content.0.len())?;
        Ok(revealed)
    }

    /// The path of the node's file of a name in the layers.
    pub fn locate(&self, name: &str) -> Result<Option<String>, ConfError> {
        Ok(self.shared.locate(name, self.conf.search_path())?)
    }

    /// Renders one template, by its path in the tree: `default/nginx/nginx.conf.j2`.
    pub fn render(&mut self, path: &str) -> Result<String, ConfError> {
        let (text, _) = self.with_placeholders(path, None)?;
        self.count(path, text.len())?;
        Ok(text)
    }

    /// The files that `each` makes of a template, by their names in the layers. Empty if there are none.
    pub fn instances(&self, path: &str) -> Result<Vec<(String, LayerFile)>, ConfError> {
        let mut files = self.ruled_files(path.split_once('/').map_or(path, |(_, name)| name))?;
        files.retain(|(_, file)| file.path == path && file.item.is_some());
        Ok(files)
    }

    /// The files of the directory above a name that has a `.files.toml`, by their names in the layers.
    pub fn ruled_files(&self, name: &str) -> Result<Vec<(String, LayerFile)>, ConfError> {
        for from in name.rmatch_indices('/').map(|(end, _)| &name[..end]) {
            if self.has_file_rules(from)? {
                return Ok(self
                    .install_set(from)?
                    .into_iter()
                    .map(|(name, file)| (format!("{from}/{name}"), file))
                    .collect());
            }
        }
        Ok(Vec::new())
    }

    /// A template for a person to read. If `each` makes files of it, each of them follows a line with its name.
    pub fn preview(&mut self, path: &str) -> Result<String, ConfError> {
        let instances = self.instances(path)?;
        if instances.is_empty() {
            return self.render(path);
        }
        let shown = |(name, file): &(String, LayerFile)| {
            Ok(format!("==> {name} <==\n{}", String::from_utf8_lossy(&self.content(file)?)))
        };
        Ok(instances.iter().map(shown).collect::<Result<Vec<_>, ConfError>>()?.join("\n"))
    }

    /// Whether the last template has failed for the state of this machine, and may succeed later: it ran out of time,
    /// or there was no worker for it.
    pub fn is_worth_retrying(&self) -> bool {
        self.is_worth_retrying.get()
    }

    /// Checks that a template can be rendered. A node for which all its inputs are the same as for a former
    /// one gets that one's result.
    pub fn check(&mut self, path: &str) -> Result<(), ConfError> {
        self.perform(Work::Check(vec![(path.to_owned(), None)])).map(drop)
    }

    /// Checks templates with one request to a worker. They share the limits of one, and the first failure is returned.
    pub fn check_all<'f>(&self, files: impl IntoIterator<Item = &'f LayerFile>) -> Result<(), ConfError> {
        self.perform(Work::Check(files.into_iter().map(|file| (file.path.clone(), file.item.clone())).collect()))
            .map(drop)
    }

    /// Checks the syntax of a template, and evaluates nothing.
    pub fn parse(&self, path: &str) -> Result<(), ConfError> {
        self.perform(Work::Parse(path.to_owned())).map(drop)
    }

    fn parse_here(&self, path: &str) -> Result<(), ConfError> {
        self.load(path)?;
        match self.shared.rules()? {
            Rules::Ansible => self.shared.ansible()?.parse(path).map_err(|mistake| refused(*mistake)),
            Rules::Basic => self.shared.engine.parse(path).map_err(|error| refused(self.mistake(&error, path))),
        }
    }

    fn check_here(&self, path: &str) -> Result<(), ConfError> {
        self.load(path)?;
        // Its lists of nodes differ from those of the others.
        if inputs::arriving(&self.conf).is_some() {
            return self.evaluate(path, Subject::Template, None).map(drop);
        }
        for used in self.shared.used_by(path) {
            let identities = self.identities(&used)?;
            if let Some(known) = self.shared.outcome(path, &used, &identities) {
                return known.map_err(refused);
            }
        }
        let (result, used) = self.attempt(path, Subject::Template, None, &Arc::default())?;
        let result = result.map(drop);
        if !used.node {
            let identities = self.identities(&used)?;
            self.shared.add_outcome(path, used, identities, result.clone());
        }
        result.map_err(refused)
    }

    /// Performs work whose answer is JSON.
    fn ask<T: DeserializeOwned>(&self, work: Work) -> Result<T, ConfError> {
        let path = work.paths().concat();
        serde_json::from_str(&self.perform(work)?).map_err(|error| FilesError::new(&path, error).into())
    }

    fn perform_here(&self, work: &Work) -> Result<String, ConfError> {
        let render = |path: &str, item: Option<&Item>, printer: &Arc<Printer>| {
            self.load(path)?;
            let item = item.map(|item| self.value_of(item)).transpose()?;
            self.attempt(path, Subject::Template, item.as_ref(), printer)?.0.map_err(refused)
        };
        Ok(match work {
            Work::Render(path, item) => {
                let printer = Arc::new(Printer::default());
                let text = render(path, item.as_ref(), &printer)?;
                [text.as_str().unwrap_or_default(), printer.names().as_str()].join("\n")
            }
            Work::Reveal(path, item, values) => {
                let printer = Arc::new(Printer::new(values.clone()));
                let result = render(path, item.as_ref(), &printer).map_err(secrets::without_reason)?;
                let content = SecretBytes(result.as_bytes().unwrap_or_default().to_vec());
                let revealed = RevealedBytes { content, forms: printer.forms() };
                serde_json::json!(revealed).to_string()
            }
            Work::Check(templates) => {
                for (path, item) in templates {
                    if item.is_some() {
                        render(path, item.as_ref(), &Arc::default()).map(drop)
                    } else {
                        self.check_here(path)
                    }?;
                }
                String::new()
            }
            Work::Parse(path) => self.parse_here(path).map(|()| String::new())?,
            Work::RenderDeclared(texts) => serde_json::json!(self.render_declared_here(texts)?).to_string(),
            Work::ParseDeclared(texts) => self.parse_declared_here(texts).map(|()| String::new())?,
            Work::Job(..) => unreachable!("a worker passes jobs to its handler"),
            Work::Names(rule) => serde_json::json!(self.evaluate_names(rule)?).to_string(),
            Work::Scan(path, role) => serde_json::json!(self.evaluate_scan(path, *role)?).to_string(),
        })
    }

    /// Has a worker perform it, if this process has workers.
    fn perform(&self, work: Work) -> Result<String, ConfError> {
        let Some(session) = &self.shared.session else { return self.perform_here(&work) };
        let node = Node { name: self.conf.node().to_owned(), subcluster: self.conf.subcluster().to_owned() };
        let task = Task { node, work };
        let paths = task.work.paths();
        if let Some((mistake, is_worth_retrying)) = paths.iter().find_map(|path| self.shared.exceeded(path)) {
            self.is_worth_retrying.set(is_worth_retrying);
            return Err(refused(mistake));
        }
        let path = paths.first().copied().unwrap_or_default();
        let result = session.run(self.shared.files, &task);
        self.is_worth_retrying.set(matches!(result, Err(WorkerError::Time(_) | WorkerError::Unavailable(_))));
        result.unwrap_or_else(|error| {
            let hint = match error {
                WorkerError::Unavailable(_) => return Err(FilesError::new(path, error).into()),
                WorkerError::Time(_) => "template_time sets that limit, in ecconfigd.toml and in boot.toml",
                WorkerError::Memory(_) => MEMORY_HINT,
                WorkerError::Stack => "put the cases into a table in vars.toml, and look them up",
                WorkerError::Crash => "run `eccfg render` on parts of the template to find the cause",
            };
            let mistake = Mistake::whole(path, error.to_string()).with_hint(hint);
            if paths.len() == 1 {
                self.shared.add_exceeded(path, mistake.clone(), self.is_worth_retrying());
            }
            Err(refused(mistake))
        })
    }

    /// Bounds the results of one node together: its caller may hold all of them, outside of any worker.
    fn count(&mut self, path: &str, bytes: usize) -> Result<(), ConfError> {
        self.rendered_bytes += bytes as u64;
        let limit = Limits::current().memory;
        if self.rendered_bytes > limit.bytes() {
            let message = format!("with this template, the templates of the node make more than {limit} of text");
            return Err(refused(Mistake::whole(path, message).with_hint(MEMORY_HINT)));
        }
        Ok(())
    }

    /// Reads the template itself.
    fn load(&self, path: &str) -> Result<(), ConfError> {
        let Some((_, name)) = path.split_once('/') else {
            return Err(refused(Mistake::whole(path, "a template belongs into a directory such as default/")));
        };
        if let Some(document) = rendered_name(name).filter(|name| DocumentKind::of_file_name(name).is_some()) {
            let message = format!("{document} is read as it is, and cannot be a template");
            return Err(refused(Mistake::whole(path, message).with_hint("nodes can have layers of their own instead")));
        }
        if !self.shared.load(path)? {
            return Err(refused(Mistake::whole(path, "there is no such file")));
        }
        Ok(())
    }

    fn evaluate(&self, path: &str, subject: Subject<'_>, item: Option<&Value>) -> Result<Value, ConfError> {
        self.attempt(path, subject, item, &Arc::default())?.0.map_err(refused)
    }

    /// Renders a template that was read, or a value of a document, and returns what it used.
    fn attempt(
        &self,
        path: &str,
        subject: Subject<'_>,
        item: Option<&Value>,
        printer: &Arc<Printer>,
    ) -> Result<(Result<Value, Mistake>, Used), ConfError> {
        let mut inputs = self.inputs.borrow_mut();
        let inputs = inputs.get_or_insert_with(|| Arc::new(Inputs::new(&self.conf, self.shared.nodes(&self.conf))));
        // Inputs are known only when the template asks for them. It is rendered again after each that was
        // missing; every attempt reads at least one more file, so this ends.
        loop {
            printer.reset();
            let scope = Scope::new(Arc::clone(inputs), Arc::clone(printer));
            let result = match self.shared.rules()? {
                Rules::Ansible => {
                    self.shared.ansible()?.evaluate(path, subject, item, &scope).map_err(|mistake| *mistake)
                }
                Rules::Basic => {
                    self.shared.engine.render(path, &scope).map(Value::from).map_err(|error| self.mistake(&error, path))
                }
            };
            let missing = scope.take_missing();
            if missing.is_empty() {
                let result = match result {
                    Ok(text) => printer.complete(path, text).map_err(|mistake| *mistake),
                    failed => failed,
                };
                return Ok((result, scope.used()));
            }
            drop(scope);
            for input in missing {
                self.add(input, Arc::make_mut(inputs))?;
            }
        }
    }

    fn add(&self, input: Input, inputs: &mut Inputs) -> Result<(), ConfError> {
        match input {
            Input::Template(name) => {
                let path = self.locate(&name)?;
                if let Some(path) = &path {
                    self.shared.load(path)?;
                }
                inputs.add_template(name, path);
            }
            Input::Document(name) => {
                let loaded = self.shared.document(&name, &self.conf)?;
                inputs.add_document(name, &loaded);
            }
            Input::Secret(name) => {
                let version = Reference::find(self.shared.files, &name)?.map(|reference| reference.version);
                inputs.secrets.insert(name, version);
            }
            Input::Layers => inputs.layers = Some(self.shared.variables(&self.conf)?),
            Input::Facts => inputs.facts = Some(self.shared.facts(self.conf.node())?),
            Input::Groups => inputs.groups = Some(self.shared.groups(&self.conf)?),
            Input::Hosts => inputs.hosts = Some(self.shared.hosts(&self.conf)?),
        }
        Ok(())
    }

    fn identities(&self, used: &Used) -> Result<Vec<Identity>, ConfError> {
        used.inputs.iter().map(|input| Ok(self.shared.identity(input, &self.conf)?)).collect()
    }

    /// The location and message of an error in the template, or in one that it includes.
    fn mistake(&self, error: &minijinja::Error, path: &str) -> Mistake {
        let cause = engine::innermost(error);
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
        let mistake = |message: String| Mistake::at(path, at, message);
        match cause.kind() {
            ErrorKind::UndefinedError if !expression.is_empty() && !expression.contains('\n') => {
                let hint = match expression.contains(['.', '[']) {
                    true => "set it in a layer of vars.toml, or write `| default(VALUE)` behind it".to_owned(),
                    false => format!("a key of vars.toml is written vars.{expression}; {SWITCH_HINT}"),
                };
                mistake(format!("{expression} is undefined")).with_hint(hint)
            }
            ErrorKind::OutOfFuel => {
                let hint = format!(
                    "the limit is {} steps of the engine, and is fixed; text counts by its length",
                    engine::FUEL
                );
                mistake("the template takes too long, or makes too much text".to_owned()).with_hint(hint)
            }
            ErrorKind::UnknownFilter | ErrorKind::UnknownTest | ErrorKind::UnknownMethod => {
                mistake(engine::message_of(cause)).with_hint(SWITCH_HINT)
            }
            _ => mistake(engine::message_of(cause)),
        }
    }
}

fn refused(mistake: Mistake) -> ConfError {
    ConfError::Refused(mistake.into())
}

#[cfg(test)]
mod tests;
