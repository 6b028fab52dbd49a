//! Times as people type them: `21:40`, `yesterday`, `2026-12-18 21:40`, `1 hour ago`, `10m`, or copied from a
//! log line. Without a zone they are local.

use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use ec_wire::timestamps;
use ec_wire::units::{HumanDuration, parse_duration};
use jiff::civil::{Date, Time, Weekday};
use jiff::tz::Offset;
use jiff::{Timestamp, ToSpan as _};

use crate::local_time::{self, local_date};

const DAY_US: u64 = 86_400_000_000;
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// The text is not a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a time such as 21:40, yesterday, \"2026-12-18 21:40\", \"1 hour ago\" or 10m")]
pub struct TimeError;

/// A point in time that was typed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// Since 1970.
    pub us: u64,
    /// Typed without a day: the last time that the clock showed this.
    is_clock: bool,
    /// Typed without a time of day.
    is_day: bool,
}

impl Moment {
    /// Parses a text that is typed at `now_us`.
    pub fn parse_at(text: &str, now_us: u64) -> Result<Self, TimeError> {
        parse(text, now_us).ok_or(TimeError)
    }

    /// The end of the day, if a whole day was typed.
    pub fn end_of_day_us(self) -> Option<u64> {
        local(local_date(self.us).tomorrow().ok().filter(|_| self.is_day)?, Time::midnight())
    }

    /// The time as the end of a range: behind its start, also if that was before midnight.
    pub fn after(self, since: Option<Self>) -> u64 {
        if self.is_clock && since.is_some_and(|since| since.us >= self.us) { self.us + DAY_US } else { self.us }
    }
}

impl FromStr for Moment {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::parse_at(text, u64::try_from(now.as_micros()).unwrap_or(u64::MAX))
    }
}

fn parse(text: &str, now: u64) -> Option<Moment> {
    let text = text.trim();
    let fixed = |us| Moment { us, is_clock: false, is_day: false };
    if let Some(time) = timestamps::parse(text) {
        return us_of(time).map(fixed);
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return seconds.parse::<u64>().ok()?.checked_mul(1_000_000).map(fixed);
    }
    let text = text.to_ascii_lowercase();
    // `-1h`, as in journalctl.
    if let Some(ago) = ago(text.strip_suffix("ago").or(text.strip_prefix('-')).unwrap_or(&text)) {
        return Some(fixed(now.saturating_sub(ago)));
    }
    if text == "now" {
        return Some(fixed(now));
    }
    let mut typed = Typed::default();
    // A day and its time are often joined by a T.
    let text = match text.split_once('t') {
        Some((day, time)) if day.ends_with(|c: char| c.is_ascii_digit()) => format!("{day} {time}"),
        _ => text,
    };
    for word in text.split([' ', ',']).filter(|word| !word.is_empty() && *word != "at") {
        typed.add(word, now)?;
    }
    typed.resolve(now)
}

/// Microseconds of `10m`, `2 days`, `an hour`, `1 hour 30 minutes`.
fn ago(text: &str) -> Option<u64> {
    let text = text.trim();
    if let Ok(duration) = text.parse::<HumanDuration>() {
        return u64::try_from(duration.get().as_micros()).ok();
    }
    let words: Vec<&str> = text.split_whitespace().filter(|word| *word != "and").collect();
    if words.is_empty() || !words.len().is_multiple_of(2) {
        return None;
    }
    words.chunks(2).try_fold(0_u64, |sum, pair| {
        let count = if matches!(pair[0], "a" | "an" | "one") { 1 } else { pair[0].parse::<u64>().ok()? };
        sum.checked_add(parse_duration(&format!("{count} {}", pair[1]))?.as_micros().try_into().ok()?)
    })
}

/// The parts of a point in time, as far as they were typed.
#[derive(Debug, Default)]
struct Typed {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    /// Hour, minute, second, microsecond.
    clock: Option<(i8, i8, i8, i32)>,
    offset: Option<Offset>,
}

impl Typed {
    /// Adds a word; `None` if it has no meaning here.
    fn add(&mut self, word: &str, now: u64) -> Option<()> {
        let today = local_date(now);
        if let Some(days) = match word {
            "today" => Some(0),
            "yesterday" => Some(1),
            _ => days_since(word, today),
        } {
            return self.set_date(today.checked_sub(days.days()).ok()?);
        }
        if let Some(month) = MONTHS.iter().position(|month| word.starts_with(month)) {
            self.month = i8::try_from(month + 1).ok();
            return Some(());
        }
        if let Some(clock) = self.clock.as_mut().filter(|_| matches!(word, "am" | "pm")) {
            clock.0 = of_half(clock.0, word)?;
            return Some(());
        }
        if let Some(offset) = offset_of(word).filter(|_| self.clock.is_some()) {
            self.offset = Some(offset);
            return Some(());
        }
        if word.contains(':') || word.ends_with("am") || word.ends_with("pm") {
            return self.set_clock(word);
        }
        let numbers: Option<Vec<i16>> = word.split(['-', '/', '.']).map(|part| part.parse().ok()).collect();
        match numbers?[..] {
            [year, month, day] if year > 31 => self.set_numbers(year, month, day),
            // With slashes, the order would be a guess.
            [day, month, year] if year > 31 && word.contains('.') => self.set_numbers(year, month, day),
            [year] if year > 31 => self.year.replace(year).is_none().then_some(()),
            [day] => self.day.replace(i8::try_from(day).ok()?).is_none().then_some(()),
            _ => None,
        }
    }

    fn set_numbers(&mut self, year: i16, month: i16, day: i16) -> Option<()> {
        self.set_date(Date::new(year, month.try_into().ok()?, day.try_into().ok()?).ok()?)
    }

    fn set_date(&mut self, date: Date) -> Option<()> {
        let is_first = self.year.is_none() && self.month.is_none() && self.day.is_none();
        (self.year, self.month, self.day) = (Some(date.year()), Some(date.month()), Some(date.day()));
        is_first.then_some(())
    }

    /// `21:40`, `21:40:05.123`, `9:40pm`, `9pm`, `21:40+01:00`.
    fn set_clock(&mut self, word: &str) -> Option<()> {
        let end = word.find(|c: char| !c.is_ascii_digit() && !":.".contains(c)).unwrap_or(word.len());
        let (clock, rest) = word.split_at(end);
        let mut parts = clock.split(':');
        let hour = parts.next()?.parse().ok()?;
        let minute = parts.next().map_or(Some(0), |part| part.parse().ok())?;
        let (second, fraction) = parts.next().map_or(("0", ""), |part| part.split_once('.').unwrap_or((part, "")));
        let digits: String = fraction.chars().chain("000000".chars()).take(6).collect();
        let hour = match rest {
            "am" | "pm" => of_half(hour, rest)?,
            "" => hour,
            _ => {
                self.offset = Some(offset_of(rest)?);
                hour
            }
        };
        let clock = (hour, minute, second.parse().ok()?, digits.parse().ok()?);
        (parts.next().is_none() && self.clock.replace(clock).is_none()).then_some(())
    }

    fn resolve(self, now: u64) -> Option<Moment> {
        let today = local_date(now);
        let (hour, minute, second, us) = self.clock.unwrap_or_default();
        let time = Time::new(hour, minute, second, us * 1000).ok()?;
        let at = |date: Date| match self.offset {
            Some(offset) => us_of(offset.to_timestamp(date.to_datetime(time)).unwrap_or(Timestamp::MAX)),
            None => local(date, time),
        };
        let is_clock = self.month.is_none() && self.day.is_none() && self.year.is_none();
        if is_clock {
            self.clock?;
            let us = at(today)?;
            let us = if us > now { at(today.yesterday().ok()?)? } else { us };
            return Some(Moment { us, is_clock, is_day: false });
        }
        let (month, day) = (self.month?, self.day?);
        let of_year = |year| Date::new(year, month, day).ok().and_then(at);
        let us = match self.year {
            Some(year) => of_year(year)?,
            // The last such day.
            None => of_year(today.year()).filter(|us| *us <= now).or_else(|| of_year(today.year() - 1))?,
        };
        Some(Moment { us, is_clock, is_day: self.clock.is_none() })
    }
}

/// The days since the last day of this name.
fn days_since(word: &str, today: Date) -> Option<i64> {
    let day = WEEKDAYS.iter().position(|day| word.starts_with(day) && (word.len() == 3 || word.ends_with("day")))?;
    Some(today.weekday().since(Weekday::from_monday_zero_offset(day.try_into().ok()?).ok()?).into())
}

fn of_half(hour: i8, half: &str) -> Option<i8> {
    (1..=12).contains(&hour).then(|| hour % 12 + if half == "pm" { 12 } else { 0 })
}

/// `z`, `utc`, `+01:00`, `-0500`.
fn offset_of(word: &str) -> Option<Offset> {
    if matches!(word, "z" | "utc" | "gmt") {
        return Some(Offset::UTC);
    }
    let sign = if word.starts_with('-') { -1 } else { 1 };
    let digits: String = word.strip_prefix(['+', '-'])?.chars().filter(|c| *c != ':').collect();
    let hours = digits.get(..2)?.parse::<i32>().ok()?;
    let minutes = if digits.len() == 2 { 0 } else { digits.get(2..4)?.parse::<i32>().ok()? };
    if digits.len() > 4 || !(0..60).contains(&minutes) {
        return None;
    }
    Offset::from_seconds(sign * (hours * 3_600 + minutes * 60)).ok()
}

fn us_of(time: Timestamp) -> Option<u64> {
    u64::try_from(time.as_microsecond()).ok()
}

/// The local time as microseconds since 1970.
fn local(date: Date, time: Time) -> Option<u64> {
    let day = (date.year().into(), date.month().cast_unsigned(), date.day().cast_unsigned());
    let [hour, minute, second] = [time.hour(), time.minute(), time.second()].map(i8::cast_unsigned);
    let seconds = local_time::seconds_of(day, (hour, minute, second))?;
    Some(seconds * 1_000_000 + u64::from(time.subsec_nanosecond().cast_unsigned() / 1000))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::local_time::rfc3339_local;

    /// Friday, 18 December 2026, 21:45:30 on the machine's clock.
    fn now() -> u64 {
        local(Date::constant(2026, 12, 18), Time::constant(21, 45, 30, 0)).unwrap()
    }

    #[test]
    fn typed_times_are_understood() {
        for (typed, expected) in [
            ("21:40", "2026-12-18T21:40:00"),
            ("21:50", "2026-12-17T21:50:00"),
            ("9:05:07.25", "2026-12-18T09:05:07.250000"),
            ("9:40pm", "2026-12-18T21:40:00"),
            ("12am", "2026-12-18T00:00:00"),
            ("today", "2026-12-18T00:00:00"),
            ("yesterday", "2026-12-17T00:00:00"),
            ("yesterday 21:50", "2026-12-17T21:50:00"),
            ("Monday 8:00", "2026-12-14T08:00:00"),
            ("2026-12-18 21:40", "2026-12-18T21:40:00"),
            ("2026-12-18T21:40", "2026-12-18T21:40:00"),
            ("2026-12-01", "2026-12-01T00:00:00"),
            ("2026/12/01 7:00", "2026-12-01T07:00:00"),
            ("18.12.2025 21:40", "2025-12-18T21:40:00"),
            ("Dec 18 21:40:05", "2026-12-18T21:40:05"),
            ("Dec 24 21:40:05", "2025-12-24T21:40:05"),
            ("18 December 2024", "2024-12-18T00:00:00"),
            ("1 hour ago", "2026-12-18T20:45:30"),
            ("an hour and 15 minutes ago", "2026-12-18T20:30:30"),
            ("2 days ago", "2026-12-16T21:45:30"),
            ("10m", "2026-12-18T21:35:30"),
            ("1h30m", "2026-12-18T20:15:30"),
            ("15 mins 1 hr ago", "2026-12-18T20:30:30"),
            ("21:40:05", "2026-12-18T21:40:05"),
            ("10m ago", "2026-12-18T21:35:30"),
            ("-1h", "2026-12-18T20:45:30"),
            ("now", "2026-12-18T21:45:30"),
        ] {
            let time = parse(typed, now()).unwrap_or_else(|| panic!("{typed}"));
            let local = rfc3339_local(time.us);
            assert!(local.starts_with(expected), "{typed}: {local}");
        }
    }

    #[test]
    fn zones_count_and_nonsense_is_refused() {
        let utc = parse("2026-12-18T20:40:00Z", now()).unwrap();
        for same in ["2026-12-18 20:40 UTC", "2026-12-18 21:40+01:00", "2026-12-18 15:40 -0500", "@1797626400"] {
            assert_eq!(parse(same, now()), Some(utc), "{same}");
        }
        for wrong in
            ["", "soon", "25:00", "21:60", "2026-13-01", "01/02/2026", "13pm", "1 parsec ago", "21:40 21:41", "5"]
        {
            assert_eq!(parse(wrong, now()), None, "{wrong:?}");
        }
        assert_eq!(parse("1 30min ago", now()), None, "two numbers are not one");
    }

    #[test]
    fn range_may_end_after_midnight() {
        let moment = |text| parse(text, now()).unwrap();
        assert_eq!(moment("21:50").after(Some(moment("21:40"))), moment("21:50").us + DAY_US);
        assert_eq!(moment("21:40").after(Some(moment("20:00"))), moment("21:40").us);
    }
}
