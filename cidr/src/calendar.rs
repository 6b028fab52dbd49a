//! Times in queries as logd takes them: `21:40`, `yesterday`, `1 hour ago`. They are in this machine's time zone.

use std::ops::Range;

use cidr_engine::Timestamp;
use cidr_engine::language::{Calendar, ParseError, Statement, parse_with};
use ec_daemon::typed_time::Moment;

const SECOND_US: u64 = 1_000_000;

/// The machine's calendar at the time of a query.
pub struct LocalCalendar {
    pub now: Timestamp,
}

/// Parses a query that is asked at `now`.
pub fn parse_at(text: &str, now: Timestamp) -> Result<Statement, ParseError> {
    parse_with(text, Some(&LocalCalendar { now }))
}

impl Calendar for LocalCalendar {
    fn read(&self, text: &str, from: Option<Timestamp>) -> Option<Range<Timestamp>> {
        let now_us = u64::try_from(self.now).ok()?.checked_mul(SECOND_US)?;
        let from = from.and_then(|from| Moment::parse_at(&format!("@{from}"), now_us).ok());
        let moment = Moment::parse_at(text, now_us).ok()?;
        let start_us = moment.after(from);
        let end_us = moment.end_of_day_us().unwrap_or(start_us);
        Some((start_us / SECOND_US).cast_signed()..(end_us / SECOND_US).cast_signed())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn local(text: &str) -> Timestamp {
        (text.parse::<Moment>().unwrap().us / SECOND_US).cast_signed()
    }

    fn parsed(clauses: &str) -> Result<Statement, ParseError> {
        parse_at(&format!("show count for all in spam {clauses}"), local("2026-12-18 21:45"))
    }

    #[test]
    fn times_are_written_as_in_logd() {
        let at = |text: &str| cidr_engine::compact_timestamp(local(&format!("2026-12-{text}")));
        for (typed, meant) in [
            ("since yesterday limit 3", format!("since {} limit 3", at("17"))),
            ("since 1 hour ago mark lists", format!("since {} mark lists", at("18 20:45"))),
            ("since '2026-12-18 9:30'", format!("since {}", at("18 9:30"))),
            ("last 2 days", format!("since {}", at("16 21:45"))),
            ("on yesterday", format!("from {} to {}", at("17"), at("18"))),
            ("from monday to yesterday", format!("from {} to {}", at("14"), at("18"))),
            ("from 21:00 to 22:00", format!("from {} to {}", at("18 21:00"), at("18 22:00"))),
        ] {
            assert_eq!(parsed(typed).unwrap(), parsed(&meant).unwrap(), "{typed}");
        }
        for wrong in ["since soon", "on 21:40", "last yesterday", "from today to monday", "since"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn released_times_keep_their_meaning() {
        for clauses in ["on 2026-12-17", "since 2026-12-17T12:00 limit 3", "from 2h to 1h", "last 7d mark lists"] {
            let text = format!("show count for all in spam {clauses}");
            assert_eq!(parsed(clauses).unwrap(), parse_with(&text, None).unwrap(), "{clauses}");
        }
    }

    #[test]
    fn one_cidrsize_serves_both_families() {
        assert_eq!(parsed("cidrsize 24").unwrap(), parsed("cidrsize 24, 48").unwrap());
        assert_eq!(parsed("cidrsize 64").unwrap(), parsed("cidrsize 32, 64").unwrap());
    }
}
