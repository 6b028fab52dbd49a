//! The tests behind `is`.

use std::cmp::Ordering;

use minijinja::Value;
use minijinja::value::ValueKind;

use super::super::deferred::equal;
use super::super::python::operators::{compare, contains, is_number, remainder};
use super::super::python::{Result, error, is_dict, is_list, is_undefined, items, list};
use super::{Call, Entry, patterns};

pub(super) const TESTS: &[Entry] = &[
    ("defined", "", |call| Ok((!is_undefined(call.value)).into())),
    ("undefined", "", |call| Ok(is_undefined(call.value).into())),
    ("none", "", |call| Ok(call.value.is_none().into())),
    ("boolean", "", |call| Ok((call.value.kind() == ValueKind::Bool).into())),
    ("true", "", |call| is_same(call.value, &true.into())),
    ("false", "", |call| is_same(call.value, &false.into())),
    ("sameas", "other", |call| is_same(call.value, call.need("other")?)),
    ("number", "", |call| Ok(is_number(call.value).into())),
    ("integer", "", |call| Ok(call.value.is_integer().into())),
    ("float", "", |call| Ok((call.value.is_number() && !call.value.is_integer()).into())),
    ("string", "", |call| Ok(call.value.as_str().is_some().into())),
    ("mapping", "", |call| Ok(is_dict(call.value).into())),
    ("sequence", "", is_iterable),
    ("iterable", "", is_iterable),
    ("lower", "", |call| has_case(call, char::is_lowercase, char::is_uppercase)),
    ("upper", "", |call| has_case(call, char::is_uppercase, char::is_lowercase)),
    ("odd", "", |call| Ok(remainder(call.value, &2.into())?.is_true().into())),
    ("even", "", |call| Ok((!remainder(call.value, &2.into())?.is_true()).into())),
    ("divisibleby", "num", |call| Ok((!remainder(call.value, call.need("num")?)?.is_true()).into())),
    ("eq", "b", |call| Ok(equal(call.value, call.need("b")?).into())),
    ("ne", "b", |call| Ok((!equal(call.value, call.need("b")?)).into())),
    ("lt", "b", |call| Ok(compare(call.value, call.need("b")?)?.is_lt().into())),
    ("le", "b", |call| Ok(compare(call.value, call.need("b")?)?.is_le().into())),
    ("gt", "b", |call| Ok(compare(call.value, call.need("b")?)?.is_gt().into())),
    ("ge", "b", |call| Ok(compare(call.value, call.need("b")?)?.is_ge().into())),
    ("in", "seq", |call| contains(call.need("seq")?, call.value).map(Value::from)),
    ("contains", "value", |call| contains(call.value, call.need("value")?).map(Value::from)),
    ("subset", "b", |call| is_subset(call.value, call.need("b")?)),
    ("superset", "b", |call| is_subset(call.need("b")?, call.value)),
    ("any", "", |call| Ok(items(call.value)?.iter().any(Value::is_true).into())),
    ("all", "", |call| Ok(items(call.value)?.iter().all(Value::is_true).into())),
    ("truthy", "convert_bool", |call| Ok(is_truthy(call).into())),
    ("falsy", "convert_bool", |call| Ok((!is_truthy(call)).into())),
    ("abs", "", |call| Ok(call.subject()?.starts_with('/').into())),
    ("startingwith", "part", |call| Ok(call.subject()?.starts_with(&call.text("part")?).into())),
    ("endingwith", "part", |call| Ok(call.subject()?.ends_with(&call.text("part")?).into())),
    ("version", "version operator strict version_type", version),
];

fn is_same(one: &Value, other: &Value) -> Result {
    Ok(minijinja::tests::is_sameas(one, other).into())
}

fn is_iterable(call: &Call<'_>) -> Result {
    Ok((is_list(call.value) || is_dict(call.value) || call.value.as_str().is_some()).into())
}

fn has_case(call: &Call<'_>, wanted: fn(char) -> bool, other: fn(char) -> bool) -> Result {
    call.subject().map(|text| (text.contains(wanted) && !text.contains(other)).into())
}

fn is_subset(part: &Value, whole: &Value) -> Result {
    let whole = items(whole)?;
    Ok(items(part)?.iter().all(|item| whole.iter().any(|other| equal(item, other))).into())
}

fn is_truthy(call: &Call<'_>) -> bool {
    let is_no = |word: &str| ["n", "no", "off", "0", "false", "f"].contains(&word.trim().to_lowercase().as_str());
    call.value.is_true() && !(call.flag("convert_bool") && call.value.as_str().is_some_and(is_no))
}

fn version(call: &Call<'_>) -> Result {
    let is_loose = !call.flag("strict") && call.text_or("version_type", "loose")? == "loose";
    let holds = match call.text_or("operator", "eq")?.as_str() {
        "==" | "=" | "eq" => Ordering::is_eq,
        "!=" | "<>" | "ne" => Ordering::is_ne,
        "<" | "lt" => Ordering::is_lt,
        "<=" | "le" => Ordering::is_le,
        ">" | "gt" => Ordering::is_gt,
        ">=" | "ge" => Ordering::is_ge,
        _ => return Err(error("the operator is one of ==, !=, <, <=, > and >=")),
    };
    let order = compare(&parts(&call.subject()?, is_loose)?, &parts(&call.text("version")?, is_loose)?);
    Ok(holds(order.map_err(|_| error("one version has a number where the other has a word"))?).into())
}

/// The stricter kinds of versions agree on plain numbers, and differ on what follows them.
fn parts(version: &str, is_loose: bool) -> Result {
    let words = patterns::find_all("[0-9]+|[a-z]+|[^0-9a-z.]+", version)?;
    let mut parts: Vec<Value> =
        words.into_iter().map(|word| word.parse::<u64>().map_or_else(|_| word.into(), Value::from)).collect();
    if parts.is_empty() {
        return Err(error("a version is empty"));
    }
    if !is_loose {
        if !parts.iter().all(Value::is_number) {
            return Err(error("only loose versions may have a suffix; remove it with regex_replace"));
        }
        while parts.pop_if(|part| !part.is_true()).is_some() {}
    }
    Ok(list(parts))
}
