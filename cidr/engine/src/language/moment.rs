//! Parses the dates and times of queries: `20080423`, `2008-04-23T12:00:00+02:00`, `2h`.

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

use super::ast::Moment;
use crate::time::{DAY_S, Day, MAX_TIMESTAMP, MIN_TIMESTAMP};

/// What errors list as expected.
pub(crate) const EXPECTED: &str = "a date such as 20080423, 2008-04-23T12:00:00Z or 2h";

/// Why a word is not a date, time or duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MomentError {
    #[error("this is not a duration")]
    Duration,
    #[error("this is too long ago")]
    TooLongAgo,
    #[error("this is not a date")]
    Date,
    #[error("counts begin in 1970")]
    Before1970,
    #[error("there is no {year:04}-{month:02}-{day:02}")]
    NoSuchDate { year: i64, month: i64, day: i64 },
    #[error("\"{0}\" is not a time such as 120000 or 12:00:00")]
    Time(String),
    #[error("\"{0}\" is not a time zone such as Z or +02:00")]
    Zone(String),
    #[error("this is out of range")]
    OutOfRange,
}

pub(crate) fn parse_moment(text: &str) -> Result<Moment, MomentError> {
    if text.ends_with(['s', 'm', 'h', 'd', 'w', 'S', 'M', 'H', 'D', 'W']) {
        return parse_seconds(&text.to_ascii_lowercase()).map(Moment::Ago);
    }
    let (date, time) = match text.find(['T', 't']) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    let day = parse_date(date)?;
    let Some(time) = time else { return Ok(Moment::Day(day)) };
    let stamp = day.start() + parse_time(time)?;
    if (MIN_TIMESTAMP..=MAX_TIMESTAMP).contains(&stamp) { Ok(Moment::At(stamp)) } else { Err(MomentError::OutOfRange) }
}

/// Parses `2h`, `1h30m` or `1.5h`. Counts know no fractions of a second.
fn parse_seconds(text: &str) -> Result<i64, MomentError> {
    // jiff would also take signs, and a comma as the decimal point.
    if !text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.') {
        return Err(MomentError::Duration);
    }
    let span = SpanParser::new().parse_span(text);
    match span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours())) {
        Ok(duration) if duration.as_secs() > MAX_TIMESTAMP => Err(MomentError::TooLongAgo),
        Ok(duration) if duration.subsec_nanos() == 0 => Ok(duration.as_secs()),
        Err(_) if text.len() > 1 && text.bytes().rev().skip(1).all(|b| b.is_ascii_digit()) => {
            Err(MomentError::TooLongAgo)
        }
        _ => Err(MomentError::Duration),
    }
}

fn parse_date(text: &str) -> Result<Day, MomentError> {
    let digits: String = match text.len() {
        8 => text.into(),
        10 if text.as_bytes()[4] == b'-' && text.as_bytes()[7] == b'-' => text.replace('-', ""),
        _ => return Err(MomentError::Date),
    };
    let number = |from: usize, to: usize| digits.get(from..to).and_then(parse_digits);
    let (Some(year), Some(month), Some(day)) = (number(0, 4), number(4, 6), number(6, 8)) else {
        return Err(MomentError::Date);
    };
    if year < 1970 {
        return Err(MomentError::Before1970);
    }
    Day::from_date(year, month, day).ok_or(MomentError::NoSuchDate { year, month, day })
}

fn parse_digits(text: &str) -> Option<i64> {
    text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// Seconds since midnight UTC. A time zone can make them negative.
fn parse_time(text: &str) -> Result<i64, MomentError> {
    let zone_at = text.find(['Z', 'z', '+', '-']).unwrap_or(text.len());
    let (clock, zone) = text.split_at(zone_at);
    let invalid = || MomentError::Time(text.to_owned());
    let digits: String = if clock.contains(':') {
        if clock.split(':').any(|part| part.len() != 2) {
            return Err(invalid());
        }
        clock.replace(':', "")
    } else {
        clock.into()
    };
    let number = |from: usize| digits.get(from..from + 2).and_then(parse_digits);
    let (hour, minute, second) = match digits.len() {
        2 => (number(0), Some(0), Some(0)),
        4 => (number(0), number(2), Some(0)),
        6 => (number(0), number(2), number(4)),
        _ => return Err(invalid()),
    };
    let (Some(hour), Some(minute), Some(second)) = (hour, minute, second) else { return Err(invalid()) };
    let seconds = hour * 3_600 + minute * 60 + second;
    if minute > 59 || second > 59 || seconds > DAY_S {
        return Err(invalid());
    }
    Ok(seconds - parse_zone(zone)?)
}

/// The offset from UTC in seconds.
fn parse_zone(text: &str) -> Result<i64, MomentError> {
    let invalid = || MomentError::Zone(text.to_owned());
    if text.is_empty() || text.eq_ignore_ascii_case("z") {
        return Ok(0);
    }
    let (sign, rest) = text.split_at(1);
    let digits = rest.replace(':', "");
    let (hours, minutes) = match (rest.len(), digits.len()) {
        (2, 2) => (parse_digits(&digits), Some(0)),
        (4, 4) | (5, 4) => (digits.get(..2).and_then(parse_digits), digits.get(2..).and_then(parse_digits)),
        _ => return Err(invalid()),
    };
    let (Some(hours @ 0..=14), Some(minutes @ 0..=59)) = (hours, minutes) else { return Err(invalid()) };
    let seconds = hours * 3_600 + minutes * 60;
    Ok(if sign == "-" { -seconds } else { seconds })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn all_spellings_of_a_moment_parse() {
        let day = Day::from_date(2008, 4, 23).unwrap();
        for text in ["20080423", "2008-04-23"] {
            assert_eq!(parse_moment(text), Ok(Moment::Day(day)), "{text}");
        }
        let noon = Moment::At(day.start() + DAY_S / 2);
        for text in [
            "20080423T120000",
            "20080423T12",
            "20080423t1200z",
            "2008-04-23T12:00:00",
            "2008-04-23T12:00Z",
            "2008-04-23T14:00:00+02:00",
            "20080423T140000+0200",
            "20080423T143000+0230",
            "20080423T070000-05",
        ] {
            assert_eq!(parse_moment(text), Ok(noon), "{text}");
        }
        assert_eq!(parse_moment("20080423T240000"), Ok(Moment::At(day.end())));
        for (text, seconds) in [
            ("0s", 0),
            ("5M", 300),
            ("2h", 7_200),
            ("30D", 30 * DAY_S),
            ("2w", 14 * DAY_S),
            ("253402214400s", MAX_TIMESTAMP),
            ("1h30m", 5_400),
            ("1.5h", 5_400),
        ] {
            assert_eq!(parse_moment(text), Ok(Moment::Ago(seconds)), "{text}");
        }
        for text in ["253402214401s", "99999999w"] {
            assert_eq!(parse_moment(text), Err(MomentError::TooLongAgo), "{text}");
        }
        for text in [
            "",
            "2008",
            "20080432",
            "2008-4-23",
            "20080423T",
            "20080423T250000",
            "20080423T126000",
            "20080423T1",
            "20080423T12:0",
            "20080423T120000+2",
            "20080423T120000+0260",
            "h",
            "-2h",
            "1,5h",
            "1.5s",
            "99999999999999999999d",
            "19691231",
            "20080423+0200",
            "２０080423",
            "2008-04é3",
            "今今今",
            "20080423T12é",
        ] {
            assert!(parse_moment(text).is_err(), "{text}");
        }
    }
}
