//! Renders by the rules of ansible-core 2.18.
//!
//! A template is [translated](translate) once. The engine runs the translation with the filters of [`library`] and the
//! values of [`python`], and gets its variables from [`scope`].
//!
//! Invariant: what cannot give Ansible's result is refused. Non-goals: lookups, randomness and the clock. The engine
//! counts no steps here, so only a worker bounds the time.

pub(super) mod confined;
mod deferred;
mod library;
mod python;
mod roles;
mod scope;
mod source;
mod translate;
pub(super) mod variables;
pub mod yaml;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Rest;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};

use self::deferred::{Deferred, Misuse};
pub use self::roles::ROLES_KEY;
pub(super) use self::scope::{Source, sources_of};
pub(super) use self::source::Snippet;
pub(super) use self::translate::Mentions;
use self::translate::{Form, INTERNAL, Translation};
use super::engine::{MAX_RECURSION, Texts, innermost, joined, message_of};
use super::inputs::Scope;
use super::{Edition, secrets};
use config_documents::Mistake;
use ec_wire::sync::locked;

/// The engine for all templates and nodes of a tree.
#[derive(Clone)]
pub(super) struct Engine {
    environment: Arc<Environment<'static>>,
    store: Arc<Store>,
    edition: Edition,
}

/// What the engine's callbacks need, too.
struct Store {
    texts: Texts,
    /// By their names in the engine: the form, a newline, and the path or the text itself.
    translations: Mutex<HashMap<String, Arc<Translation>>>,
    current: Mutex<Option<Arc<Rendering>>>,
}

impl Store {
    fn translate(&self, id: &str, text: &str, form: Form<'_>) -> (String, Arc<Translation>) {
        let name = format!("{form:?}\n{id}");
        let mut all = locked(&self.translations);
        let translation = all.entry(name.clone()).or_insert_with(|| Arc::new(Translation::new(text, form)));
        (name, Arc::clone(translation))
    }

    fn text(&self, path: &str) -> Arc<str> {
        locked(&self.texts).get(path).cloned().unwrap_or_default()
    }

    fn current(&self) -> Arc<Rendering> {
        locked(&self.current).clone().expect("the engine calls back only while it renders")
    }

    /// The engine's name of the file that `parent` includes. No translation has an empty name.
    fn included(&self, name: &str, parent: &str) -> String {
        let rendering = self.current();
        let found =
            candidates(name, id_of(parent), &rendering.path).iter().find_map(|name| rendering.inputs.template(name));
        let top = self.text(&rendering.path);
        found
            .map(|path| self.translate(&path, &self.text(&path), Form::Included(source::header_of(&top))).0)
            .unwrap_or_default()
    }
}

/// The header of a template, and the syntax that it sets.
pub(super) fn header_and_syntax(text: &str) -> (&str, SyntaxConfig) {
    let header = source::header_of(text);
    (header, source::Options::parse(header).unwrap_or_default().syntax)
}

/// Why there is no filter of this name.
pub(super) fn filter_error(name: &str) -> Option<String> {
    library::Kind::Filter.find(name).err()
}

fn id_of(name: &str) -> &str {
    name.split_once('\n').map_or(name, |(_, id)| id)
}

fn without_layer(path: &str) -> &str {
    path.split_once('/').map_or(path, |(_, name)| name)
}

/// The names in the layers that an included name may mean, in their order. `parent` is the path of the file that
/// includes it, and `top` that of the template.
pub(super) fn candidates(name: &str, parent: &str, top: &str) -> Vec<String> {
    let (parent, top) = (without_layer(parent), without_layer(top));
    let role = parent.split_inclusive('/').next().unwrap_or_default();
    let beside_top = if top.starts_with(role) { top } else { parent };
    let mut names =
        vec![joined(name, beside_top), joined(name, parent), joined(name.trim_start_matches("templates/"), role)];
    if !name.starts_with("..") {
        names.insert(0, joined(name, role));
    }
    names.dedup();
    names
}

impl Mentions {
    pub(super) fn of_template(text: &str) -> Self {
        let mut mentions = Translation::new(text, Form::Template).mentions;
        if !source::header_of(text).is_empty() {
            // In an included file, that line is no header.
            mentions.add_names(Translation::new(text, Form::Included("")).mentions);
        }
        mentions
    }

    /// Returns the names that any edition can look up.
    pub(super) fn of_value(snippet: &Snippet) -> Self {
        let mut mentions = Translation::new(&snippet.text, Form::Value { obeys_header: false }).mentions;
        if !source::header_of(&snippet.text).is_empty() {
            mentions.add_names(Translation::new(&snippet.text, Form::Value { obeys_header: true }).mentions);
        }
        mentions
    }

    pub(super) fn of_expression(snippet: &Snippet) -> Self {
        Translation::new(&snippet.text, Form::Expression).mentions
    }

    fn add_names(&mut self, other: Self) {
        self.variables.extend(other.variables);
        self.templates.extend(other.templates);
        self.documents.extend(other.documents);
    }
}

/// What to evaluate.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    Template,
    Text(&'a Snippet),
    Expression(&'a Snippet),
    /// A text of `services.toml`, which is [`confined`].
    Declared(&'a Snippet),
}

impl Engine {
    pub fn new(texts: Texts, edition: Edition) -> Self {
        let store = Arc::new(Store { texts, translations: Mutex::default(), current: Mutex::default() });
        let mut environment = Environment::empty();
        environment.set_debug(false);
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_undefined_behavior(UndefinedBehavior::Chainable);
        environment.set_recursion_limit(MAX_RECURSION);
        environment.set_unknown_method_callback(python::methods::call);
        library::add(&mut environment);
        for (name, function) in secrets::FUNCTIONS {
            let shared = Arc::clone(&store);
            environment.add_function(format!("{INTERNAL}{name}"), move |arguments: Rest<Value>| {
                function(&shared.current().inputs.printer, &arguments.0)
            });
        }
        let shared = Arc::clone(&store);
        environment
            .add_function(format!("{INTERNAL}document"), move |name: &str| shared.current().inputs.document(name));
        let shared = Arc::clone(&store);
        environment.add_function(format!("{INTERNAL}result"), move |value: &Value| {
            if Deferred::of(value).is_some() {
                return Err(python::error(Misuse::Decided.message()));
            }
            python::copy(value).map(|value| *locked(&shared.current().result) = value)
        });
        environment.add_function(format!("{INTERNAL}deferred"), |name: &str| Deferred::secret(name));
        let shared = Arc::clone(&store);
        environment.add_filter("operator_shown", move |value: &Value| {
            match deferred::watching(|| python::printed(value)) {
                (Ok(_), Some(_)) => shared.current().show_secret(value),
                (text, _) => text,
            }
        });
        let shared = Arc::clone(&store);
        environment.set_path_join_callback(move |name, parent| shared.included(name, parent).into());
        let shared = Arc::clone(&store);
        environment.set_loader(move |name| Ok(locked(&shared.translations).get(name).map(|found| found.code.clone())));
        Self { environment: Arc::new(environment), store, edition }
    }

    /// Checks the syntax of the template at `path`.
    pub fn parse(&self, path: &str) -> Result<(), Box<Mistake>> {
        let (_, translation) = self.store.translate(path, &self.store.text(path), Form::Template);
        match translation.mistake() {
            Some((at, message)) => Err(Mistake::at(path, at, message).into()),
            None => Ok(()),
        }
    }

    /// Checks the syntax of a value of a document.
    pub fn parse_value(&self, snippet: &Snippet) -> Result<(), Box<Mistake>> {
        let form = Form::Value { obeys_header: self.edition >= Edition::Third };
        match self.store.translate(&snippet.text, &snippet.text, form).1.mistake() {
            Some((_, message)) => Err(snippet.mistake(message).into()),
            None => Ok(()),
        }
    }

    /// Evaluates the template at `path`, or something on behalf of that file.
    pub fn evaluate(
        &self,
        path: &str,
        subject: Subject<'_>,
        item: Option<&Value>,
        inputs: &Arc<Scope>,
    ) -> Result<Value, Box<Mistake>> {
        let rendering = Arc::new(Rendering {
            engine: self.clone(),
            inputs: Arc::clone(inputs),
            path: path.to_owned(),
            item: item.cloned(),
            is_template: matches!(subject, Subject::Template),
            is_confined: matches!(subject, Subject::Declared(_)),
            shown: Mutex::default(),
            memory: Mutex::default(),
            result: Mutex::default(),
        });
        *locked(&self.store.current) = Some(Arc::clone(&rendering));
        let result = rendering.run(subject, None);
        *locked(&self.store.current) = None;
        let (printed, translation) = result.map_err(|failure| failure.mistake)?;
        let text = translation.complete(printed);
        Ok(if matches!(subject, Subject::Expression(_)) { locked(&rendering.result).clone() } else { text.into() })
    }
}

/// One evaluation, with all the variables that it evaluates in turn.
struct Rendering {
    engine: Engine,
    inputs: Arc<Scope>,
    path: String,
    item: Option<Value>,
    /// False for a file name and a condition, which may print no secret.
    is_template: bool,
    /// It and its variables see only what [`confined`] allows.
    is_confined: bool,
    /// For each variable that is being evaluated, the values with secrets that it has printed.
    shown: Mutex<Vec<Vec<Value>>>,
    memory: Mutex<scope::Memory>,
    /// That of an expression.
    result: Mutex<Value>,
}

impl fmt::Debug for Rendering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)
    }
}

struct Failure {
    mistake: Box<Mistake>,
    is_undefined: bool,
}

impl Rendering {
    /// Renders with the variables of the own node, or of another one. The text is not [complete](Translation::complete) yet.
    fn run(
        self: &Arc<Self>,
        subject: Subject<'_>,
        host: Option<Arc<variables::Host>>,
    ) -> Result<(String, Arc<Translation>), Failure> {
        let Engine { environment, store, edition } = &self.engine;
        let obeys_header = *edition >= Edition::Third;
        let (name, translation) = match subject {
            Subject::Template => store.translate(&self.path, &store.text(&self.path), Form::Template),
            Subject::Text(snippet) | Subject::Declared(snippet) => {
                store.translate(&snippet.text, &snippet.text, Form::Value { obeys_header })
            }
            Subject::Expression(snippet) => store.translate(&snippet.text, &snippet.text, Form::Expression),
        };
        let render = || environment.get_template(&name)?.render(scope::root(self, host));
        match deferred::watching(render) {
            (Ok(text), None) => Ok((text, translation)),
            (Ok(_), Some(misuse)) => {
                let mistake = match subject {
                    Subject::Template => Mistake::whole(&self.path, misuse.message()),
                    Subject::Text(snippet) | Subject::Expression(snippet) | Subject::Declared(snippet) => {
                        snippet.mistake(misuse.message())
                    }
                };
                Err(Failure { mistake: mistake.into(), is_undefined: false })
            }
            (Err(error), _) => {
                let cause = innermost(&error);
                let mistake = self.mistake(cause, cause.name().unwrap_or(&name), subject).into();
                Err(Failure { mistake, is_undefined: cause.kind() == ErrorKind::UndefinedError })
            }
        }
    }

    /// Returns the marker for a printed value that is or contains a deferred one.
    fn show_secret(&self, value: &Value) -> Result<Value, Error> {
        // Before the lock is taken: a copy may evaluate further variables.
        let value = deferred::snapshot(value)?;
        if let Some(of_variable) = locked(&self.shown).last_mut() {
            of_variable.push(value);
            return Ok(secrets::MARKER.into());
        }
        if self.is_confined {
            return Err(python::error(confined::NO_SECRET));
        }
        if !self.is_template {
            return Err(python::error(Misuse::Read.message()));
        }
        deferred::print(&value, &self.inputs).map(Value::from)
    }

    fn mistake(&self, error: &Error, name: &str, subject: Subject<'_>) -> Mistake {
        let translation = locked(&self.engine.store.translations).get(name).cloned().unwrap_or_default();
        let (at, expression) = translation.locate(error);
        if let Some(cause) = locked(&self.memory).cause_of(error, expression) {
            return cause;
        }
        let mistake = |message: String| match subject {
            Subject::Template => Mistake::at(id_of(name), at, message),
            Subject::Text(snippet) | Subject::Expression(snippet) | Subject::Declared(snippet) => {
                snippet.mistake(message)
            }
        };
        let expression = expression.split_whitespace().collect::<Vec<_>>().join(" ");
        match error.kind() {
            ErrorKind::UndefinedError => {
                let part = if expression.contains([' ', '|', '(']) { "a value in " } else { "" };
                mistake(format!("{part}{expression} is undefined")).with_hint(scope::hint_for(&expression))
            }
            ErrorKind::TemplateNotFound => mistake(format!("no layer of this node has the template {expression}")),
            _ => mistake(message_of(error)),
        }
    }
}
