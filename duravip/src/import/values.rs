//! keepalived's names and numbers in the forms that `duravip.toml` accepts.

use ec_wire::names::MAX_NAME;
use ec_wire::units::HumanDuration;

/// A valid name that resembles `name` and is not taken.
pub(super) fn item_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '-' };
    // With space for a prefix and a number.
    let mut stem: String = name.chars().map(valid).take(MAX_NAME - 8).collect();
    if stem.is_empty() || stem.starts_with(['-', '.']) || stem.parse::<std::net::IpAddr>().is_ok() {
        stem.insert(0, '_');
    }
    let (mut name, mut number) = (stem.clone(), 1);
    // `unset` is a key of every table.
    while name == "unset" || is_taken(&name) {
        number += 1;
        name = format!("{stem}-{number}");
    }
    name
}

/// Seconds, from 10 ms to a day.
pub(super) fn seconds(text: &str) -> Option<HumanDuration> {
    let seconds: f64 = text.parse().ok().filter(|seconds| (0.01..=86_400.0).contains(seconds))?;
    Some(HumanDuration::from_millis((seconds * 1000.0).round() as u64))
}

pub(super) fn count(text: &str) -> Option<u32> {
    text.parse().ok().filter(|count| *count > 0)
}

/// The name of an interface. Placeholders of templates are none.
pub(super) fn interface(text: &str) -> Option<String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.@+".contains(c);
    (text.len() < 128 && !matches!(text, "" | "." | "..") && text.chars().all(is_valid)).then(|| text.to_owned())
}
