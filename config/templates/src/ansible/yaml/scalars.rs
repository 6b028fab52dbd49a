//! The types of scalars without quotes: `no` is false, `0644` is 420, and `1:30` is 90.

use std::fmt;
use std::sync::{Arc, LazyLock};

use minijinja::Value;
use minijinja::value::{Object, ObjectRepr};
use regex::RegexSet;

use super::super::python::{error, none, operators::number};

/// Whole numbers, other numbers, dates, and two rare forms of times.
static FORMS: LazyLock<RegexSet> = LazyLock::new(|| {
    RegexSet::new([
        r"^[-+]?(0b[01_]+|0[0-7_]*|0x[0-9a-fA-F_]+|[1-9][0-9_]*(:[0-5]?[0-9])*)$",
        r"^([-+]?[0-9][0-9_]*\.[0-9_]*|\.[0-9][0-9_]*)([eE][-+][0-9]+)?$",
        r"^[0-9]{4}-[0-9]{2}-[0-9]{2}([Tt ][0-9]{2}:[0-9]{2}:[0-9]{2}(Z|[-+][0-9]{2}:[0-9]{2})?)?$",
        r"^[0-9]{4}(-[0-9]{1,2}){2}([Tt]| +)[0-9]{1,2}(:[0-9]{2}){2}(\.[0-9]*)?( *(Z|[-+][0-9]{1,2}(:[0-9]{2})?))?$",
        r"^[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+\.[0-9_]*$",
    ])
    .expect("the patterns are valid")
});

/// A date or a time, as Python prints it.
#[derive(Debug)]
struct Date(String);

impl Object for Date {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `None` if the scalar is text. A form that is not supported gives a value whose use fails.
pub(super) fn typed(text: &str) -> Option<Value> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Some(none()),
        "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true.into()),
        "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false.into()),
        ".inf" | ".Inf" | ".INF" | "-.inf" | "+.inf" | ".nan" | ".NaN" | ".NAN" => {
            text.replace('.', "").parse::<f64>().ok().map(Value::from)
        }
        _ if text.starts_with(char::is_alphabetic) => None,
        _ => match FORMS.matches(text).iter().next()? {
            0 => whole(&text.replace('_', "")).map(number),
            1 => text.replace('_', "").parse::<f64>().ok().map(Value::from),
            3.. => Some(error(format!("YAML takes {text} for a time; put quotes around it")).into()),
            2 => Some(Value::from_object(Date(text.replace(['T', 't'], " ").replace('Z', "+00:00")))),
        },
    }
}

fn whole(text: &str) -> Option<i128> {
    let digits = text.trim_start_matches(['-', '+']);
    let amount = match digits.split_at_checked(2) {
        Some(("0b", rest)) => i128::from_str_radix(rest, 2).ok(),
        Some(("0x", rest)) => i128::from_str_radix(rest, 16).ok(),
        _ if digits.starts_with('0') => i128::from_str_radix(digits, 8).ok(),
        _ => digits.split(':').try_fold(0_i128, |sum, part| sum.checked_mul(60)?.checked_add(part.parse().ok()?)),
    }?;
    Some(if text.starts_with('-') { -amount } else { amount })
}
