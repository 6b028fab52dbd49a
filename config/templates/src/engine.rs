//! The template engine with the basic rules, set up once for all templates and nodes of a tree.
//!
//! A template is compiled once, under its path with a `/` in front: `/default/nginx/nginx.conf.j2`. What an
//! included name means depends on the node, so it is replaced by such a path whenever it is used. Names
//! without the `/` are those that no layer has.

use std::borrow::Cow;
use std::collections::HashMap;
use std::error::Error as _;
use std::sync::{Arc, LazyLock, Mutex};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Rest;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};

use super::inputs::Scope;
use super::{filters, secrets};
use ec_wire::sync::locked;

/// What one template may cost: instructions, and 64 bytes of data each. A loop over 10,240 addresses with all
/// their settings takes a third of it.
pub(super) const FUEL: u64 = 3_000_000;
/// Includes and macros within each other: an include counts 10, a macro 4. This is the most that the engine allows.
pub(super) const MAX_RECURSION: usize = 500;

/// Texts by path. The environment's loader needs them, too.
pub(super) type Texts = Arc<Mutex<HashMap<String, Arc<str>>>>;
/// The variables of the rendering in progress. Functions and included templates need them, too.
type Current = Arc<Mutex<Option<Arc<Scope>>>>;

pub(super) struct Engine {
    environment: Environment<'static>,
    current: Current,
    pub texts: Texts,
}

impl Engine {
    pub(super) fn new() -> Self {
        let (current, texts) = (Current::default(), Texts::default());
        let mut environment = Environment::new();
        // Ansible's rules.
        let syntax = SyntaxConfig::builder().trim_blocks(true).keep_trailing_newline(true).build();
        environment.set_syntax(syntax.expect("the delimiters are Jinja's own"));
        // Configuration files are not HTML, and a name such as `page.html.j2` does not change that.
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_fuel(Some(FUEL));
        environment.set_recursion_limit(MAX_RECURSION);
        // It prints the node's variables without asking for one, and the engine's own state.
        environment.remove_global("debug");
        add_functions(&mut environment, &current);
        filters::add(&mut environment);
        let scope = Arc::clone(&current);
        environment.set_path_join_callback(move |name, parent| path_of(&scope, name, parent));
        let loaded = Arc::clone(&texts);
        environment.set_loader(move |name| {
            let text = name.strip_prefix('/').and_then(|path| locked(&loaded).get(path).cloned());
            Ok(text.map(|text| text.to_string()))
        });
        Self { environment, current, texts }
    }

    /// Adds the text of a template. A path must always have the same one.
    pub(super) fn add(&self, path: &str, text: String) {
        locked(&self.texts).insert(path.to_owned(), text.into());
    }

    pub(super) fn text(&self, path: &str) -> Option<Arc<str>> {
        locked(&self.texts).get(path).cloned()
    }

    /// Why there is no filter of this name, which has only letters, digits and dots.
    pub(super) fn filter_error(&self, name: &str) -> Option<String> {
        let known = self.environment.render_str(&format!("{{% if {name:?} is filter %}}yes{{% endif %}}"), ());
        known.is_ok_and(|answer| answer.is_empty()).then(|| format!("filter {name} is unknown; {}", super::SWITCH_HINT))
    }

    pub(super) fn parse(&self, path: &str) -> Result<(), Error> {
        self.environment.get_template(&format!("/{path}")).map(drop)
    }

    pub(super) fn render(&self, path: &str, scope: &Arc<Scope>) -> Result<String, Error> {
        *locked(&self.current) = Some(Arc::clone(scope));
        let template = self.environment.get_template(&format!("/{path}"));
        let result = template.and_then(|template| template.render(Value::from_dyn_object(Arc::clone(scope))));
        *locked(&self.current) = None;
        result
    }
}

fn add_functions(environment: &mut Environment<'_>, current: &Current) {
    for (name, function) in secrets::FUNCTIONS {
        let current = Arc::clone(current);
        environment.add_function(name, move |arguments: Rest<Value>| {
            let printer = locked(&current).as_ref().map(|scope| Arc::clone(&scope.printer));
            function(&printer.unwrap_or_default(), &arguments.0)
        });
    }
    let current = Arc::clone(current);
    environment.add_function("document", move |file: String| match locked(&current).clone() {
        Some(scope) => scope.document(&file),
        None => Err(Error::new(ErrorKind::InvalidOperation, "nothing is being rendered")),
    });
    environment.add_function("secret", |_name: Option<Value>| -> Result<String, Error> {
        Err(Error::new(ErrorKind::InvalidOperation, secrets::MISPLACED))
    });
}

/// The compiled template that a name means for the present node in the template `parent`.
fn path_of<'n>(current: &Current, name: &'n str, parent: &'n str) -> Cow<'n, str> {
    let parent = parent.strip_prefix('/').and_then(|path| path.split_once('/')).map_or("", |(_, name)| name);
    let name = joined(name, parent);
    let scope = locked(current).clone();
    let path = scope.and_then(|scope| scope.template(&name)).map(|path| format!("/{path}"));
    path.unwrap_or(name).into()
}

/// The name of an included template: relative to the directory of the one that includes it, or with a leading
/// `/` to that of the layers. A name never leaves the layers.
pub(super) fn joined(name: &str, parent: &str) -> String {
    let directory =
        if name.starts_with('/') { "" } else { parent.rsplit_once('/').map_or("", |(directory, _)| directory) };
    let mut parts: Vec<&str> = Vec::new();
    for part in directory.split('/').chain(name.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// An include wraps the error of the included template.
pub(super) fn innermost(mut error: &Error) -> &Error {
    while let Some(inner) = error.source().and_then(|inner| inner.downcast_ref::<Error>())
        && inner.line().is_some()
    {
        error = inner;
    }
    error
}

/// The message of an error, with the limit if it is about recursion.
pub(super) fn message_of(error: &Error) -> String {
    // This error has no kind of its own, so it is compared with the engine's message for an example.
    static RECURSION: LazyLock<Option<Error>> = LazyLock::new(|| {
        let mut environment = Environment::empty();
        environment.set_recursion_limit(1);
        environment.render_str("{% with %}{% with %}{% endwith %}{% endwith %}", ()).err()
    });
    if RECURSION.as_ref().is_some_and(|example| example.detail() == error.detail()) {
        return "recursion limit exceeded: at most about 40 includes or 80 macros can be within each other".to_owned();
    }
    error.detail().map_or_else(|| error.kind().to_string(), str::to_owned)
}
