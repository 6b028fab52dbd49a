//! The timestamps of syslog senders.
//!
//! Every form that [`Calendar`] reads becomes RFC 3339. A time without a zone is local; without a year it is the
//! nearest to now.

use ec_daemon::local_time::local_date;
use ec_wire::log_stamp::{Calendar, epoch_at_start};
use jiff::civil::Date;

use crate::path::{local_time_of, rfc3339_local};

/// A time at the beginning of a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stamp<'a> {
    /// RFC 3339.
    pub(super) time: String,
    /// A colon closed the time: the tag follows, not a host.
    pub(super) closed: bool,
    pub(super) rest: &'a [u8],
}

/// The time that the message begins with.
pub(super) fn parse(message: &[u8], now_us: u64) -> Option<Stamp<'_>> {
    let message = without_blanks(message);
    // The mark of an unsynchronized clock.
    let message = message.strip_prefix(b"*").or_else(|| message.strip_prefix(b".")).unwrap_or(message);
    let (time, mut rest) = match epoch_at_start(message) {
        Some((time_us, rest)) => (rfc3339_local(time_us), rest),
        None => {
            let (calendar, rest) = Calendar::at_start(message)?;
            (to_rfc3339(calendar, now_us)?, rest)
        }
    };
    let mut closed = false;
    while let Some(next) = rest.strip_prefix(b":") {
        (closed, rest) = (true, next);
    }
    if !closed && rest.first().is_some_and(|byte| *byte != b' ') {
        // The digits belonged to something else.
        return None;
    }
    Some(Stamp { time, closed, rest: without_blanks(rest) })
}

/// The time of a message that consists of fields, such as `date=2026-12-18 time=21:25:06`.
pub(super) fn parse_fields(message: &[u8], now_us: u64) -> Option<String> {
    let head = String::from_utf8_lossy(&message[..message.len().min(256)]).into_owned();
    let field = |name: &str| {
        let word = head.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))?;
        Some(word.trim_matches('"').to_owned())
    };
    let text = format!("{}T{}{}", field("date")?, field("time")?, field("tz").unwrap_or_default());
    parse(text.as_bytes(), now_us).filter(|stamp| stamp.rest.is_empty()).map(|stamp| stamp.time)
}

fn without_blanks(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| **byte == b' ').count()..]
}

fn is_valid(calendar: Calendar) -> bool {
    // 2024 has a 29th of February, like any year that is not known.
    let Ok(year) = calendar.year.unwrap_or(2024).try_into() else { return false };
    let date = Date::new(year, calendar.month.cast_signed(), calendar.day.cast_signed());
    date.is_ok() && calendar.hour < 24 && calendar.minute < 60 && calendar.second <= 60
}

fn to_rfc3339(calendar: Calendar, now_us: u64) -> Option<String> {
    if !is_valid(calendar) {
        return None;
    }
    let Calendar { month, day, hour, minute, second, micros, .. } = calendar;
    match (calendar.year, calendar.zone) {
        (Some(year), Some(zone)) => {
            let zone = match zone {
                0 => "Z".to_owned(),
                _ => {
                    let sign = if zone < 0 { '-' } else { '+' };
                    format!("{sign}{:02}:{:02}", zone.abs() / 60, zone.abs() % 60)
                }
            };
            let fraction = if micros == 0 { String::new() } else { format!(".{micros:06}") };
            Some(format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}"))
        }
        (None, Some(_)) => {
            // The nearest year in local time is the nearest one in any zone, but for a few hours.
            let near = local_time_of(None, month - 1, day, hour, minute, second, now_us)?;
            to_rfc3339(Calendar { year: Some(local_date(near).year().into()), ..calendar }, now_us)
        }
        (year, None) => {
            let time_us = local_time_of(year, month - 1, day, hour, minute, second, now_us)?;
            Some(rfc3339_local(time_us + u64::from(micros)))
        }
    }
}
