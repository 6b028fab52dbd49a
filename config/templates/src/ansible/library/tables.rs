//! Filters for tables, and those that choose between values.

use indexmap::IndexMap;
use minijinja::Value;
use minijinja::value::ValueKind;

use super::super::python::operators::sorted;
use super::super::python::{Result, defined, dict, error, is_dict, is_list, is_undefined, items, list, pairs, tuple};
use super::lists::{descend, flatten, folded};
use super::{Call, Entry};

pub(super) const FILTERS: &[Entry] = &[
    ("default", "default_value boolean", |call| {
        let is_missing = is_undefined(call.value) || (call.flag("boolean") && !call.value.is_true());
        Ok(if is_missing { call.given("default_value").cloned().unwrap_or("".into()) } else { call.value.clone() })
    }),
    ("mandatory", "msg", |call| match is_undefined(call.value) {
        true => Err(error(call.text_or("msg", "a mandatory variable is undefined; set it in a layer of vars.yml")?)),
        false => Ok(call.value.clone()),
    }),
    ("ternary", "true_val false_val none_val", |call| {
        let for_none = call.get("none_val").filter(|_| call.value.is_none());
        let chosen = for_none.or(call.given(if call.value.is_true() { "true_val" } else { "false_val" }));
        chosen.cloned().ok_or_else(|| error("ternary takes two values"))
    }),
    ("type_debug", "", type_debug),
    ("items", "", |call| pairs(call.value).map(tuples)),
    ("dictsort", "case_sensitive by reverse", |call| {
        let is_by_value = call.text_or("by", "key")? == "value";
        let key = |(key, value): &(Value, Value)| folded(call, if is_by_value { value } else { key });
        sorted(pairs(call.value)?, call.flag("reverse"), key).map(tuples)
    }),
    ("dict2items", "key_name value_name", |call| {
        let names = names(call)?;
        Ok(list(pairs(call.value)?.into_iter().map(|(key, value)| dict(names.clone().into_iter().zip([key, value])))))
    }),
    ("items2dict", "key_name value_name", |call| {
        let [key, value] = names(call)?;
        let entry = |item: &Value| Ok((member(item, &key)?, member(item, &value)?));
        items(call.value)?.iter().map(entry).collect::<Result<Vec<_>>>().map(dict)
    }),
    ("rekey_on_member", "key", |call| {
        let (all, key) = (items(call.value)?, call.text("key")?);
        let table = dict(all.iter().map(|item| Ok((member(item, &key)?, item.clone()))).collect::<Result<Vec<_>>>()?);
        if table.len() == Some(all.len()) { Ok(table) } else { Err(error(format!("two items have the same {key}"))) }
    }),
    ("combine", "* recursive list_merge", |call| {
        let tables = flatten(&list([call.value].into_iter().chain(call.rest).cloned()), 1, true)?;
        tables.iter().rev().try_fold(dict(Vec::<(Value, Value)>::new()), |high, low| merge(call, low, &high))
    }),
    ("extract", "container morekeys", |call| {
        let more = flatten(&list(call.get("morekeys").cloned()), 1, false)?;
        descend(call.need("container")?, [call.value.clone()].into_iter().chain(more))
    }),
];

fn tuples(pairs: Vec<(Value, Value)>) -> Value {
    list(pairs.into_iter().map(|(key, value)| tuple([key, value])))
}

fn names(call: &Call<'_>) -> Result<[String; 2]> {
    Ok([call.text_or("key_name", "key")?, call.text_or("value_name", "value")?])
}

fn member(item: &Value, name: &str) -> Result {
    defined(&item.get_attr(name)?).cloned()
}

fn type_debug(call: &Call<'_>) -> Result {
    Ok(Value::from(match call.value.kind() {
        ValueKind::None => "NoneType",
        ValueKind::Bool => "bool",
        ValueKind::Number if call.value.is_integer() => "int",
        ValueKind::Number => "float",
        ValueKind::Map => "dict",
        _ if call.value.is_tuple() => "tuple",
        ValueKind::Seq | ValueKind::Iterable => "list",
        _ => "str",
    }))
}

fn merge(call: &Call<'_>, low: &Value, high: &Value) -> Result {
    if low == high {
        return pairs(high).map(dict);
    }
    let mut merged: IndexMap<Value, Value> = pairs(low)?.into_iter().collect();
    for (key, new) in pairs(high)? {
        let value = match merged.get(&key) {
            Some(old) if is_dict(old) && is_dict(&new) && call.flag("recursive") => merge(call, old, &new)?,
            Some(old) if is_list(old) && is_list(&new) => merge_lists(call, items(old)?, items(&new)?)?,
            _ => new,
        };
        merged.insert(key, value);
    }
    Ok(dict(merged))
}

fn merge_lists(call: &Call<'_>, mut old: Vec<Value>, new: Vec<Value>) -> Result {
    let how = call.text_or("list_merge", "replace")?;
    old.retain(|item| !how.ends_with("_rp") || !new.contains(item));
    Ok(list(match how.as_str() {
        "replace" => new,
        "keep" => old,
        "append" | "append_rp" => [old, new].concat(),
        "prepend" | "prepend_rp" => [new, old].concat(),
        _ => return Err(error("list_merge is replace, keep, append, prepend, append_rp or prepend_rp")),
    }))
}
