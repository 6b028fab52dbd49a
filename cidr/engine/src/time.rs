//! Timestamps and days in UTC, and their spelling in file names and results.
//!
//! A window is named by its end and belongs to the day of its last second: the window that ends at midnight
//! is the last one of the previous day. Unix time has no leap seconds, so every day has 86,400.

use std::fmt;

use jiff::civil::Date;
use jiff::tz::Offset;

pub const DAY_S: i64 = 86_400;

/// Seconds since 1970-01-01T00:00:00Z.
pub type Timestamp = i64;

/// The earliest supported time.
pub const MIN_TIMESTAMP: Timestamp = 0;
/// The latest supported time, 9999-12-31T00:00:00Z: years have four digits.
pub const MAX_TIMESTAMP: Timestamp = 253_402_214_400;

/// A UTC day, as the number of days since 1970-01-01.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Day(pub i64);

impl Day {
    /// The day of a window that ends at `end`.
    pub const fn of_end(end: Timestamp) -> Self {
        Self((end - 1).div_euclid(DAY_S))
    }

    /// The day that contains `moment`.
    pub const fn of_moment(moment: Timestamp) -> Self {
        Self(moment.div_euclid(DAY_S))
    }

    /// None if the calendar has no such date, or its year is not supported.
    pub fn from_date(year: i64, month: i64, day: i64) -> Option<Self> {
        let date = Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()?;
        (year >= 1970).then(|| Self::of_moment(date.duration_since(Date::constant(1970, 1, 1)).as_secs()))
    }

    fn date(self) -> Date {
        // jiff's timestamps end just before its last date.
        jiff::Timestamp::from_second(self.start()).map_or(Date::MAX, |start| Offset::UTC.to_datetime(start).date())
    }

    /// Midnight at the start of the day. Windows of this day end after it.
    pub const fn start(self) -> Timestamp {
        self.0 * DAY_S
    }

    /// Midnight at the end of the day. Windows of this day end at or before it.
    pub const fn end(self) -> Timestamp {
        (self.0 + 1) * DAY_S
    }

    /// The date as `20080423`.
    pub fn compact(self) -> String {
        let date = self.date();
        format!("{:04}{:02}{:02}", date.year(), date.month(), date.day())
    }

    pub(crate) fn first_of_month(self) -> Self {
        Self(self.0 - i64::from(self.date().day()) + 1)
    }

    /// The first day of the following month.
    pub(crate) fn next_month(self) -> Self {
        Self(self.first_of_month().0 + i64::from(self.date().days_in_month()))
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.date())
    }
}

/// The time as `20080423T123000`.
pub fn compact_timestamp(time: Timestamp) -> String {
    let day = Day::of_moment(time);
    let second = time - day.start();
    format!("{}T{:02}{:02}{:02}", day.compact(), second / 3600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn dates_round_trip_through_day_numbers() {
        assert_eq!(Day::from_date(1970, 1, 1), Some(Day(0)));
        assert_eq!(Day::from_date(2008, 4, 23).unwrap().start(), 1_208_908_800);
        assert_eq!(Day::from_date(9999, 12, 31).unwrap().start(), MAX_TIMESTAMP);
        for invalid in [(2023, 2, 29), (2100, 2, 29), (2024, 4, 31), (2024, 0, 1), (2024, 13, 1), (1969, 12, 31)] {
            assert_eq!(Day::from_date(invalid.0, invalid.1, invalid.2), None, "{invalid:?}");
        }
        assert_eq!(Day::from_date(1996, 2, 29).unwrap().to_string(), "1996-02-29");
        assert_eq!(compact_timestamp(MAX_TIMESTAMP - 1), "99991230T235959");
        assert_eq!(compact_timestamp(MAX_TIMESTAMP), "99991231T000000");
        assert_eq!(Day::of_moment(MAX_TIMESTAMP).next_month().start(), MAX_TIMESTAMP + DAY_S);
    }

    #[test]
    fn midnight_ends_the_previous_day() {
        let day = Day::from_date(2008, 4, 23).unwrap();
        assert_eq!(Day::of_end(day.start() + 1), day);
        assert_eq!(Day::of_end(day.end()), day);
        assert_eq!(Day::of_end(day.end() + 1), Day(day.0 + 1));
        assert_eq!(compact_timestamp(day.end()), "20080424T000000");
        assert_eq!(Day::from_date(2008, 12, 9).unwrap().next_month().compact(), "20090101");
    }
}
