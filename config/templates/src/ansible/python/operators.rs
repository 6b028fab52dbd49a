//! The operators whose results or errors in Python are not those of the engine.

use std::cmp::Ordering;

use minijinja::Value;
use minijinja::formatting::{FormatStyle, format};
use minijinja::value::ValueKind;

use super::super::deferred::equal;
use super::{Result, defined, described, error, expected, integer, is_dict, is_list, items, list, text, tuple};

pub fn is_number(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Number | ValueKind::Bool)
}

pub fn float(value: &Value) -> Result<f64> {
    match defined(value)?.kind() {
        ValueKind::Bool => Ok(f64::from(value.is_true())),
        ValueKind::Number => f64::try_from(value.clone()),
        _ => Err(expected("a number", value)),
    }
}

fn whole(value: &Value) -> Option<i128> {
    i128::try_from(value.clone()).ok().filter(|_| value.is_integer() || value.kind() == ValueKind::Bool)
}

fn mismatch(verb: &str, left: &Value, right: &Value) -> minijinja::Error {
    error(format!("cannot {verb} {} and {}; convert one with `| int` or `| string`", described(left), described(right)))
}

pub fn compare(left: &Value, right: &Value) -> Result<Ordering> {
    if let (Some(left), Some(right)) = (defined(left)?.as_str(), defined(right)?.as_str()) {
        Ok(left.cmp(right))
    } else if let (Some(left), Some(right)) = (whole(left), whole(right)) {
        Ok(left.cmp(&right))
    } else if is_number(left) && is_number(right) {
        float(left)?.partial_cmp(&float(right)?).ok_or_else(|| error("nan has no order"))
    } else if is_list(left) && is_list(right) {
        let (left, right) = (items(left)?, items(right)?);
        let differing = left.iter().zip(&right).find(|(one, other)| one != other);
        differing.map_or(Ok(left.len().cmp(&right.len())), |(one, other)| compare(one, other))
    } else {
        Err(mismatch("compare", left, right))
    }
}

/// A stable sort that refuses keys without an order.
pub fn sorted<T>(values: Vec<T>, is_reversed: bool, key: impl Fn(&T) -> Result) -> Result<Vec<T>> {
    let mut keyed = values.into_iter().map(|value| Ok((key(&value)?, value))).collect::<Result<Vec<_>>>()?;
    // The engine orders all values. Keys of different types end up as neighbours.
    keyed.sort_by(|one, other| if is_reversed { other.0.cmp(&one.0) } else { one.0.cmp(&other.0) });
    keyed.windows(2).try_for_each(|pair| compare(&pair[0].0, &pair[1].0).map(drop))?;
    Ok(keyed.into_iter().map(|(_, value)| value).collect())
}

pub fn contains(container: &Value, value: &Value) -> Result<bool> {
    if let Some(text) = container.as_str() {
        return Ok(text.contains(value.as_str().ok_or_else(|| expected("text before `in`", value))?));
    }
    if is_dict(container) {
        return Ok(!container.get_item(value)?.is_undefined());
    }
    Ok(items(container)?.iter().any(|item| equal(item, value)))
}

fn compute(
    verb: &str,
    [left, right]: [&Value; 2],
    exact: fn(i128, i128) -> Option<i128>,
    inexact: fn(f64, f64) -> f64,
) -> Result {
    if !is_number(left) || !is_number(right) {
        return Err(mismatch(verb, left, right));
    }
    let result = match (whole(left), whole(right)) {
        (Some(left), Some(right)) => exact(left, right).map(number),
        _ => Some(inexact(float(left)?, float(right)?)).filter(|result| result.is_finite()).map(Value::from),
    };
    result.ok_or_else(|| error("a division by zero, or a result of more than 127 bits"))
}

pub fn number(number: i128) -> Value {
    i64::try_from(number).map_or_else(|_| number.into(), Value::from)
}

pub fn add(left: &Value, right: &Value) -> Result {
    if let (Some(left), Some(right)) = (left.as_str(), right.as_str()) {
        return Ok([left, right].concat().into());
    }
    if is_list(left) && is_list(right) {
        let both = [items(left)?, items(right)?].concat();
        return Ok(if left.is_tuple() { tuple(both) } else { list(both) });
    }
    compute("add", [left, right], i128::checked_add, |left, right| left + right)
}

pub fn subtract(left: &Value, right: &Value) -> Result {
    compute("subtract", [left, right], i128::checked_sub, |left, right| left - right)
}

pub fn multiply(left: &Value, right: &Value) -> Result {
    let (repeated, times) = if is_number(left) { (right, left) } else { (left, right) };
    let count = || integer(times).map(|count| usize::try_from(count).unwrap_or(0));
    match repeated.as_str() {
        Some(text) => Ok(text.repeat(count()?).into()),
        None if is_list(repeated) => Ok(list(std::iter::repeat_n(items(repeated)?, count()?).flatten())),
        None => compute("multiply", [left, right], i128::checked_mul, |left, right| left * right),
    }
}

pub fn divide(left: &Value, right: &Value) -> Result {
    let left = float(left).map_or_else(|_| left.clone(), Value::from);
    compute("divide", [&left, right], i128::checked_div, |left, right| left / right)
}

/// The remainder has the sign of the divisor.
fn modulo(left: i128, right: i128) -> Option<i128> {
    left.checked_rem(right)?.checked_add(right)?.checked_rem(right)
}

fn float_modulo(left: f64, right: f64) -> f64 {
    let rest = left % right;
    if rest * right < 0.0 { rest + right } else { rest }
}

pub fn floor_divide(left: &Value, right: &Value) -> Result {
    let exact = |left: i128, right| left.checked_sub(modulo(left, right)?)?.checked_div(right);
    compute("divide", [left, right], exact, |left, right| ((left - float_modulo(left, right)) / right).round())
}

pub fn power(left: &Value, right: &Value) -> Result {
    let left = if float(right)? < 0.0 { float(left)?.into() } else { left.clone() };
    compute("multiply", [&left, right], |left, right| left.checked_pow(right.try_into().ok()?), f64::powf)
}

/// `%`, which also formats text.
pub fn remainder(left: &Value, right: &Value) -> Result {
    let Some(pattern) = left.as_str() else { return compute("divide", [left, right], modulo, float_modulo) };
    let mut values = if right.is_tuple() { items(right)? } else { vec![right.clone()] };
    if !pattern.contains("%(") {
        let plain = pattern.replace("%%", "");
        let kinds: Vec<_> = plain.split('%').skip(1).map(|rest| rest.chars().find(char::is_ascii_alphabetic)).collect();
        if kinds.len() != values.len() {
            return Err(error(format!("the format takes {} values, and gets {}", kinds.len(), values.len())));
        }
        for (kind, value) in kinds.into_iter().zip(&mut values) {
            match kind {
                Some('s') => *value = text(value)?.into(),
                Some('d' | 'i') if !value.is_integer() => *value = number(float(value)? as i128),
                _ => {}
            }
        }
    }
    refuse_padded(pattern, '%', &values)?;
    format(FormatStyle::Printf, pattern, &values).map(Value::from)
}

/// The engine pads by bytes. `mark` begins the options of a field.
pub fn refuse_padded(pattern: &str, mark: char, values: &[Value]) -> Result<()> {
    let has_width = |options: &str| options.trim_start_matches(['-', '<', '>', '^']).starts_with(char::is_numeric);
    if pattern.split(mark).skip(1).any(has_width)
        && values.iter().filter_map(Value::as_str).any(|text| !text.is_ascii())
    {
        return Err(error("a format with widths takes only ASCII text; use .ljust(WIDTH) or .rjust(WIDTH)"));
    }
    Ok(())
}
