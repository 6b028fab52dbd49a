//! The filters, tests and functions of Jinja and Ansible.
//!
//! Each is a row of a table, with the names of its parameters. The engine's own filters are not used: most of them
//! differ from Jinja's in a default, a parameter or an edge.
//!
//! Invariant: an argument that a row does not name is refused, and never ignored.

mod formats;
mod functions;
mod lists;
mod network;
mod numbers;
mod patterns;
mod predicates;
mod tables;
mod texts;

use minijinja::value::{Rest, ValueOrKwargs};
use minijinja::{Environment, Value};

pub(super) use self::functions::is_function;
use super::deferred;
use super::python::{Result, defined, error, integer, pairs, printed, text};
use super::translate::INTERNAL;
use config_documents::hint::nearest;

/// A name, the parameters behind the subject, and the function. `*` takes further arguments, `**` further keywords.
pub(super) type Entry = (&'static str, &'static str, fn(&Call<'_>) -> Result);

const COLLECTIONS: [&str; 5] =
    ["ansible.builtin.", "ansible.legacy.", "ansible.utils.", "ansible.netcommon.", "community.general."];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Filter,
    Test,
    /// What translated templates call in place of the engine's operators.
    Operator,
}

impl Kind {
    fn entries(self) -> impl Iterator<Item = &'static Entry> {
        let tables: &[&[Entry]] = match self {
            Self::Filter => &[
                texts::FILTERS,
                lists::FILTERS,
                tables::FILTERS,
                numbers::FILTERS,
                patterns::FILTERS,
                formats::FILTERS,
                network::FILTERS,
            ],
            Self::Test => &[predicates::TESTS, patterns::TESTS, network::TESTS],
            Self::Operator => &[functions::OPERATORS],
        };
        tables.iter().copied().flatten()
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Test => "test",
            Self::Operator => "operator",
        }
    }

    /// The entry of a short or full name, or why there is none.
    pub(super) fn find(self, name: &str) -> std::result::Result<&'static Entry, String> {
        let short = COLLECTIONS.iter().find_map(|collection| name.strip_prefix(collection)).unwrap_or(name);
        let short = match (self, short) {
            (Self::Filter, "d") => "default",
            (Self::Filter, "e") => "escape",
            (Self::Filter, "count") => "length",
            (_, "==" | "equalto") => "eq",
            (_, "!=") => "ne",
            (_, "<" | "lessthan") => "lt",
            (_, "<=") => "le",
            (_, ">" | "greaterthan") => "gt",
            (_, ">=") => "ge",
            (_, "version_compare") => "version",
            (_, "issubset") => "subset",
            (_, "issuperset") => "superset",
            _ => short,
        };
        let unknown = || format!("the {} {name} is unknown; {}", self.word(), self.way_out(short));
        self.entries().find(|entry| entry.0 == short).ok_or_else(unknown)
    }

    fn way_out(self, name: &str) -> String {
        match name {
            "random" | "shuffle" | "random_mac" => "templates have no randomness: derive a number from the node, as in `(inventory_hostname | hash)[:8] | int(base=16) % 60`, or use secret()",
            "password_hash" | "vault" | "unvault" => "compute the value once, and read it with secret()",
            "strftime" | "to_datetime" => functions::NO_CLOCK,
            "pprint" => "use to_nice_json or to_nice_yaml",
            "attr" => "write value[NAME]",
            "json_query" => "use selectattr and map",
            "realpath" | "expanduser" | "expandvars" | "fileglob" | "exists" | "file" | "directory" | "link" => "templates read no machine: put the value into vars.yml, or into a local fact",
            _ => match nearest(name, self.entries().map(|entry| entry.0)) {
                Some(near) => return format!("did you mean {near}?"),
                None => "plugins in Python do not run here: write a macro, or put the result into vars.yml",
            },
        }
        .to_owned()
    }
}

/// Whether an entry takes an undefined subject.
pub(super) fn takes_undefined(entry: &Entry) -> bool {
    matches!(
        entry.0,
        "default"
            | "missing"
            | "mandatory"
            | "defined"
            | "undefined"
            | "none"
            | "string"
            | "mapping"
            | "number"
            | "sequence"
            | "boolean"
            | "integer"
            | "float"
            | "true"
            | "false"
            | "sameas"
    )
}

/// Registers all entries as filters of the engine, such as `test_defined`.
pub(super) fn add(environment: &mut Environment<'_>) {
    let plain = |arguments: Rest<ValueOrKwargs>| arguments.0.into_iter().map(Value::from).collect::<Vec<_>>();
    for kind in [Kind::Filter, Kind::Test, Kind::Operator] {
        for entry in kind.entries() {
            let run = if kind == Kind::Test { deferred::test } else { deferred::run };
            let filter = move |value: &Value, arguments: Rest<ValueOrKwargs>| run(entry, value, &plain(arguments));
            environment.add_filter(format!("{}_{}", kind.word(), entry.0), filter);
        }
    }
    // Nearly every expression ends in one of these, so they do without a `Call`.
    environment.add_filter("operator_required", |value: &Value| defined(value).cloned());
    environment.add_filter("operator_printed", |value: &Value| match deferred::watching(|| printed(value)) {
        (_, Some(misuse)) => Err(error(misuse.message())),
        (text, None) => text,
    });
    for entry in functions::FUNCTIONS {
        let function = move |arguments: Rest<ValueOrKwargs>| deferred::run(entry, &Value::from(()), &plain(arguments));
        environment.add_function(format!("{INTERNAL}{}", entry.0), function);
    }
    environment.add_function(format!("{INTERNAL}namespace"), minijinja::functions::namespace);
    environment.add_function(format!("{INTERNAL}range"), minijinja::functions::range);
}

/// The arguments of one call, by the names of the parameters.
pub(super) struct Call<'a> {
    /// What stands before the `|`, the `is` or the dot.
    pub value: &'a Value,
    named: Vec<(&'static str, Value)>,
    /// What `*` takes.
    rest: &'a [Value],
    /// What `**` takes.
    keywords: Vec<(Value, Value)>,
    /// All arguments as the engine has passed them.
    arguments: &'a [Value],
}

impl<'a> Call<'a> {
    /// Knows nothing of secrets. Templates call it through [`deferred`].
    pub fn run_now(entry: &Entry, value: &'a Value, arguments: &'a [Value]) -> Result {
        let (name, parameters, function) = *entry;
        if !value.is_undefined() || !takes_undefined(entry) {
            defined(value)?;
        }
        let (positional, keywords) = match arguments.split_last() {
            Some((last, before)) if last.is_kwargs() => (before, pairs(last)?),
            _ => (arguments, Vec::new()),
        };
        let parameter = |wanted: &str| parameters.split_ascii_whitespace().find(|parameter| *parameter == wanted);
        let leading = parameters.split_ascii_whitespace().take_while(|parameter| !parameter.starts_with('*'));
        let named: Vec<_> = positional.iter().cloned().zip(leading).map(|(value, name)| (name, value)).collect();
        let mut call = Call { value, rest: &positional[named.len()..], named, keywords: Vec::new(), arguments };
        let refused = |what: String| error(format!("{what}; the form is {name}({})", parameters.replace(' ', ", ")));
        if !call.rest.is_empty() && parameter("*").is_none() {
            return Err(refused("too many arguments".into()));
        }
        for (key, value) in keywords {
            match key.as_str().and_then(parameter) {
                Some(known) => call.named.push((known, value)),
                None if parameter("**").is_some() => call.keywords.push((key, value)),
                None => return Err(refused(format!("the argument {key} is not supported"))),
            }
        }
        function(&call)
    }

    pub fn subject(&self) -> Result<String> {
        text(self.value)
    }

    /// An argument, also if it is `none`.
    pub fn given(&self, name: &str) -> Option<&Value> {
        self.named.iter().find(|(parameter, _)| *parameter == name).map(|(_, value)| value)
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.given(name).filter(|value| !value.is_none())
    }

    pub fn need(&self, name: &str) -> Result<&Value> {
        defined(self.given(name).ok_or_else(|| error(format!("the argument {name} is missing")))?)
    }

    pub fn text(&self, name: &str) -> Result<String> {
        text(self.need(name)?)
    }

    pub fn text_or(&self, name: &str, default: &str) -> Result<String> {
        self.get(name).map_or_else(|| Ok(default.to_owned()), text)
    }

    pub fn integer_or(&self, name: &str, default: i64) -> Result<i64> {
        self.get(name).map_or(Ok(default), integer)
    }

    /// A negative number counts as 0.
    pub fn count_or(&self, name: &str, default: i64) -> Result<usize> {
        Ok(usize::try_from(self.integer_or(name, default)?).unwrap_or(0))
    }

    pub fn flag(&self, name: &str) -> bool {
        self.flag_or(name, false)
    }

    pub fn flag_or(&self, name: &str, default: bool) -> bool {
        self.given(name).map_or(default, Value::is_true)
    }

    pub fn keywords(&self) -> Vec<(Value, Value)> {
        self.keywords.clone()
    }
}
