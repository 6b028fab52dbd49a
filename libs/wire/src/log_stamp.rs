//! The dates and times that logs contain, for logd's syslog input and for cidr's lines.
//!
//! RFC 3164 has one form, `Oct 11 22:14:15`. Devices add the year, fractions, a zone or a weekday, or write ISO 8601
//! with variations. Non-goals: validating a date, and supplying a missing year or zone. The caller does both.

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
/// Abbreviations of zones with one meaning, and their difference from UTC in minutes. Others stay in the text.
const ZONES: [(&str, i32); 22] = [
    ("UTC", 0),
    ("GMT", 0),
    ("Z", 0),
    ("WET", 0),
    ("WEST", 60),
    ("CET", 60),
    ("CEST", 120),
    ("EET", 120),
    ("EEST", 180),
    ("MSK", 180),
    ("EST", -300),
    ("EDT", -240),
    ("CST", -360),
    ("CDT", -300),
    ("MST", -420),
    ("MDT", -360),
    ("PST", -480),
    ("PDT", -420),
    ("JST", 540),
    ("KST", 540),
    ("AEST", 600),
    ("AEDT", 660),
];

/// A date and a time of day as written.
#[derive(Debug, Default, Clone, Copy)]
pub struct Calendar {
    pub year: Option<i32>,
    /// From 1 to 12.
    pub month: u8,
    pub day: u8,
    pub hour: u8,
    pub minute: u8,
    pub second: u8,
    pub micros: u32,
    /// The difference from UTC in minutes.
    pub zone: Option<i32>,
}

impl Calendar {
    /// Reads the date and time at the beginning of a message, and returns the rest. An implausible year or zone
    /// belongs to the rest.
    pub fn at_start(message: &[u8]) -> Option<(Self, &[u8])> {
        let mut scan = Scan { rest: message };
        Some((scan.calendar(Extent::Unknown)?, scan.rest))
    }

    /// Reads a text that has nothing but a date and time.
    pub fn whole(text: &[u8]) -> Option<Self> {
        let mut scan = Scan { rest: text };
        scan.calendar(Extent::Whole).filter(|_| scan.rest.is_empty())
    }
}

/// Reads seconds since 1970 at the beginning of a message. Returns them as microseconds, and the rest.
pub fn epoch_at_start(message: &[u8]) -> Option<(u64, &[u8])> {
    let mut scan = Scan { rest: message };
    Some((scan.epoch()?, scan.rest))
}

/// How much of a text is its date and time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Whole,
    Unknown,
}

/// A position in a message.
struct Scan<'a> {
    rest: &'a [u8],
}

impl Scan<'_> {
    fn skip(&mut self, bytes: &[u8]) {
        while self.rest.first().is_some_and(|byte| bytes.contains(byte)) {
            self.rest = &self.rest[1..];
        }
    }

    fn take(&mut self, bytes: &[u8]) -> Option<()> {
        self.rest.first().filter(|byte| bytes.contains(byte))?;
        self.rest = &self.rest[1..];
        Some(())
    }

    /// A number with so many digits.
    fn number(&mut self, digits: std::ops::RangeInclusive<usize>) -> Option<u32> {
        let count = self.rest.iter().take(digits.end() + 1).take_while(|byte| byte.is_ascii_digit()).count();
        if !digits.contains(&count) {
            return None;
        }
        let (number, rest) = self.rest.split_at(count);
        self.rest = rest;
        std::str::from_utf8(number).ok()?.parse().ok()
    }

    /// A number with so many digits, the next of which may be digits, too.
    fn fixed(&mut self, digits: usize) -> Option<u8> {
        let (number, rest) = self.rest.split_at_checked(digits)?;
        let number = number.iter().all(u8::is_ascii_digit).then(|| std::str::from_utf8(number).ok()).flatten()?;
        self.rest = rest;
        number.parse().ok()
    }

    /// One of the words, which may continue: `Sept`, `Friday`. Its index.
    fn word(&mut self, words: &[&str]) -> Option<u8> {
        let head = self.rest.get(..3)?;
        let index = words.iter().position(|word| head.eq_ignore_ascii_case(word.as_bytes()))?;
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
        self.rest = &self.rest[length..];
        u8::try_from(index).ok()
    }

    /// Seconds since 1970 with a fraction, without which any number could be a time.
    fn epoch(&mut self) -> Option<u64> {
        let mut scan = Scan { rest: self.rest };
        let seconds = scan.number(10..=10)?;
        if scan.rest.first() != Some(&b'.') {
            return None;
        }
        let micros = scan.fraction();
        if scan.rest.first() != Some(&b' ') {
            return None;
        }
        self.rest = scan.rest;
        Some(u64::from(seconds) * 1_000_000 + u64::from(micros))
    }

    fn calendar(&mut self, extent: Extent) -> Option<Calendar> {
        if self.word(&WEEKDAYS).is_some() {
            self.skip(b", ");
        }
        let mut found = Calendar::default();
        if self.rest.first().is_some_and(u8::is_ascii_digit) {
            self.numeric_date(&mut found)
        } else {
            self.month(&mut found)
        }?;
        self.time_of_day(&mut found)?;
        self.zone(&mut found, extent);
        if found.year.is_none() {
            self.year_behind(&mut found, extent);
        }
        Some(found)
    }

    /// `Dec 18`, `Dec 8`, `Dec  8`, and with the year behind it.
    fn month(&mut self, found: &mut Calendar) -> Option<()> {
        found.month = self.word(&MONTHS)? + 1;
        self.take(b" ")?;
        self.skip(b" ");
        found.day = u8::try_from(self.number(1..=2)?).ok()?;
        self.skip(b",");
        self.take(b" ")?;
        self.skip(b" ");
        let mut scan = Scan { rest: self.rest };
        if let Some(year) = scan.number(4..=4)
            && scan.take(b" ").is_some()
        {
            (found.year, self.rest) = (i32::try_from(year).ok(), scan.rest);
        }
        Some(())
    }

    /// `2026-12-18T`, `20261218T`, `2026 Dec 18 `, `18 Dec 2026 `.
    fn numeric_date(&mut self, found: &mut Calendar) -> Option<()> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        match digits {
            8 => {
                let (century, year) = (self.fixed(2)?, self.fixed(2)?);
                found.year = Some(i32::from(century) * 100 + i32::from(year));
                (found.month, found.day) = (self.fixed(2)?, self.fixed(2)?);
            }
            4 => {
                found.year = Some(i32::try_from(self.number(4..=4)?).ok()?);
                self.take(b"-/ ")?;
                if self.rest.first().is_some_and(u8::is_ascii_alphabetic) {
                    return self.month(found);
                }
                found.month = u8::try_from(self.number(1..=2)?).ok()?;
                self.take(b"-/")?;
                found.day = u8::try_from(self.number(1..=2)?).ok()?;
            }
            1 | 2 => {
                found.day = u8::try_from(self.number(1..=2)?).ok()?;
                self.take(b"- /")?;
                found.month = self.word(&MONTHS)? + 1;
                self.take(b"- /")?;
                found.year = Some(i32::try_from(self.number(4..=4)?).ok()?);
            }
            _ => return None,
        }
        self.take(b"Tt :")
    }

    /// `21:25:06`, `212506`, and with a fraction.
    fn time_of_day(&mut self, found: &mut Calendar) -> Option<()> {
        found.hour = if self.rest.get(1) == Some(&b':') { self.fixed(1)? } else { self.fixed(2)? };
        let colon = self.take(b":").is_some();
        found.minute = self.fixed(2)?;
        if colon {
            self.take(b":")?;
        }
        found.second = self.fixed(2)?;
        found.micros = self.fraction();
        Some(())
    }

    /// The microseconds of a fraction; 0 if there is none.
    fn fraction(&mut self) -> u32 {
        let Some(rest) = self.rest.strip_prefix(b".").or_else(|| self.rest.strip_prefix(b",")) else { return 0 };
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return 0;
        }
        self.rest = &rest[digits..];
        let padded = rest[..digits].iter().chain([b'0'; 6].iter()).take(6);
        padded.fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'))
    }

    /// `Z`, `+01:00`, `+0100`, `+01`, `UTC`, with a blank or without.
    fn zone(&mut self, found: &mut Calendar, extent: Extent) {
        let mut scan = Scan { rest: self.rest };
        scan.skip(b" ");
        let zone = match scan.rest.first() {
            Some(sign @ (b'+' | b'-')) => {
                scan.rest = &scan.rest[1..];
                let hours = scan.fixed(2);
                let _ = scan.take(b":");
                // Behind a blank, two digits are a number of the text.
                let minutes = scan.fixed(2).or_else(|| (!self.rest.starts_with(b" ")).then_some(0));
                let sign = if *sign == b'-' { -1 } else { 1 };
                let hours = hours.filter(|hours| *hours < 15 || extent == Extent::Whole);
                hours.zip(minutes).map(|(hours, minutes)| sign * (i32::from(hours) * 60 + i32::from(minutes)))
            }
            _ => {
                let letters = scan.rest.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
                let zone = ZONES.iter().find(|(name, _)| name.as_bytes() == &scan.rest[..letters]);
                scan.rest = &scan.rest[letters..];
                zone.map(|(_, minutes)| *minutes)
            }
        };
        if zone.is_some() && matches!(scan.rest.first(), None | Some(b' ' | b':')) {
            (found.zone, self.rest) = (zone, scan.rest);
        }
    }

    /// ` 2026` behind the time, as ctime writes it.
    fn year_behind(&mut self, found: &mut Calendar, extent: Extent) {
        let mut scan = Scan { rest: self.rest };
        let year = scan.take(b" ").and_then(|()| scan.number(4..=4));
        let year = year.filter(|year| (1970..2200).contains(year) || extent == Extent::Whole);
        // An address of IPv6 may follow.
        if year.is_some() && (matches!(scan.rest, [] | [b' ', ..] | [b':']) || scan.rest.starts_with(b": ")) {
            (found.year, self.rest) = (year.and_then(|year| i32::try_from(year).ok()), scan.rest);
        }
    }
}
