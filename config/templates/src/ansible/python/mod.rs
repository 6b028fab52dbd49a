//! Values as Python has them: lists and tables that can be changed, and the text that it prints for a value.
//!
//! Invariant: an undefined value never becomes text or an empty list. Every conversion here refuses it.

pub(super) mod methods;
pub(super) mod operators;

use std::fmt;
use std::sync::{Arc, Mutex};

use indexmap::IndexMap;
use minijinja::machinery::{ast, parse_expr};
use minijinja::value::{Enumerator, Object, ObjectRepr, Tuple, ValueKind};
use minijinja::{Error, ErrorKind, Value};

use ec_wire::sync::locked;

pub(super) type Result<T = Value> = std::result::Result<T, Error>;

pub(super) fn error(message: impl ToString) -> Error {
    Error::new(ErrorKind::InvalidOperation, message.to_string())
}

#[derive(Debug)]
struct List(Mutex<Vec<Value>>);

impl Object for List {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        locked(&self.0).get(key.as_usize()?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(locked(&self.0).len())
    }
}

#[derive(Debug)]
struct Dict(Mutex<IndexMap<Value, Value>>);

impl Object for Dict {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        locked(&self.0).get(key).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(locked(&self.0).keys().cloned().collect())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(locked(&self.0).len())
    }
}

/// The value of `a if b` when `b` is false. It counts as undefined, and may be printed all the same.
#[derive(Debug)]
pub(super) struct Omitted;

impl Object for Omitted {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn is_true(self: &Arc<Self>) -> bool {
        false
    }

    fn render(self: &Arc<Self>, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}

pub(super) fn is_undefined(value: &Value) -> bool {
    value.is_undefined() || value.downcast_object_ref::<Omitted>().is_some()
}

pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

pub(super) fn is_dict(value: &Value) -> bool {
    value.kind() == ValueKind::Map
}

pub(super) fn none() -> Value {
    Value::from(())
}

pub(super) fn list(items: impl IntoIterator<Item = impl Into<Value>>) -> Value {
    Value::from_object(List(Mutex::new(items.into_iter().map(Into::into).collect())))
}

pub(super) fn try_list(items: impl IntoIterator<Item = Result>) -> Result {
    items.into_iter().collect::<Result<Vec<_>>>().map(list)
}

pub(super) fn tuple(items: impl IntoIterator<Item = impl Into<Value>>) -> Value {
    Tuple::new(items.into_iter().map(Into::into).collect()).into()
}

pub(super) fn dict(pairs: impl IntoIterator<Item = (impl Into<Value>, Value)>) -> Value {
    Value::from_object(Dict(Mutex::new(pairs.into_iter().map(|(key, value)| (key.into(), value)).collect())))
}

/// Refuses an undefined value, and returns the error that an invalid one carries.
pub(super) fn defined(value: &Value) -> Result<&Value> {
    match value.kind() {
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Invalid => {
            let carried = Value::from(vec![value.clone()]).try_iter()?.checked().find_map(Result::err);
            Err(carried.unwrap_or_else(|| error(value)))
        }
        _ => Ok(value),
    }
}

/// What a loop over the value sees.
pub(super) fn items(value: &Value) -> Result<Vec<Value>> {
    match defined(value)?.kind() {
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map | ValueKind::String => {
            value.try_iter()?.checked().collect()
        }
        _ if is_undefined(value) => Ok(Vec::new()),
        _ => Err(expected("a list", value)),
    }
}

pub(super) fn pairs(value: &Value) -> Result<Vec<(Value, Value)>> {
    if !is_dict(defined(value)?) {
        return Err(expected("a table", value));
    }
    value.try_iter()?.map(|key| value.get_item(&key).map(|entry| (key, entry))).collect()
}

/// The entries of a table, or of a list of pairs.
pub(super) fn entries(value: &Value) -> Result<Vec<(Value, Value)>> {
    let pair =
        |item: &Value| <[Value; 2]>::try_from(items(item)?).map(Into::into).map_err(|_| expected("a pair", item));
    if is_dict(value) { pairs(value) } else { items(value)?.iter().map(pair).collect() }
}

pub(super) fn integer(value: &Value) -> Result<i64> {
    defined(value)?.as_i64().ok_or_else(|| expected("a whole number", value))
}

pub(super) fn expected(what: &str, found: &Value) -> Error {
    error(format!("expected {what}, found {}", described(found)))
}

pub(super) fn described(value: &Value) -> &'static str {
    match value.kind() {
        ValueKind::String => "text",
        ValueKind::Number => "a number",
        ValueKind::Bool => "a boolean",
        ValueKind::None => "none",
        ValueKind::Seq | ValueKind::Iterable => "a list",
        ValueKind::Map => "a table",
        ValueKind::Undefined => "an undefined value",
        _ => "an object",
    }
}

/// A copy with lists and tables of its own, whose other values are replaced.
pub(super) fn copy_with(value: &Value, leaf: &dyn Fn(&Value) -> Result) -> Result {
    if is_dict(value) {
        let copied = pairs(value)?.into_iter().map(|(key, entry)| Ok((key, copy_with(&entry, leaf)?)));
        copied.collect::<Result<Vec<_>>>().map(dict)
    } else if is_list(value) && !value.is_tuple() {
        try_list(items(value)?.iter().map(|item| copy_with(item, leaf)))
    } else {
        leaf(value)
    }
}

pub(super) fn copy(value: &Value) -> Result {
    copy_with(value, &|leaf| Ok(leaf.clone()))
}

/// Python's `str`.
pub(super) fn text(value: &Value) -> Result<String> {
    value.as_str().map_or_else(|| repr(value), |text| Ok(text.to_owned()))
}

/// What `{{ value }}` prints.
pub(super) fn printed(value: &Value) -> Result {
    match value {
        _ if value.as_str().is_some() || value.is_integer() => Ok(value.clone()),
        _ if value.is_none() => Ok(Value::from("")),
        _ => text(value).map(Value::from),
    }
}

/// Python's `repr`.
pub(super) fn repr(value: &Value) -> Result<String> {
    let inner = || Ok::<_, Error>(items(value)?.iter().map(repr).collect::<Result<Vec<_>>>()?.join(", "));
    Ok(match defined(value)?.kind() {
        ValueKind::String => format!("{value:?}"),
        ValueKind::Number if !value.is_integer() => float_text(f64::try_from(value.clone())?),
        _ if value.is_tuple() => format!("({}{})", inner()?, if value.len() == Some(1) { "," } else { "" }),
        ValueKind::Seq | ValueKind::Iterable => format!("[{}]", inner()?),
        ValueKind::Map => {
            let entry = |(key, entry): &(Value, Value)| Ok(format!("{}: {}", repr(key)?, repr(entry)?));
            format!("{{{}}}", pairs(value)?.iter().map(entry).collect::<Result<Vec<_>>>()?.join(", "))
        }
        _ => value.to_string(),
    })
}

/// Rust changes to an exponent where Python does, but writes it without a sign or a leading zero.
fn float_text(number: f64) -> String {
    let text = format!("{number:?}").to_lowercase();
    match text.split_once('e') {
        Some((digits, exponent)) => format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or_default()),
        None => text,
    }
}

/// The value of a literal of Python or JSON. Nothing is computed, and no name is looked up.
pub fn literal(text: &str) -> Option<Value> {
    literal_of(&parse_expr(text).ok()?)
}

fn literal_of(expression: &ast::Expr<'_>) -> Option<Value> {
    let all = |items: &[ast::Expr<'_>]| items.iter().map(literal_of).collect::<Option<Vec<_>>>();
    match expression {
        ast::Expr::Const(constant) => Some(constant.value.clone()),
        ast::Expr::Var(variable) if variable.id == "null" => Some(none()),
        ast::Expr::UnaryOp(sign) if matches!(sign.expr, ast::Expr::Const(_)) => {
            expression.as_const().filter(Value::is_number)
        }
        ast::Expr::List(inner) => all(&inner.items).map(list),
        ast::Expr::Tuple(inner) => all(&inner.items).map(tuple),
        ast::Expr::Map(inner) => Some(dict(all(&inner.keys)?.into_iter().zip(all(&inner.values)?))),
        _ => None,
    }
}
