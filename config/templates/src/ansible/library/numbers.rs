//! Filters for numbers, sizes and truth values.

use minijinja::Value;

use super::super::python::operators::{float, multiply, number};
use super::super::python::{Result, defined, error, expected};
use super::{Call, Entry};

/// The prefixes of sizes, by their exponent.
const PREFIXES: [&str; 9] = ["", "K", "M", "G", "T", "P", "E", "Z", "Y"];

pub(super) const FILTERS: &[Entry] = &[
    ("bool", "", |call| match call.value.as_str() {
        Some(word) => Ok(["yes", "on", "1", "true"].contains(&word.to_lowercase().as_str()).into()),
        None if call.value.is_none() => Ok(call.value.clone()),
        None => Ok(float(call.value).is_ok_and(|number| number == 1.0).into()),
    }),
    ("int", "default base", int),
    ("float", "default", |call| {
        Ok(parsed(defined(call.value)?).map(Value::from).or(call.given("default").cloned()).unwrap_or(0.0.into()))
    }),
    ("abs", "", |call| multiply(call.value, &(float(call.value)?.signum() as i64).into())),
    ("round", "precision method", round),
    ("pow", "y", |call| Ok(float(call.value)?.powf(float(call.need("y")?)?).into())),
    ("root", "base", |call| Ok(float(call.value)?.powf(call.get("base").map_or(Ok(2.0), float)?.recip()).into())),
    ("log", "base", |call| {
        let (number, base) = (float(call.value)?, call.get("base").map_or(Ok(std::f64::consts::E), float)?);
        Ok(if base == 10.0 { number.log10() } else { number.log(base) }.into())
    }),
    ("human_to_bytes", "default_unit", human_to_bytes),
    ("human_readable", "isbits unit", human_readable),
    ("filesizeformat", "binary", filesizeformat),
];

fn parsed(value: &Value) -> Option<f64> {
    value.as_str().map_or_else(|| float(value).ok(), |text| text.trim().replace('_', "").parse().ok())
}

fn int(call: &Call<'_>) -> Result {
    if call.value.is_integer() {
        return Ok(call.value.clone());
    }
    let (base, prefix) = match call.integer_or("base", 10)? {
        2 => (2, "0b"),
        8 => (8, "0o"),
        16 => (16, "0x"),
        base @ 3..=36 => (base as u32, ""),
        _ => return Err(error("the base must be from 2 to 36")),
    };
    let digits = call.value.as_str().unwrap_or_default().trim().to_lowercase().replace('_', "");
    let whole = match i128::from_str_radix(digits.trim_prefix(prefix), base) {
        Ok(whole) => Some(whole),
        Err(cause) if *cause.kind() == std::num::IntErrorKind::PosOverflow => {
            return Err(error("the number has more than 127 bits; use fewer of its digits, as in `text[:8]`"));
        }
        Err(_) => parsed(call.value).filter(|number| number.is_finite()).map(|number| number as i128),
    };
    Ok(whole.map(number).or(call.given("default").cloned()).unwrap_or(0.into()))
}

fn round(call: &Call<'_>) -> Result {
    let (value, precision) = (float(call.value)?, call.integer_or("precision", 0)?.clamp(-300, 300) as i32);
    let scale = 10_f64.powi(precision);
    let rounded = match (call.text_or("method", "common")?.as_str(), usize::try_from(precision)) {
        ("ceil", _) => return Ok(((value * scale).ceil() / scale + 0.0).into()),
        ("floor", _) => return Ok(((value * scale).floor() / scale).into()),
        ("common", Ok(_)) if call.value.is_integer() => return Ok(call.value.clone()),
        // Python rounds the exact decimal value, as printing does.
        ("common", Ok(digits)) => format!("{value:.digits$}").parse().map_err(error)?,
        ("common", Err(_)) => (value / 10_f64.powi(-precision)).round_ties_even() * 10_f64.powi(-precision),
        _ => return Err(error("the method is common, ceil or floor")),
    };
    Ok(if call.value.is_integer() { number(rounded as i128) } else { rounded.into() })
}

fn exponent_of(unit: &str) -> Result<usize> {
    let prefix = unit.trim_suffix('B').to_uppercase();
    PREFIXES.iter().position(|known| *known == prefix).ok_or_else(|| error("a unit is B, K, KB, M, MB and so on"))
}

fn human_to_bytes(call: &Call<'_>) -> Result {
    let size = call.subject()?;
    let (amount, unit) = size.split_at(size.find(char::is_alphabetic).unwrap_or(size.len()));
    let unit = if unit.is_empty() { &call.text_or("default_unit", "")? } else { unit.trim() };
    let bytes = amount.trim().parse::<f64>().map_err(error)? * 1024_f64.powi(exponent_of(unit)? as i32);
    Ok(number(bytes.round_ties_even() as i128))
}

fn fitting_exponent(size: f64, base: f64) -> usize {
    (0..PREFIXES.len()).rfind(|exponent| size >= base.powi(*exponent as i32)).unwrap_or(0)
}

fn human_readable(call: &Call<'_>) -> Result {
    let size = float(call.value)?;
    let exponent =
        call.get("unit").map_or(Ok(fitting_exponent(size, 1024.0)), |unit| exponent_of(&unit.to_string()))?;
    let unit = if call.flag("isbits") { "bits" } else { "Bytes" };
    let unit = if exponent == 0 { unit } else { &unit[..1] };
    Ok(format!("{:.2} {}{unit}", size / 1024_f64.powi(exponent as i32), PREFIXES[exponent]).into())
}

fn filesizeformat(call: &Call<'_>) -> Result {
    let size = parsed(call.value).ok_or_else(|| expected("a number", call.value))?;
    let (base, unit) = if call.flag("binary") { (1024.0, "iB") } else { (1000.0, "B") };
    Ok(Value::from(match fitting_exponent(size, base) {
        0 if size == 1.0 => "1 Byte".to_owned(),
        0 => format!("{} Bytes", size.trunc()),
        exponent => {
            format!("{:.1} {}{unit}", size / base.powi(exponent as i32), PREFIXES[exponent]).replace("KB", "kB")
        }
    }))
}
