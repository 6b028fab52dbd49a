//! Global functions, and the operators of translated templates.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use minijinja::Value;

use super::super::python::{Omitted, Result, dict, entries, error, is_dict, is_list, items, list, operators, pairs};
use super::{Call, Entry};
use crate::secrets;

pub(super) const NO_CLOCK: &str = "templates have no clock: put the date or the serial number into vars.yml";

pub(super) const FUNCTIONS: &[Entry] = &[
    ("dict", "* **", |call| {
        let given = call.rest.first().map(entries).transpose()?.unwrap_or_default();
        Ok(dict(given.into_iter().chain(call.keywords())))
    }),
    ("joiner", "sep", |call| {
        let (separator, was_called) = (call.text_or("sep", ", ")?, AtomicBool::new(false));
        Ok(Value::from_function(move || if was_called.swap(true, Relaxed) { separator.clone() } else { String::new() }))
    }),
    ("undef", "hint", |_| Ok(Value::UNDEFINED)),
    ("lookup", "plugin * **", lookup),
    ("query", "plugin * **", lookup),
    ("q", "plugin * **", lookup),
    ("now", "* **", |_| Err(error(format!("now() is not available; {NO_CLOCK}")))),
    ("secret", "*", |_| Err(error(secrets::MISPLACED))),
];

pub(super) const OPERATORS: &[Entry] = &[
    ("refuse", "", |call| Err(error(call.value))),
    ("missing", "", |call| Ok(call.value.is_undefined().into())),
    ("omitted", "", |_| Ok(Value::from_object(Omitted))),
    ("changeable", "", |call| match call.value {
        value if is_dict(value) => pairs(value).map(dict),
        value if is_list(value) && !value.is_tuple() => items(value).map(list),
        value => Ok(value.clone()),
    }),
    ("concat", "b", |call| Ok((call.subject()? + &call.text("b")?).into())),
    ("add", "b", |call| operators::add(call.value, call.need("b")?)),
    ("subtract", "b", |call| operators::subtract(call.value, call.need("b")?)),
    ("multiply", "b", |call| operators::multiply(call.value, call.need("b")?)),
    ("divide", "b", |call| operators::divide(call.value, call.need("b")?)),
    ("floor_divide", "b", |call| operators::floor_divide(call.value, call.need("b")?)),
    ("remainder", "b", |call| operators::remainder(call.value, call.need("b")?)),
    ("power", "b", |call| operators::power(call.value, call.need("b")?)),
];

pub fn is_function(name: &str) -> bool {
    ["range", "namespace", "document"].contains(&name)
        || name.starts_with(secrets::PREFIX)
        || FUNCTIONS.iter().any(|entry| entry.0 == name)
}

fn lookup(call: &Call<'_>) -> Result {
    let plugin = call.text("plugin")?;
    let way_out = match plugin.rsplit('.').next().unwrap_or_default() {
        "file" | "template" => "commit the file and use {% include %}, or use secret() for a key",
        "vars" => "write vars[NAME]",
        "dict" => "use the filter dict2items",
        "flattened" | "items" => "use the filter flatten",
        _ => "put the value into vars.yml, or use secret() for a password",
    };
    Err(error(format!("the lookup \"{plugin}\" is not available: templates read only the repository; {way_out}")))
}
