//! Variables that stand for a secret: `db_password: "{{ secret('db') }}"` in a `vars.yml`.
//!
//! The engine never has the value of such a variable. It has a [`Deferred`], which says how to compute the value. A filter
//! of a deferred value gives another one. Only [printing](print) computes it, and only on a node.
//!
//! Invariants:
//! * A plan and a node take the same branches, since both have the same deferred values.
//! * The hash of a deferred value covers all that its result depends on, apart from the secrets.
//! * Whatever needs the value earlier is a [`Misuse`]. It is deferred too, or it fails the rendering.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{Kwargs, Object, ObjectRepr};
use sha2::{Digest as _, Sha256};

use super::library::{Call, Entry, Kind};
use super::python::{Result, dict, error, is_dict, is_list, items, list, pairs, printed, tuple};
use crate::inputs::Scope;
use crate::secrets::{Binary, MARKER, Printer};

/// Tests whose answer is the same for all values of a type.
const TYPE_TESTS: [&str; 9] =
    ["none", "boolean", "number", "integer", "float", "string", "mapping", "sequence", "iterable"];

/// Filters that compare the items of lists with each other.
const SET_FILTERS: [&str; 5] = ["unique", "union", "intersect", "difference", "symmetric_difference"];

/// A value that is computed from secrets when it is printed.
#[derive(Debug)]
pub(super) struct Deferred {
    recipe: Recipe,
    /// The names of its secrets.
    secrets: BTreeSet<String>,
    hash: Vec<u8>,
}

#[derive(Debug)]
enum Recipe {
    Secret(String),
    /// Texts and deferred values in a row.
    Joined(Vec<Value>),
    /// A filter, an operator or a method, with its subject and its arguments.
    Call(Entry, Vec<Value>),
}

/// What the engine or the library has tried to do with a deferred value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Misuse {
    Read,
    Decided,
}

impl Misuse {
    pub fn message(self) -> &'static str {
        match self {
            Self::Read => {
                "a variable with a secret can only be printed, with filters and `~`; it cannot be printed by a macro or \
                 in a set, call or filter block, be part of a file name, or share its braces with secret()"
            }
            Self::Decided => "a variable with a secret cannot be part of a condition; only `is defined` can test it",
        }
    }
}

thread_local! {
    /// The engine's hooks for text and truth cannot fail. They leave their misuse here, for [`watching`].
    static MISUSE: Cell<Option<Misuse>> = const { Cell::new(None) };
}

/// Does some work, and returns the worst misuse in it.
pub(super) fn watching<T>(work: impl FnOnce() -> T) -> (T, Option<Misuse>) {
    let outer = MISUSE.take();
    let result = work();
    (result, MISUSE.replace(outer))
}

fn note(misuse: Misuse) {
    MISUSE.set(MISUSE.get().max(Some(misuse)));
}

impl Object for Deferred {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        // A text has no attributes.
        if !self.is_text() || key.as_str().is_none() {
            note(Misuse::Read);
        }
        None
    }

    fn is_true(self: &Arc<Self>) -> bool {
        note(Misuse::Decided);
        true
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        note(Misuse::Read);
        f.write_str("<secret>")
    }
}

impl Deferred {
    pub fn secret(name: &str) -> Value {
        let hash = Sha256::digest(format!("secret {name}")).to_vec();
        Value::from_object(Self { recipe: Recipe::Secret(name.to_owned()), secrets: [name.to_owned()].into(), hash })
    }

    pub fn of(value: &Value) -> Option<&Self> {
        value.downcast_object_ref()
    }

    /// Returns the value of a variable whose text has a marker for each of the `shown` values. A list or a table that
    /// stands alone keeps its type, as in Ansible.
    pub fn joined(text: &str, shown: &[Value]) -> Result {
        if let ([alone], MARKER) = (shown, text) {
            return Ok(alone.clone());
        }
        let mut texts = text.split(MARKER);
        let mut parts = Vec::from_iter(texts.next().map(Value::from));
        if texts.clone().count() != shown.len() {
            return Err(error(Misuse::Read.message()));
        }
        for (value, text) in shown.iter().zip(texts) {
            parts.extend([as_deferred(value)?, Value::from(text)]);
        }
        Self::made("joined", &parts, Recipe::Joined)
    }

    fn call(entry: &Entry, subject: &Value, arguments: &[Value]) -> Result {
        let inputs = [std::slice::from_ref(subject), arguments].concat();
        Self::made(&format!("{}({})", entry.0, entry.1), &inputs, |inputs| Recipe::Call(*entry, inputs))
    }

    fn made(operation: &str, inputs: &[Value], recipe: impl FnOnce(Vec<Value>) -> Recipe) -> Result {
        // The template may change a list later.
        let inputs = inputs.iter().map(snapshot).collect::<Result<Vec<_>>>()?;
        let mut summary = Summary { hash: Sha256::new_with_prefix(operation), secrets: BTreeSet::new() };
        inputs.iter().try_for_each(|input| summary.add(input))?;
        if summary.secrets.is_empty() {
            return Err(error(Misuse::Read.message()));
        }
        let hash = summary.hash.finalize().to_vec();
        Ok(Value::from_object(Self { recipe: recipe(inputs), secrets: summary.secrets, hash }))
    }

    fn is_text(&self) -> bool {
        !matches!(self.recipe, Recipe::Call(..))
    }

    /// Returns a value of the same type, unless the type depends on a secret.
    fn sample(&self) -> Option<Value> {
        let Recipe::Call(entry, inputs) = &self.recipe else { return Some(Value::from("")) };
        let [subject] = inputs.as_slice() else { return None };
        if !Self::of(subject)?.is_text() {
            return None;
        }
        match entry.0 {
            "int" => Some(Value::from(0)),
            "float" => Some(Value::from(0.0)),
            "bool" => Some(Value::from(false)),
            _ => None,
        }
    }

    fn compute(&self, printer: &Printer) -> Result {
        let computed = |input: &Value| {
            rebuilt(input, &|leaf| Self::of(leaf).map_or_else(|| Ok(leaf.clone()), |inner| inner.compute(printer)))
        };
        match &self.recipe {
            Recipe::Secret(name) => printer.value(name),
            Recipe::Joined(parts) => {
                let texts = parts.iter().map(|part| Ok(printed(&computed(part)?)?.to_string()));
                texts.collect::<Result<String>>().map(Value::from)
            }
            Recipe::Call(entry, inputs) => {
                let inputs = inputs.iter().map(computed).collect::<Result<Vec<_>>>()?;
                Call::run_now(entry, &inputs[0], &inputs[1..])
            }
        }
    }
}

/// Runs a filter, an operator, a method or a function, or defers it if it needs the value of a secret.
pub(super) fn run(entry: &Entry, subject: &Value, arguments: &[Value]) -> Result {
    if Deferred::of(subject).is_some() {
        return match entry.0 {
            // Whether a macro has got its argument.
            "missing" => Ok(false.into()),
            "ternary" => Err(error(Misuse::Decided.message())),
            _ => Deferred::call(entry, subject, arguments),
        };
    }
    if SET_FILTERS.contains(&entry.0) && (has_deferred_item(subject) || arguments.iter().any(has_deferred_item)) {
        return Deferred::call(entry, subject, arguments);
    }
    // Many filters only move a value, such as `default` and `combine`.
    match watching(|| Call::run_now(entry, subject, arguments)) {
        (_, Some(Misuse::Decided)) => Err(error(Misuse::Decided.message())),
        (Ok(_), Some(Misuse::Read)) => Deferred::call(entry, subject, arguments),
        (Err(_), _) if has_deferred(arguments) => Deferred::call(entry, subject, arguments),
        (result, _) => result,
    }
}

/// Runs a test, unless the value of a secret would decide it.
pub(super) fn test(entry: &Entry, subject: &Value, arguments: &[Value]) -> Result {
    match Deferred::of(subject) {
        None if !has_deferred(arguments) => Call::run_now(entry, subject, arguments),
        Some(_) if matches!(entry.0, "defined" | "undefined") => Call::run_now(entry, subject, arguments),
        Some(deferred) if TYPE_TESTS.contains(&entry.0) => {
            let sample = deferred.sample().ok_or_else(|| error(Misuse::Decided.message()))?;
            Call::run_now(entry, &sample, arguments)
        }
        _ => Err(error(Misuse::Decided.message())),
    }
}

/// Python's `==`. It is a misuse if the answer depends on a secret, however deep that is in a list or a table.
pub(super) fn equal(left: &Value, right: &Value) -> bool {
    let is_equal = left == right;
    if !is_equal && may_become_equal(left, right) {
        note(Misuse::Decided);
    }
    is_equal
}

/// Whether two values are equal apart from the deferred values in them.
fn may_become_equal(left: &Value, right: &Value) -> bool {
    if Deferred::of(left).is_some() || Deferred::of(right).is_some() {
        return true;
    }
    if is_dict(left) && is_dict(right) {
        // Key by key: the entries of `hostvars` are evaluated when they are read.
        let matches_at = |key: &Value| match (left.get_item(key), right.get_item(key)) {
            (Ok(one), Ok(other)) => !other.is_undefined() && may_become_equal(&one, &other),
            _ => false,
        };
        return left.len() == right.len() && items(left).is_ok_and(|keys| keys.iter().all(matches_at));
    }
    if is_list(left) && is_list(right) && left.is_tuple() == right.is_tuple() {
        let (Ok(left), Ok(right)) = (items(left), items(right)) else { return false };
        return left.len() == right.len() && left.iter().zip(&right).all(|(one, other)| may_become_equal(one, other));
    }
    left == right
}

fn has_deferred(values: &[Value]) -> bool {
    values.iter().any(|value| Deferred::of(value).is_some())
}

fn has_deferred_item(value: &Value) -> bool {
    is_list(value) && items(value).is_ok_and(|items| has_deferred(&items))
}

/// Returns what a template prints for a value that is or contains a deferred one: text with the printer's markers.
pub(super) fn print(value: &Value, scope: &Scope) -> Result<String> {
    let value = as_deferred(value)?;
    let deferred = Deferred::of(&value).expect("it was just deferred");
    let printer = &scope.printer;
    let marker = match &deferred.recipe {
        // A preview then shows the text around the secret.
        Recipe::Joined(parts) => {
            let print_part = |part: &Value| part.as_str().map_or_else(|| print(part, scope), |text| Ok(text.into()));
            return parts.iter().map(print_part).collect();
        }
        _ if printer.has_values() => match deferred.compute(printer)? {
            binary if binary.downcast_object_ref::<Binary>().is_some() => printer.print(&binary),
            result => printer.print(&printed(&result)?.to_string().into()),
        },
        recipe => {
            let versioned = |name: &String| Ok(format!("{name}@{}", scope.secret_version(name)?));
            let versions = deferred.secrets.iter().map(versioned).collect::<Result<Vec<_>>>()?;
            let is_plain = matches!(recipe, Recipe::Secret(_));
            printer.variable_placeholder(&versions, (!is_plain).then_some(&deferred.hash))
        }
    };
    Ok(marker.to_string())
}

/// Returns a deferred value as it is, and the deferred text of a list or a table that contains one.
fn as_deferred(value: &Value) -> Result {
    if Deferred::of(value).is_some() {
        return Ok(value.clone());
    }
    Deferred::call(Kind::Filter.find("string").map_err(error)?, value, &[])
}

/// Returns a copy that shares no list and no table with the original.
pub(super) fn snapshot(value: &Value) -> Result {
    rebuilt(value, &|leaf| Ok(leaf.clone()))
}

/// Like [`copy_with`](super::python::copy_with), but also for tuples and keyword arguments.
fn rebuilt(value: &Value, leaf: &dyn Fn(&Value) -> Result) -> Result {
    if is_dict(value) {
        let entries = pairs(value)?.into_iter().map(|(key, entry)| Ok((rebuilt(&key, leaf)?, rebuilt(&entry, leaf)?)));
        let entries = entries.collect::<Result<Vec<_>>>()?;
        if value.is_kwargs() {
            return Ok(entries.into_iter().map(|(key, entry)| (key.to_string(), entry)).collect::<Kwargs>().into());
        }
        Ok(dict(entries))
    } else if is_list(value) {
        let items = items(value)?.iter().map(|item| rebuilt(item, leaf)).collect::<Result<Vec<_>>>()?;
        Ok(if value.is_tuple() { tuple(items) } else { list(items) })
    } else {
        leaf(value)
    }
}

/// The hash and the secrets of some inputs. Each part has its kind and its length, so different inputs never look alike.
struct Summary {
    hash: Sha256,
    secrets: BTreeSet<String>,
}

impl Summary {
    fn add(&mut self, value: &Value) -> Result<()> {
        if let Some(deferred) = Deferred::of(value) {
            self.secrets.extend(deferred.secrets.iter().cloned());
            self.hash.update("deferred:");
            self.hash.update(&deferred.hash);
            return Ok(());
        }
        let variant = [value.is_tuple(), value.is_kwargs(), value.is_safe(), value.is_integer()];
        self.hash.update(format!("{} {variant:?} ", value.kind()));
        let inner = if is_dict(value) {
            pairs(value)?.into_iter().flat_map(<[Value; 2]>::from).collect()
        } else if is_list(value) {
            items(value)?
        } else {
            let text = value.to_string();
            self.hash.update(format!("{}:{text}", text.len()));
            return Ok(());
        };
        self.hash.update(format!("{}:", inner.len()));
        inner.iter().try_for_each(|item| self.add(item))
    }
}
