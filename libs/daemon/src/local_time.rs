//! The machine's time zone and calendar.
//!
//! The zone is that of `TZ`, else of `/etc/localtime`, else UTC. It is read once. Conversions give what the C
//! library's strftime gives in the C locale, because the names of existing files were made with it.

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::LazyLock;

use jiff::civil::{Date, Time};
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// Without a zone file, jiff would search for it again for each line.
static ZONE: LazyLock<TimeZone> = LazyLock::new(system_zone);

/// Formats a time as RFC 5424 does, in the machine's time zone.
pub fn rfc3339_local(time_us: u64) -> String {
    rfc3339_in(&ZONE, time_us)
}

/// The date on the machine's clock.
pub fn local_date(time_us: u64) -> Date {
    ZONE.to_datetime(timestamp(time_us / 1_000_000)).date()
}

/// Interprets a timestamp without a zone as local time; without a year, as the one within half a year of
/// `now_us`. `month` counts from 0.
pub fn local_time_of(
    year: Option<i32>,
    month: u8,
    day: u8,
    hour: u8,
    minute: u8,
    second: u8,
    now_us: u64,
) -> Option<u64> {
    const HALF_A_YEAR_S: u64 = 183 * 86_400;
    let now_s = now_us / 1_000_000;
    let this_year = i32::from(ZONE.to_datetime(timestamp(now_s)).year());
    let years = match year {
        Some(year) => vec![year],
        None => vec![this_year, this_year - 1, this_year + 1],
    };
    let month = month.checked_add(1)?;
    let candidates = years.into_iter().filter_map(|year| seconds_of((year, month, day), (hour, minute, second)));
    let nearest = candidates.min_by_key(|time| time.abs_diff(now_s))?;
    let is_near = year.is_some() || nearest.abs_diff(now_s) <= HALF_A_YEAR_S + 86_400;
    is_near.then(|| nearest * 1_000_000)
}

/// One conversion of strftime, such as `Y`. The modifiers `E` and `O` change nothing in the C locale.
pub fn conversion(letter: char, seconds: u64) -> String {
    conversion_in(&ZONE, letter, seconds)
}

/// The seconds since 1970 of a local year, month (from 1) and day, and hour, minute and second; `None` before 1970.
///
/// As with mktime, a leap second and a day that the month lacks carry over. A time that the clock skips has the offset
/// from before the change, and so has one that it shows twice.
pub(crate) fn seconds_of(date: (i32, u8, u8), clock: (u8, u8, u8)) -> Option<u64> {
    seconds_in(&ZONE, date, clock)
}

/// The interval of the local calendar that contains a time. All values are seconds. Intervals of whole days begin at
/// midnight, also when the clocks change, and weeks begin on Monday.
pub fn interval_around(seconds: u64, length_s: NonZeroU32) -> Range<u64> {
    interval_in(&ZONE, seconds, length_s)
}

fn interval_in(zone: &TimeZone, seconds: u64, length_s: NonZeroU32) -> Range<u64> {
    const HOUR_S: i64 = 3_600;
    const WEEK_S: i64 = 7 * 24 * HOUR_S;
    const FIRST_MONDAY_S: i64 = 4 * 24 * HOUR_S;
    let time = timestamp(seconds);
    let length_s = i64::from(length_s.get());
    let offset_s = i64::from(zone.to_offset(time).seconds());
    let origin_s = if length_s % WEEK_S == 0 { FIRST_MONDAY_S } else { 0 };
    let start_of = |number: i64| {
        let local_s = origin_s + number * length_s;
        // The hour that the clock shows twice has intervals of its own.
        let local = Timestamp::from_second(local_s).ok().filter(|_| length_s > HOUR_S);
        let start = local.and_then(|local| zone.to_timestamp(TimeZone::UTC.to_datetime(local)).ok());
        start.map_or(local_s - offset_s, Timestamp::as_second)
    };
    let mut number = (time.as_second() + offset_s - origin_s).div_euclid(length_s);
    // The clock may have skipped or repeated the time at which an interval begins.
    number -= i64::from(time.as_second() < start_of(number));
    number += i64::from(time.as_second() >= start_of(number + 1));
    start_of(number).max(0).unsigned_abs()..start_of(number + 1).max(0).unsigned_abs()
}

fn system_zone() -> TimeZone {
    let of_variable = || zone_without_rule(&std::env::var("TZ").ok()?);
    TimeZone::try_system().ok().or_else(of_variable).unwrap_or(TimeZone::UTC)
}

/// A zone such as `CET-1CEST` does not say when summer time begins. jiff refuses it, and the C library assumes the
/// dates of the United States.
fn zone_without_rule(zone: &str) -> Option<TimeZone> {
    TimeZone::posix(&format!("{zone},M3.2.0,M11.1.0")).ok()
}

fn rfc3339_in(zone: &TimeZone, time_us: u64) -> String {
    let time = timestamp(time_us / 1_000_000);
    let offset = zone.to_offset(time);
    let sign = if offset.is_negative() { '-' } else { '+' };
    let minutes = offset.seconds().abs() / 60;
    format!("{}.{:06}{sign}{:02}:{:02}", offset.to_datetime(time), time_us % 1_000_000, minutes / 60, minutes % 60)
}

fn conversion_in(zone: &TimeZone, letter: char, seconds: u64) -> String {
    let time = timestamp(seconds).to_zoned_datetime(zone.clone());
    let c_locale = Config::new().custom(PosixCustom::new());
    BrokenDownTime::from(&time).to_string_with_config(&c_locale, format!("%{letter}")).unwrap_or_default()
}

fn seconds_in(zone: &TimeZone, (year, month, day): (i32, u8, u8), (hour, minute, second): (u8, u8, u8)) -> Option<u64> {
    let first = Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
    let hours = (i64::from(day) - 1) * 24 + i64::from(hour);
    let since_first = SignedDuration::from_secs(hours * 3_600 + i64::from(minute) * 60 + i64::from(second));
    let local = first.to_datetime(Time::midnight()).checked_add(since_first).ok()?;
    u64::try_from(zone.to_timestamp(local).ok()?.as_second()).ok()
}

/// Times after the year 9999 become its end.
fn timestamp(seconds: u64) -> Timestamp {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX).min(Timestamp::MAX.as_second());
    Timestamp::from_second(seconds).expect("the seconds are between 0 and the maximum")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    /// The expected texts are those of glibc. Two of the days are in a week of another year.
    #[test]
    fn conversions_equal_those_of_the_c_library() {
        let letters = "aAbBcCdDeFgGhHIjklmMpPrRsSTuUVwWxXyYzZ";
        for (seconds, expected) in [
            (
                1_798_761_845,
                "Fri|Friday|Jan|January|Fri Jan  1 01:04:05 2027|20|01|01/01/27| 1|2027-01-01|26|2026|Jan|01|01|001| 1| 1|01|\
                 04|AM|am|01:04:05 AM|01:04|1798761845|05|01:04:05|5|00|53|5|00|01/01/27|01:04:05|27|2027|+0100|CET",
            ),
            (
                1_783_259_999,
                "Sun|Sunday|Jul|July|Sun Jul  5 15:59:59 2026|20|05|07/05/26| 5|2026-07-05|26|2026|Jul|15|03|186|15| 3|07|\
                 59|PM|pm|03:59:59 PM|15:59|1783259999|59|15:59:59|7|27|27|0|26|07/05/26|15:59:59|26|2026|+0200|CEST",
            ),
            (
                1_735_556_400,
                "Mon|Monday|Dec|December|Mon Dec 30 12:00:00 2024|20|30|12/30/24|30|2024-12-30|25|2025|Dec|12|12|365|12|12|12|\
                 00|PM|pm|12:00:00 PM|12:00|1735556400|00|12:00:00|1|52|01|1|53|12/30/24|12:00:00|24|2024|+0100|CET",
            ),
        ] {
            let converted: Vec<String> =
                letters.chars().map(|letter| conversion_in(&berlin(), letter, seconds)).collect();
            assert_eq!(converted.join("|"), expected);
        }
    }

    #[test]
    fn irregular_times_are_resolved_as_by_mktime() {
        let resolved = |date, clock| rfc3339_in(&berlin(), seconds_in(&berlin(), date, clock).unwrap() * 1_000_000);
        assert_eq!(resolved((2026, 3, 29), (2, 30, 0)), "2026-03-29T03:30:00.000000+02:00", "skipped");
        assert_eq!(resolved((2026, 10, 25), (2, 30, 0)), "2026-10-25T02:30:00.000000+02:00", "shown twice");
        assert_eq!(resolved((2026, 12, 31), (23, 59, 60)), "2027-01-01T00:00:00.000000+01:00");
        assert_eq!(resolved((2026, 2, 29), (0, 0, 0)), "2026-03-01T00:00:00.000000+01:00");
        assert_eq!(seconds_in(&berlin(), (1969, 12, 31), (0, 0, 0)), None);
    }

    #[test]
    fn intervals_follow_the_local_calendar() {
        let around = |time: &str, length_s: u32| {
            let seconds = time.parse::<Timestamp>().unwrap().as_second().unsigned_abs();
            let interval = interval_in(&berlin(), seconds, length_s.try_into().unwrap());
            (rfc3339_in(&berlin(), interval.start * 1_000_000).replace(":00.000000", ""), interval.end - interval.start)
        };
        for (time, length_s, start, actual_s) in [
            ("2026-10-25T23:30+01:00", 86_400, "2026-10-25T00:00+02:00", 90_000),
            ("2026-03-29T12:00+02:00", 86_400, "2026-03-29T00:00+01:00", 82_800),
            ("2026-10-25T02:30+02:00", 3_600, "2026-10-25T02:00+02:00", 3_600),
            ("2026-10-25T02:30+01:00", 3_600, "2026-10-25T02:00+01:00", 3_600),
            ("2026-12-18T21:45+01:00", 604_800, "2026-12-14T00:00+01:00", 604_800),
        ] {
            assert_eq!(around(time, length_s), (start.into(), actual_s), "{time}");
        }
    }

    #[test]
    fn zone_without_a_rule_keeps_its_offsets() {
        let zone = zone_without_rule("NST3:30NDT").unwrap();
        assert_eq!(rfc3339_in(&zone, 1_798_761_845_000_007), "2026-12-31T20:34:05.000007-03:30");
        assert_eq!(conversion_in(&zone, 'z', 1_783_259_999), "-0230");
    }
}
