//! The times that lines of logs name, and whose clock they are from.

use std::sync::LazyLock;

use cidr_engine::Timestamp;
use ec_blocks::find_address;
use ec_wire::log_stamp::Calendar;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use regex::{Captures, Regex};

use super::fields::time_field;

/// A time is in the first bytes of a line.
const MAX_HEAD_BYTES: usize = 256;
const DAY_S: i64 = 86_400;
/// A clock may be ahead by this.
pub const AHEAD_S: i64 = 60;
/// 2010-01-01. Smaller numbers are no seconds since 1970.
const FIRST_EPOCH: Timestamp = 1_262_304_000;

/// What writes its lines by one clock. Lines of several hosts may be in one log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Source {
    /// The form of the time: several services may write to a log.
    form: usize,
    /// Empty if lines of this form name none.
    pub host: Box<str>,
    /// The line says in which zone its time is. logd adds a zone to syslog messages without one.
    pub has_zone: bool,
    pub is_syslog: bool,
}

/// When a line was received, and when it says that it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineTime {
    pub received: Timestamp,
    pub written: Timestamp,
    pub source: Source,
    /// It was in its file before logd followed that.
    pub is_backlog: bool,
}

/// How well the time is known at which a line counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// Alarms rely on it.
    Certain,
    /// It fits the lines around it, but alarms do not rely on it.
    Likely,
    /// The line names no zone, and nothing shows that of its host.
    Assumed,
}

/// The forms of times in log files. Clients choose names and addresses of pages, so only the places count in
/// which services write the time. [`Calendar`] reads the group `stamp`.
static FORMS: LazyLock<[Regex; 6]> = LazyLock::new(|| {
    [
        // Dec 18 07:13:43, [Fri Dec 18 07:13:43.123456 2026]
        format!(r"^\[?(?:[A-Z][a-z]{{2}} )?(?<stamp>{MONTH} +\d\d? {TIME}(?: \d{{4}}\b)?)"),
        // 2026-12-18T07:13:43.123+01:00, 2026/12/18 07:13:43, INFO [2026-12-18 07:13:43,123], Fri 2026-12-18 07:13:43
        format!(
            r"^\W{{0,2}}(?:[A-Z]{{3,8}}\W{{1,3}}|{WEEKDAY} )?(?<stamp>\d{{4}}[-/]\d\d[-/]\d\d(?<separator>[T ]){TIME}(?: ?(?:Z|UTC|GMT|[+-]\d\d:?\d\d)\b)?)"
        ),
        // 1797574423.123, [1797574423], 1797574423123
        r"^\[?(?<epoch>[0-9]{10})(?:(?:[0-9]{3}){1,3}|\.[0-9]+)?(?:[\]\s,;:|]|$)".to_owned(),
        // [18-Dec-2026 07:13:43 +0100], 18/Dec/2026:07:13:43
        format!(r"^\[?(?<stamp>\d\d[-/]{MONTH}[-/]\d{{4}}[ :]{TIME}(?: (?:UTC|[+-]\d{{4}})\b)?)"),
        // 2026 Dec 18 07:13:43
        format!(r"^(?<stamp>\d{{4}} {MONTH} +\d\d? {TIME})"),
        // Dec 18 2026 07:13:43
        format!(r"^(?<stamp>{MONTH} +\d\d? \d{{4}} {TIME})"),
    ]
    .map(|form| Regex::new(&form).expect("the expression is constant"))
});

/// The form of web servers, behind the client's address: `192.0.2.1 - - [18/Dec/2026:07:13:43 +0100]`.
static BRACKETS: LazyLock<Regex> = LazyLock::new(|| {
    let form = format!(r"\[(?<stamp>\d\d/{MONTH}/\d{{4}}:{TIME} ?(?:[+-]\d{{4}})?)\]");
    Regex::new(&form).expect("the expression is constant")
});

const WEEKDAY: &str = "(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)";
const MONTH: &str = "[A-Z][a-z]{2}";
const TIME: &str = r"\d\d:\d\d:\d\d(?:[.,]\d+)?";

/// The time that a line names; without a zone, in `zone`. `None` if it has none that is understood.
pub fn line_time(line: &str, received: Timestamp, zone: &TimeZone) -> Option<LineTime> {
    let field = time_field(line);
    let line = field.as_deref().unwrap_or(line);
    let end = (0..=line.len().min(MAX_HEAD_BYTES)).rev().find(|end| line.is_char_boundary(*end))?;
    let head = &line[..end];
    let is_syslog = field.is_none() && head.starts_with('<');
    let head = if is_syslog { head.split_once('>')?.1.strip_prefix("1 ")? } else { head };
    let found = FORMS.iter().enumerate().find_map(|(form, regex)| Some((form, regex.captures(head)?)));
    let (form, found) = found.or_else(|| Some((FORMS.len(), in_brackets(head)?)))?;
    let (written, names_zone) = match found.name("epoch") {
        Some(epoch) => {
            (epoch.as_str().parse().ok().filter(|time| (FIRST_EPOCH..=received + DAY_S).contains(time))?, true)
        }
        None => {
            let calendar = Calendar::whole(found.name("stamp")?.as_str().trim_end().as_bytes())?;
            (calendar_time(calendar, received, zone)?, calendar.zone.is_some())
        }
    };
    let has_zone = !is_syslog && names_zone;
    // Other programs write levels, threads or numbers behind the time.
    let names_host =
        found.name("separator").map_or(form == 0 && !head.starts_with('['), |separator| separator.as_str() == "T");
    let rest = found.get(0).map_or("", |time| &head[time.end()..]);
    let host = rest.split_ascii_whitespace().next().filter(|_| names_host).unwrap_or_default().into();
    let form = if field.is_some() { FORMS.len() + 1 + form } else { form };
    Some(LineTime { received, written, source: Source { form, host, has_zone, is_syslog }, is_backlog: false })
}

/// The time of a line in the zone that its series names; `None` if the line has no time, or a zone of its own.
pub fn time_in_zone(line: &str, received: Timestamp, zone: &TimeZone, machine: &TimeZone) -> Option<Timestamp> {
    let LineTime { written, source, .. } = line_time(line, received, zone)?;
    if !source.is_syslog {
        return (!source.has_zone).then_some(written);
    }
    // logd gives a syslog message without a zone that of the machine.
    let local = machine.to_datetime(jiff::Timestamp::from_second(written).ok()?);
    let is_local = line.split(' ').nth(1)?.starts_with(&local.to_string());
    let in_zone = zone.to_timestamp(local).ok()?.as_second();
    (is_local && (received - written).abs() > AHEAD_S).then_some(in_zone)
}

/// The zone with a name of the time zone database, or an offset such as `+05:30`.
pub fn zone(name: &str) -> Option<TimeZone> {
    if name == "UTC" || name.starts_with(['+', '-']) {
        return zone_offset(name).map(TimeZone::fixed);
    }
    TimeZone::get(name).ok()
}

fn in_brackets(head: &str) -> Option<Captures<'_>> {
    head.split(' ').take(2).find_map(find_address)?;
    // The request is quoted. Before it, the name of a user may contain another time.
    let mut found = BRACKETS.captures_iter(head.split('"').next()?);
    let first = found.next()?;
    found.next().is_none().then_some(first)
}

fn calendar_time(calendar: Calendar, received: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let Calendar { month, day, hour, minute, second, .. } = calendar;
    let [month, day, hour, minute, second] = [month, day, hour, minute, second.min(59)].map(u8::cast_signed);
    let offset = calendar.zone.and_then(|minutes| Offset::from_seconds(60 * minutes).ok());
    let zone = offset.map_or_else(|| zone.clone(), TimeZone::fixed);
    let time_in = |year: i16| {
        let time = DateTime::new(year, month, day, hour, minute, second, 0).ok()?;
        // In autumn, an hour is there twice: it is the second one, unless that has yet to come.
        let found = zone.to_ambiguous_timestamp(time);
        let later = found.later().ok()?.as_second();
        if later <= received + AHEAD_S { Some(later) } else { Some(found.earlier().ok()?.as_second()) }
    };
    match calendar.year {
        Some(year) => time_in(year.try_into().ok()?),
        None => {
            let this_year = zone.to_datetime(jiff::Timestamp::from_second(received).ok()?).year();
            // After New Year, lines of December follow.
            let mut times = [this_year + 1, this_year, this_year - 1].into_iter().filter_map(time_in);
            times.find(|time| *time <= received + DAY_S)
        }
    }
}

/// `Z`, `+0100` or `+01:00`.
fn zone_offset(text: &str) -> Option<Offset> {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let minutes = match digits.parse::<i32>() {
        Ok(number) => number / 100 * 60 + number % 100,
        Err(_) => 0,
    };
    Offset::from_seconds(if text.starts_with('-') { -60 * minutes } else { 60 * minutes }).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// 2026-12-18 07:13:43 UTC.
    const WRITTEN: Timestamp = 1_797_578_023;

    #[test]
    fn times_of_common_logs_are_understood() {
        let zone = TimeZone::fixed(Offset::constant(1));
        let written = |line: &str, received| line_time(line, received, &zone).map(|line| line.written);
        for line in [
            "Dec 18 08:13:43 h sshd[9]: Failed password for root from 192.0.2.76 port 42393 ssh2",
            "[Fri Dec 18 08:13:43.123456 2026] [auth_basic:error] [pid 9] [client 192.0.2.76:4242] user x not found",
            "2026-12-18T07:13:43.123456+00:00 h sshd[9]: Failed password for root from 192.0.2.76",
            "2026-12-18T05:43:43-01:30 h sshd[9]: Failed password for root from 192.0.2.76",
            "2026-12-18 08:13:43,123 fail2ban.filter [9]: INFO [sshd] Found 192.0.2.76",
            "2026-12-18 07:13:43.123 UTC [9] x@y FATAL:  password authentication failed for user \"x\"",
            "<34>1 2026-12-18T08:13:43+01:00 h su - - - failed",
            "2026/12/18 08:13:43 [error] 9#9: *1 access forbidden by rule, client: 192.0.2.76",
            "192.0.2.76 - - [18/Dec/2026:07:13:43 +0000] \"POST /wp-login.php HTTP/1.1\" 200 4242",
            "1797578023.123     57 192.0.2.76 TCP_DENIED/403 3800 GET http://example.com/",
            "[1797578023] [0] login of 192.0.2.76 failed",
            "1797578023456 192.0.2.76",
            "[18-Dec-2026 07:13:43 +0000]: <a> IMAP Error: Login failed",
            r#"{"user":{"time":"2020-01-01T00:00:00Z"},"time":"2026-12-18T07:13:43+00:00","ip":"192.0.2.76"}"#,
            r#"{"level":"error","ts":1797578023.25}"#,
            r#"{"@timestamp":1797578023456}"#,
            r#"{"time_local":"18/Dec/2026:07:13:43 +0000"}"#,
            r#"user="a \" time=2020-01-01T00:00:00Z b" time="2026-12-18 08:13:43" client=192.0.2.76"#,
            "ts=2026-12-18T07:13:43.5Z level=warn",
            "date=2026-12-18 time=08:13:43 srcip=192.0.2.76",
        ] {
            assert_eq!(written(line, WRITTEN + 7_200), Some(WRITTEN), "{line}");
        }
        for line in [
            "192.0.2.76 failed",
            "9797578023 192.0.2.76",
            r#"{"time":0.25,"user":"2020-01-01T00:00:00Z"}"#,
            "login failed for time=2020-01-01T00:00:00Z from 192.0.2.76",
            "Foo 18 08:13:43 x",
            "",
            // Names that a client has chosen.
            "<34>Dec 18 08:13:43 h sshd[9]: Invalid user x>1 2020-01-01T00:00:00Z from 192.0.2.76",
            "sshd: Failed password for 2020-01-01 00:00:00 from 192.0.2.76",
            "login of [01/Jan/2020:00:00:00 +0000] from 192.0.2.76 failed",
            "192.0.2.76 - [01/Jan/2020:00:00:00 +0000] [18/Dec/2026:07:13:43 +0000] \"GET / HTTP/1.1\" 401 0",
        ] {
            assert_eq!(written(line, WRITTEN), None, "{line}");
        }
        // Without a year, it is the last one; a clock may be ahead by some hours.
        let line = "Dec 18 08:13:43 h sshd[9]: x";
        assert_eq!(written(line, WRITTEN + 30 * DAY_S), Some(WRITTEN));
        assert_eq!(written(line, WRITTEN - 7_200), Some(WRITTEN));
        assert_eq!(written(line, WRITTEN - 2 * DAY_S), Some(WRITTEN - 365 * DAY_S));
    }

    #[test]
    fn named_zone_applies_to_lines_without_one() {
        let time = |line| time_in_zone(line, WRITTEN, &zone("+05:30").unwrap(), &TimeZone::UTC);
        assert_eq!(time("Dec 18 12:43:43 h sshd[9]: x"), Some(WRITTEN));
        assert_eq!(time("<34>1 2026-12-18T12:43:43+00:00 h sshd 9 - - x"), Some(WRITTEN), "the zone is logd's");
        assert_eq!(time("<34>1 2026-12-18T07:13:43+00:00 h sshd 9 - - x"), None, "it is live as it stands");
        assert_eq!(time("2026-12-18T05:13:43-02:00 h sshd[9]: x"), None);
        assert!(zone("Europe/Nowhere").is_none());
    }

    #[test]
    fn hosts_are_those_of_syslog() {
        for (line, host) in [
            ("Dec 18 08:13:43 mx1 sshd[9]: x", "mx1"),
            ("2026-12-18T08:13:43.123 mx1 sshd[9]: x", "mx1"),
            ("<34>1 2026-12-18T08:13:43+01:00 mx1 su - - - x", "mx1"),
            ("[Fri Dec 18 08:13:43.123456 2026] [core:error] x", ""),
            ("2026-12-18 08:13:43 1vW3fT-0001aB-2c H=mx1 x", ""),
        ] {
            assert_eq!(&*line_time(line, WRITTEN, &TimeZone::UTC).unwrap().source.host, host, "{line}");
        }
    }
}
