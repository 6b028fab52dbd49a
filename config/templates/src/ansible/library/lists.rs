//! Filters for lists and sets. A set keeps the order of its first operand, where Ansible's differs from run to run.

use std::collections::BTreeSet;
use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{Enumerator, Object, ObjectRepr};

use super::super::deferred;
use super::super::python::operators::{add, sorted};
use super::super::python::{Result, defined, error, expected, is_list, items, list, none, text, try_list, tuple};
use super::{Call, Entry, Kind};

pub(super) const FILTERS: &[Entry] = &[
    ("list", "", |call| items(call.value).map(list)),
    ("length", "", |call| call.value.len().map_or_else(|| items(call.value).map(|all| all.len()), Ok).map(Value::from)),
    ("first", "", |call| Ok(items(call.value)?.into_iter().next().unwrap_or_default())),
    ("last", "", |call| Ok(items(call.value)?.pop().unwrap_or_default())),
    ("reverse", "", |call| match call.value.as_str() {
        Some(text) => Ok(text.chars().rev().collect::<String>().into()),
        None => Ok(list(items(call.value)?.into_iter().rev())),
    }),
    ("join", "d attribute", |call| {
        let parts = items(call.value)?.into_iter().map(|item| text(&chosen(call, &item)?));
        Ok(parts.collect::<Result<Vec<_>>>()?.join(&call.text_or("d", "")?).into())
    }),
    ("sum", "attribute start", |call| {
        let start = call.get("start").cloned().unwrap_or(0.into());
        items(call.value)?.iter().try_fold(start, |sum, item| add(&sum, &chosen(call, item)?))
    }),
    ("sort", "reverse case_sensitive attribute", |call| ordered(call, call.flag("reverse")).map(list)),
    ("min", "case_sensitive attribute", |call| Ok(ordered(call, false)?.into_iter().next().unwrap_or_default())),
    ("max", "case_sensitive attribute", |call| Ok(ordered(call, true)?.into_iter().next().unwrap_or_default())),
    ("unique", "case_sensitive attribute", |call| distinct(items(call.value)?, |item| key(call, item))),
    ("groupby", "attribute default case_sensitive", groupby),
    ("map", "* attribute default **", map),
    ("select", "* **", |call| select(call, None, true)),
    ("reject", "* **", |call| select(call, None, false)),
    ("selectattr", "* **", |call| select(call, call.rest.first(), true)),
    ("rejectattr", "* **", |call| select(call, call.rest.first(), false)),
    ("union", "b", |call| set(call, |_, _| true)),
    ("intersect", "b", |call| set(call, |left, right| left && right)),
    ("difference", "b", |call| set(call, |_, right| !right)),
    ("symmetric_difference", "b", |call| set(call, |left, right| left != right)),
    ("flatten", "levels skip_nulls", |call| {
        flatten(call.value, call.count_or("levels", i64::MAX)?, call.flag_or("skip_nulls", true)).map(list)
    }),
    ("batch", "linecount fill_with", |call| {
        let size = call.count_or("linecount", 1)?.max(1);
        Ok(list(items(call.value)?.chunks(size).map(|batch| filled(call, batch, size))))
    }),
    ("slice", "slices fill_with", |call| {
        let (all, count) = (items(call.value)?, call.count_or("slices", 1)?.max(1));
        let size = all.len() / count;
        let start = |number: usize| number * size + number.min(all.len() % count);
        Ok(list((0..count).map(|number| filled(call, &all[start(number)..start(number + 1)], size + 1))))
    }),
    ("zip", "*", |call| zip(call, usize::min)),
    ("zip_longest", "* fillvalue", |call| zip(call, usize::max)),
    ("product", "*", product),
    ("subelements", "path skip_missing", subelements),
];

/// The value at a path such as `tls.ports.0`.
fn attribute(item: &Value, path: &Value) -> Result {
    let Some(path) = path.as_str() else { return item.get_item(path) };
    descend(item, path.split('.').map(|part| part.parse::<u64>().map_or_else(|_| part.into(), Value::from)))
}

pub(super) fn descend(item: &Value, mut keys: impl Iterator<Item = Value>) -> Result {
    keys.try_fold(
        item.clone(),
        |value, key| if value.is_undefined() { Ok(value) } else { defined(&value)?.get_item(&key) },
    )
}

/// What the arguments `attribute` and `default` choose of an item.
fn chosen(call: &Call<'_>, item: &Value) -> Result {
    let Some(path) = call.get("attribute") else { return Ok(item.clone()) };
    let found = attribute(item, path)?;
    Ok(call.get("default").filter(|_| found.is_undefined()).cloned().unwrap_or(found))
}

/// Text in lower case, unless the call is `case_sensitive`.
pub(super) fn folded(call: &Call<'_>, value: &Value) -> Result {
    let text = defined(value)?.as_str().filter(|_| !call.flag("case_sensitive"));
    Ok(text.map_or_else(|| value.clone(), |text| text.to_lowercase().into()))
}

fn key(call: &Call<'_>, item: &Value) -> Result {
    match call.get("attribute").and_then(Value::as_str).filter(|paths| paths.contains(',')) {
        Some(paths) => try_list(paths.split(',').map(|path| folded(call, &attribute(item, &path.into())?))),
        None => folded(call, &chosen(call, item)?),
    }
}

fn ordered(call: &Call<'_>, is_reversed: bool) -> Result<Vec<Value>> {
    sorted(items(call.value)?, is_reversed, |item| key(call, item))
}

/// A set of values. Equal tables may have their keys in different orders, so only scalars are looked up by order.
#[derive(Default)]
struct Set {
    scalars: BTreeSet<Value>,
    others: Vec<Value>,
}

impl Set {
    fn of(values: &[Value]) -> Self {
        let mut set = Self::default();
        values.iter().for_each(|value| set.insert(value.clone()));
        set
    }

    fn contains(&self, value: &Value) -> bool {
        self.scalars.contains(value) || self.others.contains(value)
    }

    fn insert(&mut self, value: Value) {
        if value.as_object().is_some() { self.others.push(value) } else { self.scalars.extend([value]) }
    }
}

fn distinct(all: Vec<Value>, key: impl Fn(&Value) -> Result) -> Result {
    let (mut seen, mut kept) = (Set::default(), Vec::new());
    for item in all {
        let key = key(&item)?;
        if !seen.contains(&key) {
            seen.insert(key);
            kept.push(item);
        }
    }
    Ok(list(kept))
}

/// `keeps` gets whether an item is in the left and in the right operand.
fn set(call: &Call<'_>, keeps: fn(bool, bool) -> bool) -> Result {
    let operands = [items(call.value)?, items(call.need("b")?)?];
    let (left, right) = (Set::of(&operands[0]), Set::of(&operands[1]));
    let mut all = operands.concat();
    all.retain(|item| keeps(left.contains(item), right.contains(item)));
    distinct(all, |item| Ok(item.clone()))
}

/// A pair whose parts also have names.
#[derive(Debug)]
struct Group([Value; 2]);

impl Object for Group {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let named = ["grouper", "list"].into_iter().position(|name| key.as_str() == Some(name));
        self.0.get(named.or(key.as_usize())?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(2)
    }
}

fn groupby(call: &Call<'_>) -> Result {
    let all = ordered(call, false)?;
    let groups = all.chunk_by(|one, other| key(call, one).ok() == key(call, other).ok());
    try_list(groups.map(|group| Ok(Value::from_object(Group([chosen(call, &group[0])?, list(group.to_vec())])))))
}

/// Jinja's `map` and `select` take any false value for an empty list.
fn items_if_any(value: &Value) -> Result<Vec<Value>> {
    if value.is_true() { items(value) } else { Ok(Vec::new()) }
}

fn map(call: &Call<'_>) -> Result {
    let all = items_if_any(call.value)?;
    let Some(name) = call.rest.first() else {
        call.need("attribute")?;
        return try_list(all.iter().map(|item| chosen(call, item)));
    };
    let filter = Kind::Filter.find(&text(name)?).map_err(error)?;
    try_list(all.iter().map(|item| deferred::run(filter, item, &call.arguments[1..])))
}

fn select(call: &Call<'_>, path: Option<&Value>, wanted: bool) -> Result {
    let (test, arguments) = match call.arguments[usize::from(path.is_some())..].split_first() {
        Some((name, arguments)) => (text(name)?, arguments),
        None => ("truthy".to_owned(), &[][..]),
    };
    let test = Kind::Test.find(&test).map_err(error)?;
    let mut kept = Vec::new();
    for item in items_if_any(call.value)? {
        let tested = path.map_or_else(|| Ok(item.clone()), |path| attribute(&item, path))?;
        if deferred::test(test, &tested, arguments)?.is_true() == wanted {
            kept.push(item);
        }
    }
    Ok(list(kept))
}

pub(super) fn flatten(value: &Value, levels: usize, skips_nulls: bool) -> Result<Vec<Value>> {
    let mut flat = Vec::new();
    for item in items(value)? {
        let is_null = defined(&item)?.is_none() || matches!(item.as_str(), Some("None" | "null"));
        if is_list(&item) && levels > 0 {
            flat.extend(flatten(&item, levels - 1, skips_nulls)?);
        } else if !(skips_nulls && is_null) {
            flat.push(item);
        }
    }
    Ok(flat)
}

fn filled(call: &Call<'_>, part: &[Value], size: usize) -> Value {
    list(part.iter().chain(call.get("fill_with").into_iter().cycle()).take(size).cloned())
}

fn operands(call: &Call<'_>) -> Result<Vec<Vec<Value>>> {
    [call.value].into_iter().chain(call.rest).map(items).collect()
}

fn zip(call: &Call<'_>, length: fn(usize, usize) -> usize) -> Result {
    let (columns, fill) = (operands(call)?, call.get("fillvalue").cloned().unwrap_or_else(none));
    let row = |index: usize| tuple(columns.iter().map(|column| column.get(index).unwrap_or(&fill).clone()));
    Ok(list((0..columns.iter().map(Vec::len).reduce(length).unwrap_or(0)).map(row)))
}

fn product(call: &Call<'_>) -> Result {
    let mut rows: Vec<Vec<Value>> = vec![Vec::new()];
    for column in operands(call)? {
        rows = rows.iter().flat_map(|row| column.chunks(1).map(move |item| [row, item].concat())).collect();
    }
    Ok(list(rows.into_iter().map(tuple)))
}

fn subelements(call: &Call<'_>) -> Result {
    let mut found = Vec::new();
    for item in items(call.value)? {
        if item.as_object().is_none() {
            return Err(expected("a list of tables", &item));
        }
        let inner = attribute(&item, call.need("path")?)?;
        if !(inner.is_undefined() && call.flag("skip_missing")) {
            found.extend(items(&inner)?.into_iter().map(|element| tuple([item.clone(), element])));
        }
    }
    Ok(list(found))
}
