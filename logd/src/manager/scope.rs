//! What a path says about the lines in a file or below a directory, so that a search need not look further.
//!
//! Only what is certain counts. A name is read from a path's component if nothing else in it has a variable length,
//! and a date stands for its period in any time zone: the writer's zone may differ from the reader's.

use config_documents::schema::logd::{PathPattern, PathPiece};
use jiff::ToSpan as _;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use crate::path::Names;

/// No time zone is further from UTC.
const ZONE_MARGIN_S: i64 = 14 * 3600;

/// The files that are wanted.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scope<'a> {
    /// All if empty; so are the next two.
    pub logs: &'a [String],
    pub nodes: &'a [String],
    pub subclusters: &'a [String],
    /// The configured logs. They show where a name ends in a path such as `mail-audit-n1`.
    pub known_logs: &'a [String],
    /// Inclusive, microseconds since 1970.
    pub since_us: Option<u64>,
    /// Exclusive.
    pub until_us: Option<u64>,
}

/// A part of a path's component.
#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    /// A conversion of strftime, and its number of digits.
    Number(char, usize),
    Variable(PathPiece),
}

/// A pattern, split at its slashes.
#[derive(Debug)]
pub(super) struct Layout(Vec<Vec<Part>>);

/// What the components of a path have said so far.
#[derive(Debug, Default)]
struct Known {
    names: Names,
    year: Option<i16>,
    month: Option<i16>,
    day: Option<i16>,
    day_of_year: Option<i16>,
    hour: Option<i16>,
}

impl Scope<'_> {
    /// Criteria that the path does not contain are not applied.
    pub(super) fn has(&self, names: &Names) -> bool {
        let allows =
            |allowed: &[String], name: &String| allowed.is_empty() || name.is_empty() || allowed.contains(name);
        allows(self.logs, &names.log) && allows(self.nodes, &names.node) && allows(self.subclusters, &names.subcluster)
    }

    fn overlaps(&self, (start_s, end_s): (i64, i64)) -> bool {
        let us = |seconds: i64| u64::try_from(seconds).unwrap_or_default().saturating_mul(1_000_000);
        self.since_us.is_none_or(|since| since < us(end_s + ZONE_MARGIN_S))
            && self.until_us.is_none_or(|until| until > us(start_s - ZONE_MARGIN_S))
    }
}

impl Layout {
    pub(super) fn new(pattern: &PathPattern) -> Self {
        let mut components = vec![Vec::new()];
        for piece in pattern.pieces() {
            let parts = match piece {
                PathPiece::Text(text) => {
                    for (index, text) in text.split('/').enumerate() {
                        components.extend((index > 0).then(Vec::new));
                        components.last_mut().into_iter().for_each(|parts| parts.push(Part::Text(text.into())));
                    }
                    continue;
                }
                // These can contain slashes, so the components from here on are unknown.
                PathPiece::Time(_, 'D' | 'x' | 'c') => {
                    components.pop();
                    break;
                }
                PathPiece::Time(_, 'F') => {
                    let dash = || Part::Text("-".into());
                    vec![Part::Number('Y', 4), dash(), Part::Number('m', 2), dash(), Part::Number('d', 2)]
                }
                PathPiece::Time(_, 'Y') => vec![Part::Number('Y', 4)],
                PathPiece::Time(_, 'j') => vec![Part::Number('j', 3)],
                PathPiece::Time(_, letter @ ('y' | 'm' | 'd' | 'H' | 'M' | 'S')) => vec![Part::Number(*letter, 2)],
                other => vec![Part::Variable(other.clone())],
            };
            if let Some(last) = components.last_mut() {
                last.extend(parts);
            }
        }
        Self(components)
    }

    /// Whether the name of the log shares a component with another part of variable length.
    pub(super) fn is_ambiguous(&self) -> bool {
        let variables = |parts: &[Part]| parts.iter().filter(|part| part.bytes().is_none()).count();
        self.0.iter().any(|parts| parts.contains(&Part::Variable(PathPiece::Log)) && variables(parts) > 1)
    }

    /// False if no wanted line is in this file or below this directory. A file's path is without extensions.
    pub(super) fn may_have(&self, path: &str, scope: &Scope<'_>) -> bool {
        let mut known = Known::default();
        for (parts, name) in self.0.iter().zip(path.split('/')) {
            if known.read(parts, name).is_none() {
                return true;
            }
        }
        scope.has(&known.names) && known.period().is_none_or(|period| scope.overlaps(period))
    }
}

impl Known {
    /// Reads a component from both ends. `None` if the pattern does not produce it.
    fn read(&mut self, mut parts: &[Part], mut name: &str) -> Option<()> {
        while let Some((part, rest)) = parts.split_first()
            && let Some(bytes) = part.bytes()
        {
            let (text, behind) = name.split_at_checked(bytes)?;
            self.take(part, text)?;
            (parts, name) = (rest, behind);
        }
        while let Some((part, rest)) = parts.split_last()
            && let Some(bytes) = part.bytes()
        {
            let (before, text) = name.split_at_checked(name.len().checked_sub(bytes)?)?;
            self.take(part, text)?;
            (parts, name) = (rest, before);
        }
        match parts {
            [] if !name.is_empty() => None,
            [only] => self.take(only, name),
            _ => Some(()),
        }
    }

    fn take(&mut self, part: &Part, text: &str) -> Option<()> {
        match part {
            Part::Text(expected) => return (expected == text).then_some(()),
            Part::Number('Y', _) => self.year = Some(text.parse().ok()?),
            Part::Number('y', _) => self.year = self.year.or(Some(2000 + text.parse::<i16>().ok()?)),
            Part::Number('m', _) => self.month = Some(text.parse().ok()?),
            Part::Number('d', _) => self.day = Some(text.parse().ok()?),
            Part::Number('j', _) => self.day_of_year = Some(text.parse().ok()?),
            Part::Number('H', _) => self.hour = Some(text.parse().ok()?),
            Part::Variable(PathPiece::Log) => self.names.log = text.into(),
            Part::Variable(PathPiece::Node) => self.names.node = text.into(),
            Part::Variable(PathPiece::Subcluster) => self.names.subcluster = text.into(),
            Part::Number(..) | Part::Variable(_) => {}
        }
        Some(())
    }

    /// Start and end of the date in UTC, in seconds since 1970.
    fn period(&self) -> Option<(i64, i64)> {
        let date = |month: i16, day: i16| Date::new(self.year?, month.try_into().ok()?, day.try_into().ok()?).ok();
        let (start, length) = match (self.month, self.day, self.day_of_year) {
            (Some(month), Some(day), _) => (date(month, day)?, 1.day()),
            (_, _, Some(day)) => (date(1, 1)?.with().day_of_year(day).build().ok()?, 1.day()),
            (Some(month), ..) => (date(month, 1)?, 1.month()),
            _ => (date(1, 1)?, 1.year()),
        };
        let seconds = |date: Date| Some(date.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp().as_second());
        let (start_s, end_s) = (seconds(start)?, seconds(start.checked_add(length).ok()?)?);
        Some(match self.hour.filter(|_| length.get_days() == 1).map(i64::from) {
            Some(hour) => (start_s + hour * 3600, start_s + (hour + 1) * 3600),
            None => (start_s, end_s),
        })
    }
}

impl Part {
    /// Its length, if that is fixed.
    fn bytes(&self) -> Option<usize> {
        match self {
            Self::Text(text) => Some(text.len()),
            Self::Number(_, digits) => Some(*digits),
            Self::Variable(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_paths_that_are_certainly_outside_are_skipped() {
        // 18 December 2026, from 21:00 to 22:00 UTC.
        let (since_us, until_us) = (Some(1_797_627_600_000_000), Some(1_797_631_200_000_000));
        let scope = Scope { logs: &["mail".into()], nodes: &["a.b".into()], since_us, until_us, ..Scope::default() };
        for (pattern, inside, outside) in [
            (
                "/l/%Y/%m/%d/%{l}/%{n}",
                "/l/2026 /l/2026/12/19 /l/2026/12/18/mail/a.b /l/new",
                "/l/2025 /l/2026/11 /l/2026/12/17",
            ),
            (
                "/l/%{n}/%{l}-%F.log",
                "/l/a.b /l/a.b/mail-2026-12-18.log",
                "/l/a /l/a.b/web-2026-12-18.log /l/a.b/mail-2026-12-20.log",
            ),
            ("/l/%{n}.%{l}.%Y%m%d%H", "/l/a.b.mail.2026121821 /l/x.y.2026121809", "/l/a.b.mail.2026121805"),
            ("/l/%y/%j", "/l/26/352", "/l/26/300 /l/25"),
            ("/l/%{l}/%D/%{n}", "/l/mail/12/18/26/a.b /l/mail/01", "/l/web"),
            ("/l/%m/%d/%{l}", "/l/01/01/mail", "/l/01/01/web"),
        ] {
            let layout = Layout::new(&pattern.parse().unwrap());
            inside.split(' ').for_each(|path| assert!(layout.may_have(path, &scope), "{path}"));
            outside.split(' ').for_each(|path| assert!(!layout.may_have(path, &scope), "{path}"));
        }
    }
}
