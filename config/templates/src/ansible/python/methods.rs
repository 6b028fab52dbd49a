//! Python's methods of strings, lists and dicts, as far as minijinja-contrib lacks them or gives other results.

use minijinja::{State, Value};
use minijinja_contrib::pycompat;

use super::super::deferred;
use super::super::library::{Call, Entry};
use super::operators::{refuse_padded, sorted};
use super::{
    Dict, List, Result, defined, dict, entries, error, is_dict, is_list, items, list, none, pairs, text, tuple,
};
use ec_wire::sync::locked;

const OF_TEXT: &[Entry] = &[
    ("split", "sep maxsplit", |call| split(call, false)),
    ("rsplit", "sep maxsplit", |call| split(call, true)),
    ("partition", "sep", |call| partition(call, false)),
    ("rpartition", "sep", |call| partition(call, true)),
    ("ljust", "width fill", |call| pad(call, |_, _| 0)),
    ("rjust", "width fill", |call| pad(call, |missing, _| missing)),
    ("center", "width fill", center),
    ("zfill", "width", zfill),
    ("title", "", title),
    ("casefold", "", |call| Ok(call.subject()?.to_lowercase().into())),
    ("isdecimal", "", |call| {
        call.subject().map(|text| (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())).into())
    }),
    ("removeprefix", "part", |call| without(call, |text, part| text.strip_prefix(part))),
    ("removesuffix", "part", |call| without(call, |text, part| text.strip_suffix(part))),
    ("index", "part", |call| {
        let text = call.subject()?;
        let at = text.find(&call.text("part")?).ok_or_else(|| error("the text does not contain that"))?;
        Ok(text[..at].chars().count().into())
    }),
    ("join", "items", |call| {
        let parts = items(call.need("items")?)?.iter().map(text).collect::<Result<Vec<_>>>()?;
        Ok(parts.join(&call.subject()?).into())
    }),
];

const OF_LISTS: &[Entry] = &[
    ("copy", "", |call| items(call.value).map(list)),
    ("index", "item", |call| position(call).map(Value::from)),
    ("count", "item", |call| {
        let wanted = call.need("item")?;
        Ok(items(call.value)?.iter().filter(|item| deferred::equal(item, wanted)).count().into())
    }),
    ("append", "item", |call| splice(call, usize::MAX, 0, vec![call.need("item")?.clone()])),
    ("extend", "items", |call| splice(call, usize::MAX, 0, items(call.need("items")?)?)),
    ("insert", "index item", |call| splice(call, index(call)?, 0, vec![call.need("item")?.clone()])),
    ("remove", "item", |call| splice(call, position(call)?, 1, Vec::new())),
    ("clear", "", |call| splice(call, 0, usize::MAX, Vec::new())),
    ("reverse", "", |call| splice(call, 0, usize::MAX, items(call.value)?.into_iter().rev().collect())),
    ("sort", "reverse", |call| {
        splice(call, 0, usize::MAX, sorted(items(call.value)?, call.flag("reverse"), |item| Ok(item.clone()))?)
    }),
    ("pop", "index", |call| {
        let item = call.value.get_item_by_index(index(call)?)?;
        splice(call, index(call)?, 1, Vec::new())?;
        defined(&item).cloned()
    }),
];

const OF_TABLES: &[Entry] = &[
    ("copy", "", |call| pairs(call.value).map(dict)),
    ("get", "key default", get),
    ("update", "other **", |call| {
        let other = call.get("other").map(entries).transpose()?.unwrap_or_default();
        insert(call, other.into_iter().chain(call.keywords()))
    }),
    ("__setitem__", "key value", |call| insert(call, [(call.need("key")?.clone(), call.need("value")?.clone())])),
    ("setdefault", "key default", |call| {
        let value = get(call)?;
        insert(call, [(call.need("key")?.clone(), value.clone())])?;
        Ok(value)
    }),
    ("pop", "key default", |call| {
        let removed = locked(&changeable::<Dict>(call)?.0).shift_remove(call.need("key")?);
        removed.or(call.given("default").cloned()).ok_or_else(|| error("the table has no such key"))
    }),
];

pub fn call(state: &mut State<'_, '_>, value: &Value, name: &str, arguments: &[Value]) -> Result {
    let own = match value.as_str() {
        Some(_) => OF_TEXT,
        None if is_list(value) => OF_LISTS,
        None if is_dict(value) => OF_TABLES,
        None => &[],
    };
    if let Some(entry) = own.iter().find(|entry| entry.0 == name) {
        return deferred::run(entry, value, arguments);
    }
    if value.as_str().is_some() {
        // The library would print an undefined argument as nothing.
        arguments.iter().try_for_each(|argument| text(argument).map(drop))?;
    }
    // Without a precision, it would print only six digits of a fraction.
    let has_plain_fields =
        name == "format" && value.as_str().is_some_and(|text| text.split('{').skip(1).all(is_plain_field));
    if name == "format" && !has_plain_fields {
        refuse_padded(value.as_str().unwrap_or_default(), ':', arguments)?;
    }
    let exact = |argument: &Value| {
        if has_plain_fields && argument.is_number() { text(argument).map(Value::from) } else { Ok(argument.clone()) }
    };
    let arguments = arguments.iter().map(exact).collect::<Result<Vec<_>>>()?;
    let result = pycompat::unknown_method_callback(state, value, name, &arguments)?;
    if is_list(&result) { items(&result).map(list) } else { Ok(result) }
}

/// Whether what follows a `{` in a format has no options.
fn is_plain_field(rest: &str) -> bool {
    rest.split_once('}').is_none_or(|(field, _)| !field.contains(':'))
}

fn changeable<'c, T: 'static>(call: &Call<'c>) -> Result<&'c T> {
    call.value.downcast_object_ref().ok_or_else(|| error("this value cannot be changed; change its `.copy()`"))
}

/// Replaces up to `count` items of the list.
fn splice(call: &Call<'_>, start: usize, count: usize, new: Vec<Value>) -> Result {
    let mut items = locked(&changeable::<List>(call)?.0);
    let range = start.min(items.len())..start.saturating_add(count).min(items.len());
    items.splice(range, new);
    Ok(none())
}

fn index(call: &Call<'_>) -> Result<usize> {
    let index = call.integer_or("index", -1)?;
    let from_end = || call.value.len().unwrap_or(0).saturating_sub(index.unsigned_abs() as usize);
    Ok(usize::try_from(index).unwrap_or_else(|_| from_end()))
}

fn position(call: &Call<'_>) -> Result<usize> {
    let wanted = call.need("item")?;
    let found = items(call.value)?.iter().position(|item| deferred::equal(item, wanted));
    found.ok_or_else(|| error("the list has no such item"))
}

fn get(call: &Call<'_>) -> Result {
    let found = call.value.get_item(call.need("key")?)?;
    Ok(if found.is_undefined() { call.given("default").cloned().unwrap_or_else(none) } else { found })
}

fn insert(call: &Call<'_>, new: impl IntoIterator<Item = (Value, Value)>) -> Result {
    locked(&changeable::<Dict>(call)?.0).extend(new);
    Ok(none())
}

pub fn split(call: &Call<'_>, is_from_end: bool) -> Result {
    let oriented = |text: &str| if is_from_end { text.chars().rev().collect() } else { text.to_owned() };
    let limit = usize::try_from(call.integer_or("maxsplit", -1)?).map_or(usize::MAX, |splits| splits + 1);
    let subject = oriented(&call.subject()?);
    let mut parts: Vec<&str> = Vec::new();
    if let Some(separator) = call.get("sep") {
        parts.extend(subject.splitn(limit, &oriented(&text(separator)?)));
    } else {
        let mut rest = subject.trim_start();
        while !rest.is_empty() {
            let (word, after) =
                rest.split_once(char::is_whitespace).filter(|_| parts.len() + 1 < limit).unwrap_or((rest, ""));
            parts.push(word);
            rest = after.trim_start();
        }
    }
    if is_from_end {
        parts.reverse();
    }
    Ok(list(parts.into_iter().map(oriented)))
}

fn partition(call: &Call<'_>, is_from_end: bool) -> Result {
    let (text, separator) = (call.subject()?, call.text("sep")?);
    Ok(tuple(match if is_from_end { text.rsplit_once(&separator) } else { text.split_once(&separator) } {
        Some((before, after)) => [before, &separator, after],
        None if is_from_end => ["", "", &text],
        None => [&text, "", ""],
    }))
}

fn without(call: &Call<'_>, strip: for<'t> fn(&'t str, &str) -> Option<&'t str>) -> Result {
    let text = call.subject()?;
    Ok(strip(&text, &call.text("part")?).unwrap_or(&text).into())
}

/// `left` gets the number of missing characters and the width.
fn pad(call: &Call<'_>, left: fn(usize, usize) -> usize) -> Result {
    let (text, fill, width) = (call.subject()?, call.text_or("fill", " ")?, call.count_or("width", 80)?);
    let missing = width.saturating_sub(text.chars().count());
    let left = left(missing, width);
    Ok([fill.repeat(left), text, fill.repeat(missing - left)].concat().into())
}

pub fn center(call: &Call<'_>) -> Result {
    pad(call, |missing, width| missing / 2 + (missing & width & 1))
}

fn zfill(call: &Call<'_>) -> Result {
    let mut text = call.subject()?;
    let zeros = "0".repeat(call.count_or("width", 0)?.saturating_sub(text.chars().count()));
    text.insert_str(usize::from(text.starts_with(['+', '-'])), &zeros);
    Ok(text.into())
}

fn title(call: &Call<'_>) -> Result {
    Ok(call.subject()?.split_inclusive(|c: char| !c.is_alphabetic()).map(capitalized).collect::<String>().into())
}

pub fn capitalized(word: &str) -> String {
    let mut rest = word.chars();
    rest.next().map(|first| first.to_uppercase().to_string() + &rest.as_str().to_lowercase()).unwrap_or_default()
}
