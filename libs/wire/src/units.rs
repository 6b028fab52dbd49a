//! Durations and sizes with units.
//!
//! Every duration and size in a configuration document is a string with its unit (`"300ms"`, `"10GiB"`), so
//! that the unit of a number is never ambiguous. Both types are printed in the largest unit without a
//! remainder, and the printed text parses to the same value.
//!
//! `jiff` and `bytesize` read the text, so `"1h30m"` and `"1.5GiB"` are valid. The printed text never has a sum or
//! a fraction, so that release 0.6.0 can read it.
//!
//! Non-goals: months or years, which have no fixed length, and `"10G"`, which may be a power of 1000 or of 1024.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

/// A text is not a duration or a size. The message includes the text and what is expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text is empty or blank.
    #[error("empty; expected {expected}")]
    Empty { expected: &'static str },
    /// A number without a unit.
    #[error("\"{text}\" has no unit; expected {expected}")]
    NoUnit { text: String, expected: &'static str },
    /// The text does not begin with a number.
    #[error("\"{text}\" does not start with a number; expected {expected}")]
    NoNumber { text: String, expected: &'static str },
    #[error("\"{text}\" has the unknown unit \"{unit}\"; units are {units}")]
    Unit {
        text: String,
        unit: String,
        /// The valid units.
        units: &'static str,
    },
    /// The text has a mistake after its first number.
    #[error("cannot read \"{text}\"; {rule}")]
    Malformed { text: String, rule: &'static str },
    /// The value exceeds the range of the type.
    #[error("\"{text}\" is too large")]
    TooLarge { text: String },
}

const DURATION_EXPECTED: &str = "a duration with its unit such as \"300ms\", \"5s\", \"10m\", \"1h\" or \"30d\"";
const DURATION_UNITS: &str = "ns, us, ms, s, m, h, d, w";
const DURATION_RULE: &str = "write larger units first, as in \"1h30m\", and a fraction only in the last one, \
     as in \"1.5h\". Days and weeks cannot have a fraction";
const SIZE_RULE: &str = "write one number and one unit, as in \"1.5GiB\"";
const SIZE_EXPECTED: &str = "a size with its unit such as \"512B\", \"64KiB\" or \"10GiB\"";
const SIZE_UNITS: &str = "B, KiB, MiB, GiB, TiB (powers of 1024) and kB, MB, GB, TB (powers of 1000)";

/// Nanoseconds per unit, largest first: printing uses the first unit without a remainder.
const DURATIONS_NS: [(&str, u64); 7] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Bytes per unit, largest first. Printing uses only these powers of 1024.
const SIZES_BYTES: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// A duration with its unit: `300ms`, `5s`, `10m`, `1h`, `30d`, `2w`, `1h30m`. At most about 584 years.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, derive_more::Debug)]
#[debug("{self}")]
pub struct HumanDuration(Duration);

impl HumanDuration {
    pub const fn from_millis(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    pub const fn from_secs(s: u64) -> Self {
        Self(Duration::from_secs(s))
    }

    /// Days of 24 hours.
    pub const fn from_days(days: u64) -> Self {
        Self(Duration::from_secs(days * 86_400))
    }

    pub const fn get(self) -> Duration {
        self.0
    }

    /// Rounds down.
    pub const fn as_millis(self) -> u64 {
        self.0.as_millis() as u64
    }
}

impl From<HumanDuration> for Duration {
    fn from(value: HumanDuration) -> Self {
        value.0
    }
}

impl From<Duration> for HumanDuration {
    /// Saturates at the longest duration that can be printed.
    fn from(value: Duration) -> Self {
        Self(value.min(Duration::from_nanos(u64::MAX)))
    }
}

impl FromStr for HumanDuration {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let (number, unit) = split(text, DURATION_EXPECTED)?;
        match parse_duration(&format!("{number}{unit}")) {
            Some(duration) if duration <= Duration::from_nanos(u64::MAX) => Ok(Self(duration)),
            Some(_) => Err(UnitError::TooLarge { text: shorten(text) }),
            None if is_duration_unit(unit) && !number.contains('.') => Err(UnitError::TooLarge { text: shorten(text) }),
            None if is_duration_unit(unit) => Err(UnitError::Malformed { text: shorten(text), rule: DURATION_RULE }),
            None => Err(wrong_unit(text, unit, DURATION_UNITS, DURATION_RULE)),
        }
    }
}

/// jiff's errors have no kinds. With a valid unit, the number must be what is wrong.
fn is_duration_unit(unit: &str) -> bool {
    unit.chars().all(char::is_alphabetic) && parse_duration(&format!("1{unit}")).is_some()
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ns = u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX);
        if ns == 0 {
            return f.pad("0s");
        }
        // Weeks are parsed but not printed, because days are easier to compare: 4 weeks are "28d".
        f.pad(&print(&DURATIONS_NS, ns))
    }
}

/// A number of bytes with its unit: `512B`, `64KiB`, `1.5GiB`, `1MB`. A fraction of a byte is dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, derive_more::Debug)]
#[debug("{self}")]
pub struct HumanSize(u64);

impl HumanSize {
    /// For messages: a measured size in a readable unit. It is rounded up, so that a size over a limit is not shown
    /// as the limit.
    pub fn approximate(bytes: u64) -> Self {
        match bytes {
            0..10_240 => Self::from_bytes(bytes),
            10_240..10_485_760 => Self::from_kib(bytes.div_ceil(1 << 10)),
            _ => Self::from_mib(bytes.div_ceil(1 << 20)),
        }
    }

    pub const fn from_bytes(bytes: u64) -> Self {
        Self(bytes)
    }

    pub const fn from_kib(kib: u64) -> Self {
        Self(kib << 10)
    }

    pub const fn from_mib(mib: u64) -> Self {
        Self(mib << 20)
    }

    pub const fn from_gib(gib: u64) -> Self {
        Self(gib << 30)
    }

    pub const fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for HumanSize {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let (number, unit) = split(text, SIZE_EXPECTED)?;
        let parser = bytesize::ParseOptions::default().reject_short_units();
        let factor = parser.parse_unit(unit).map_err(|_| wrong_unit(text, unit, SIZE_UNITS, SIZE_RULE))?.bytes();
        let size = parser.parse(&format!("{number}{unit}"));
        let bytes = size.map_err(|_| UnitError::Malformed { text: shorten(text), rule: SIZE_RULE })?.as_u64();
        // bytesize saturates.
        if bytes == u64::MAX && (factor > 1 || number.parse() != Ok(bytes)) {
            return Err(UnitError::TooLarge { text: shorten(text) });
        }
        Ok(Self(bytes))
    }
}

impl fmt::Display for HumanSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 {
            return f.pad("0B");
        }
        f.pad(&print(&SIZES_BYTES, self.0))
    }
}

/// Implements serde's traits through `FromStr` and `Display`.
#[doc(hidden)]
#[macro_export]
macro_rules! string_value {
    ($type:ty, $expected:expr) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Text;
                impl serde::de::Visitor<'_> for Text {
                    type Value = $type;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str($expected)
                    }

                    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<$type, E> {
                        text.parse().map_err(E::custom)
                    }
                }
                deserializer.deserialize_str(Text)
            }
        }
    };
}

string_value!(HumanDuration, DURATION_EXPECTED);
string_value!(HumanSize, SIZE_EXPECTED);

/// Parses a duration that may be longer than any [`HumanDuration`]. A day has 24 hours.
pub fn parse_duration(text: &str) -> Option<Duration> {
    // jiff would take `21:40:05` for a duration, and `1,500s` for one and a half seconds.
    if text.contains([':', ',']) {
        return None;
    }
    // Only a span has days, and only a duration has all 64 bits of nanoseconds.
    let Ok(span) = SpanParser::new().parse_span(text) else {
        return SpanParser::new().parse_unsigned_duration(text).ok();
    };
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Splits `300 ms` into its first number and the rest.
fn split<'a>(text: &'a str, expected: &'static str) -> Result<(&'a str, &'a str), UnitError> {
    let trimmed = text.trim();
    if trimmed.is_empty() {
        return Err(UnitError::Empty { expected });
    }
    if !trimmed.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(UnitError::NoNumber { text: shorten(text), expected });
    }
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    let (number, rest) = trimmed.split_at(trimmed.find(|c| !is_of_number(c)).unwrap_or(trimmed.len()));
    let rest = rest.trim_start();
    if rest.is_empty() || rest.starts_with(is_of_number) {
        return Err(UnitError::NoUnit { text: shorten(text), expected });
    }
    Ok((number, rest))
}

/// The error for what follows the first number: one word is an unknown unit.
fn wrong_unit(text: &str, unit: &str, units: &'static str, rule: &'static str) -> UnitError {
    if unit.chars().all(char::is_alphabetic) {
        return UnitError::Unit { text: shorten(text), unit: shorten(unit), units };
    }
    UnitError::Malformed { text: shorten(text), rule }
}

/// Truncates a text that an error message quotes.
fn shorten(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((cut, _)) => format!("{}…", &text[..cut]),
        None => text.to_owned(),
    }
}

fn print(units: &[(&str, u64)], value: u64) -> String {
    let (unit, factor) = units.iter().find(|(_, factor)| value.is_multiple_of(*factor)).expect("the last unit is 1");
    format!("{}{unit}", value / factor)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations_keep_their_meaning_and_print_canonically() {
        for (text, printed) in [
            // The spellings of 0.6.0.
            ("0ms", "0s"),
            ("7ns", "7ns"),
            ("1500us", "1500us"),
            ("300ms", "300ms"),
            (" 2 s ", "2s"),
            ("5\u{a0}s", "5s"),
            ("010m", "10m"),
            ("48h", "2d"),
            ("30d", "30d"),
            ("2w", "14d"),
            ("30500w", "213500d"),
            ("18446744073709551615ns", "18446744073709551615ns"),
            // Sums, fractions and words.
            ("1h30m", "90m"),
            ("1h 30m", "90m"),
            ("1w1d12h", "204h"),
            ("1.5h", "90m"),
            ("0.25s", "250ms"),
            ("2 days", "2d"),
            ("5min", "5m"),
        ] {
            assert_eq!(text.parse::<HumanDuration>().unwrap().to_string(), printed, "{text}");
        }
        assert_eq!("1d".parse::<HumanDuration>().unwrap().as_millis(), 86_400_000);
    }

    #[test]
    fn sizes_keep_their_meaning_and_print_canonically() {
        for (text, bytes, printed) in [
            // The spellings of 0.6.0.
            ("0KiB", 0, "0B"),
            ("512B", 512, "512B"),
            (" 64 KiB ", 65_536, "64KiB"),
            ("1024MiB", 1 << 30, "1GiB"),
            ("10GiB", 10 << 30, "10GiB"),
            ("2TiB", 2 << 40, "2TiB"),
            ("1kB", 1_000, "1000B"),
            ("1MB", 1_000_000, "1000000B"),
            ("1GB", 1_000_000_000, "1000000000B"),
            ("2TB", 2_000_000_000_000, "1953125000KiB"),
            ("9007199254740993B", (1 << 53) + 1, "9007199254740993B"),
            ("18446744073709551615B", u64::MAX, "18446744073709551615B"),
            // Fractions, and units in any case.
            ("1.5GiB", 3 << 29, "1536MiB"),
            ("0.1KiB", 102, "102B"),
            ("1KB", 1_000, "1000B"),
            ("1gib", 1 << 30, "1GiB"),
        ] {
            let size = text.parse::<HumanSize>().unwrap();
            assert_eq!((size.bytes(), size.to_string().as_str()), (bytes, printed), "{text}");
        }
    }

    #[test]
    fn parse_errors_name_the_mistake() {
        let error = |text: &str| text.parse::<HumanDuration>().unwrap_err().to_string();
        for (text, mistake) in [
            ("", "empty"),
            ("30", "has no unit"),
            ("-5s", "start with a number"),
            ("5 parsecs", "unknown unit \"parsecs\""),
            ("1M", "unknown unit"),
            ("1mo", "unknown unit"),
            ("1y", "unknown unit"),
            ("1.5d", "cannot have a fraction"),
            ("30m1h", "larger units first"),
            ("1h30", "cannot read"),
            ("1,500s", "cannot read"),
            ("01:30:00", "cannot read"),
            ("5s ago", "cannot read"),
            ("30501w", "too large"),
            ("99999999999d", "too large"),
        ] {
            assert!(error(text).contains(mistake), "{text}: {}", error(text));
        }
        assert!(error(&"9".repeat(1_000_000)).len() < 300, "messages stay short");
        for (text, mistake) in [
            ("512", "has no unit"),
            ("64 K", "unknown unit"),
            ("10G", "unknown unit"),
            ("1GiB512MiB", "one number"),
            ("1.2.3GiB", "one number"),
            ("16777216TiB", "too large"),
            ("18446744073709551616B", "too large"),
        ] {
            let error = text.parse::<HumanSize>().unwrap_err().to_string();
            assert!(error.contains(mistake), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn duration_round_trips(ns in any::<u64>()) {
            let duration = HumanDuration(Duration::from_nanos(ns));
            prop_assert_eq!(duration.to_string().parse::<HumanDuration>().unwrap(), duration);
        }

        #[test]
        fn size_round_trips(bytes in any::<u64>()) {
            let size = HumanSize(bytes);
            prop_assert_eq!(size.to_string().parse::<HumanSize>().unwrap(), size);
        }

        #[test]
        fn parsers_never_panic(text in ".{0,40}") {
            let _ = text.parse::<HumanDuration>();
            let _ = text.parse::<HumanSize>();
        }
    }

    #[test]
    fn two_numbers_are_not_joined() {
        for text in ["1 30m", "1 .5h"] {
            assert!(matches!(text.parse::<HumanDuration>(), Err(UnitError::NoUnit { .. })), "{text}");
        }
        assert!(matches!("1 5GiB".parse::<HumanSize>(), Err(UnitError::NoUnit { .. })));
    }
}
