//! Times in the format of RFC 3339.
//!
//! `jiff::Timestamp` reads all of ISO 8601 but at most nine decimals, and it ends on 9999-12-30. logd passes a time on
//! unchanged only if it is RFC 3339, its cursors have 51 decimals, and the audit log hashes what is printed here. So
//! these functions have the grammar and the range of the RFC. Nothing here reads a clock.

use std::time::Duration;

use jiff::civil::{DateTime, Time, date};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

/// Parses `2026-12-18T21:40:00.5+01:00`. A time after [`Timestamp::MAX`] becomes that.
pub fn parse(text: &str) -> Option<Timestamp> {
    let (local, offset) = parse_local(text)?;
    Some(offset.to_timestamp(local).unwrap_or(Timestamp::MAX))
}

/// Like [`parse`], but returns the time as it is written, and its offset.
// logd checks each syslog message with this, and needs none of the values.
#[inline]
pub fn parse_local(text: &str) -> Option<(DateTime, Offset)> {
    // The RFC lets applications choose the character between the day and the time.
    let (&[y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2, _], rest) = text.as_bytes().split_first_chunk()? else {
        return None;
    };
    let (&[h1, h2, b':', n1, n2, b':', s1, s2], rest) = rest.split_first_chunk()? else { return None };
    let (nanos, zone) = fraction(rest)?;
    let offset = offset(zone)?;
    let year = i16::from(number(y1, y2)?) * 100 + i16::from(number(y3, y4)?);
    let is_leap_second = [s1, s2] == *b"60";
    let (second, nanos) = if is_leap_second { (59, 999_999_999) } else { (number(s1, s2)?, nanos) };
    let local = DateTime::new(year, number(m1, m2)?, number(d1, d2)?, number(h1, h2)?, number(n1, n2)?, second, nanos);
    let local = local.ok()?;
    if is_leap_second {
        let utc = local.checked_sub(offset.duration_since(Offset::UTC)).ok()?;
        if utc != utc.date().last_of_month().to_datetime(Time::MAX) {
            return None;
        }
    }
    Some((local, offset))
}

/// The date and time in UTC. `None` outside the years 0 to 9999.
pub fn utc(since_1970: SignedDuration) -> Option<DateTime> {
    date(1970, 1, 1).at(0, 0, 0, 0).checked_add(since_1970).ok().filter(|time| time.year() >= 0)
}

/// Formats a time in UTC, with as many decimals as it needs.
pub fn format(since_1970: SignedDuration) -> Option<String> {
    Some(format!("{}Z", utc(since_1970)?))
}

/// Formats a date of a certificate for messages: `2027-04-08 9:05:00.0 +00:00:00`.
pub fn certificate_date(time: Timestamp) -> String {
    time.strftime("%F %-H:%M:%S.0 +00:00:00").to_string()
}

/// The time from `earlier` to `later`. `None` if they are in the other order.
pub fn between(earlier: Timestamp, later: Timestamp) -> Option<Duration> {
    later.duration_since(earlier).try_into().ok()
}

#[inline]
fn number(tens: u8, ones: u8) -> Option<i8> {
    (tens.is_ascii_digit() && ones.is_ascii_digit()).then(|| ((tens - b'0') * 10 + (ones - b'0')).cast_signed())
}

/// Returns the nanoseconds of an optional fraction, and what follows it.
#[inline]
fn fraction(text: &[u8]) -> Option<(i32, &[u8])> {
    let Some(text) = text.strip_prefix(b".") else { return Some((0, text)) };
    let (digits, rest) = text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let weights = [100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1_000, 100, 10, 1];
    let nanos = digits.iter().zip(weights).map(|(digit, weight)| i32::from(digit - b'0') * weight).sum();
    (!digits.is_empty()).then_some((nanos, rest))
}

#[inline]
fn offset(text: &[u8]) -> Option<Offset> {
    let &[sign @ (b'+' | b'-'), h1, h2, b':', m1, m2] = text else {
        return text.eq_ignore_ascii_case(b"z").then_some(Offset::UTC);
    };
    let (hours @ ..24, minutes @ ..60) = (number(h1, h2)?, number(m1, m2)?) else { return None };
    let seconds = i32::from(hours) * 3_600 + i32::from(minutes) * 60;
    Offset::from_seconds(if sign == b'-' { -seconds } else { seconds }).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_rfc_3339_is_read() {
        for (text, meant) in [
            ("2026-12-18T21:40:00+01:30", "2026-12-18T20:10:00Z"),
            ("2026-12-18t21:40:00.5z", "2026-12-18T21:40:00.5Z"),
            ("2026-12-18 21:40:00.123456789999-00:30", "2026-12-18T22:10:00.123456789Z"),
            ("2017-01-01T00:59:60+01:00", "2016-12-31T23:59:59.999999999Z"),
        ] {
            assert_eq!(parse(text).unwrap().to_string(), meant);
        }
        assert_eq!(parse("9999-12-31T23:59:59Z"), Some(Timestamp::MAX));
        for wrong in [
            "2026-12-18T21:40Z",
            "20261218T214000Z",
            "2026-12-18T21:40:00",
            "2026-12-18T21:40:00.Z",
            "2026-12-18T21:40:00,5Z",
            "2026-12-18T21:40:00+0100",
            "2026-12-18T21:40:00+24:00",
            "2026-12-18T21:40:00Z[UTC]",
            "2026-12-18T21:40:60Z",
            "2026-02-29T21:40:00Z",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn printed_times_keep_their_form() {
        let printed = |ms| format(SignedDuration::from_millis(ms));
        assert_eq!(printed(0).unwrap(), "1970-01-01T00:00:00Z");
        assert_eq!(printed(1_795_363_200_120).unwrap(), "2026-11-22T16:00:00.12Z");
        assert_eq!(printed(253_402_300_799_000).unwrap(), "9999-12-31T23:59:59Z");
        assert_eq!(printed(253_402_300_800_000), None);
        assert_eq!(certificate_date(parse("2027-04-08T09:05:00Z").unwrap()), "2027-04-08 9:05:00.0 +00:00:00");
    }
}
