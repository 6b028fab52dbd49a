//! A bounded page of lines, for clients that are not on this machine.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use config_documents::schema::logd::PathPattern;
use ec_wire::daemons::logd as answers;
use serde::Serialize;

use super::context::{Context, Print};
use super::matcher::{Matcher, Options};
use super::position::{Cursor, Position};
use super::{Filter, Line, Scan, files, lacks};
use crate::path::rfc3339_local;

/// The default and the maximum number of lines of a page.
pub const PAGE_LINES: (usize, usize) = (1_000, 10_000);
/// The limit of a page's size; the last line may exceed it.
pub const PAGE_BYTES: usize = 4 << 20;
/// The limit of the time spent on a page.
pub const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of a compiled regular expression.
const REGEX_BYTES: usize = 1 << 20;

/// How far a page with context begins before its cursor, for the lines around its first matches.
const CONTEXT_LEAD_US: u64 = 10_000_000;

/// Selects the lines of a page.
#[derive(Debug)]
pub struct Selection {
    pub filter: Filter,
    pub limit: usize,
    /// So many lines of the same node before and after each match, too.
    pub context: usize,
    /// The last lines of the range instead of the first ones.
    pub newest: bool,
    pub matcher: Option<Matcher>,
    /// Where the page before has ended.
    cursor: Option<Cursor>,
}

/// A regular expression as the client wrote it.
#[derive(Debug, Clone, Copy)]
pub struct Search<'a> {
    pub regex: &'a str,
    pub ignore_case: bool,
    /// Selects the lines that do not match.
    pub invert: bool,
}

/// A line of a page.
#[derive(Debug, Serialize, derive_more::Deref, derive_more::DerefMut)]
#[serde(transparent)]
pub struct Row(answers::Line);

#[derive(Debug, Serialize)]
pub struct Page {
    pub lines: VecDeque<Row>,
    /// Set if there are more lines: continue with this [`Cursor`] as `since`.
    pub more: Option<String>,
    /// Of the newest lines: the range has earlier ones, all of them before the first line's time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_earlier: bool,
    pub unread: Vec<String>,
    /// The manager lacks lines of the range that are older than this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
    /// Why the manager may lack further lines.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
}

impl Row {
    pub fn of(time_us: u64, node: &str, text: &[u8]) -> Self {
        let line = String::from_utf8_lossy(text).into_owned();
        Self(answers::Line { time: rfc3339_local(time_us), node: node.into(), line, context: false, after_gap: false })
    }
}

impl Selection {
    /// Compiles the regular expression, which can take long. Blocks.
    pub fn new(filter: Filter, limit: usize, search: Option<Search<'_>>) -> Result<Self, regex::Error> {
        let compile = |Search { regex, ignore_case, invert }| {
            Self::matcher(regex, Options { ignore_case, invert, ..Options::default() })
        };
        Ok(Self { filter, limit, context: 0, newest: false, matcher: search.map(compile).transpose()?, cursor: None })
    }

    /// Compiles a client's pattern, within a limit. Blocks.
    pub fn matcher(pattern: &str, options: Options) -> Result<Matcher, regex::Error> {
        Matcher::with_limit(pattern, options, REGEX_BYTES)
    }

    /// Continues the search whose page has ended with a cursor, if there is one.
    pub fn continue_at(&mut self, cursor: Option<Cursor>) {
        self.filter.since_us = cursor.map(|cursor| cursor.since_us).or(self.filter.since_us);
        self.cursor = cursor;
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        self.matcher.as_ref().is_none_or(|matcher| matcher.matches(text))
    }

    /// Reads the selected lines in time order, up to the limits of a page. Blocks.
    pub fn page(&self, pattern: &PathPattern) -> std::io::Result<Page> {
        let (started, mut bytes) = (Instant::now(), 0);
        let mut page = Page {
            lines: VecDeque::new(),
            more: None,
            has_earlier: false,
            unread: Vec::new(),
            complete_since: lacks::complete_since(pattern, &self.filter),
            lacks: lacks::notes(pattern, &self.filter),
        };
        let (lines, more, unread) = (&mut page.lines, &mut page.more, &mut page.unread);
        let mut dropped = None;
        let mut context = Context::new(self.context, self.context);
        let lead_us = if self.context > 0 { CONTEXT_LEAD_US } else { 0 };
        let from_us = self.cursor.map(|cursor| cursor.latest_us.saturating_sub(lead_us));
        let files = files(pattern, &Filter { since_us: self.filter.since_us.max(from_us), ..self.filter.clone() });
        let scan =
            Scan { files: &files, filter: &self.filter, matcher: self.matcher.as_ref().filter(|_| self.context == 0) };
        let start = self.cursor.map(|cursor| cursor.position_in(&files)).unwrap_or_default();
        let from = if lead_us > 0 {
            Position { latest_us: from_us.unwrap_or_default(), ..Position::default() }
        } else {
            start
        };
        let each = |position: Position, line: Option<Line<'_>>| {
            // A page is full only if another line follows. Each page gets further than the one before it.
            let is_full = line.is_some() && !self.newest && (lines.len() >= self.limit || bytes >= PAGE_BYTES);
            if is_full || (position > start && started.elapsed() >= PAGE_TIMEOUT) {
                *more = Some(scan.cursor_at(position).to_string());
                return Ok(false);
            }
            let Some(line) = line else { return Ok(true) };
            let mut after_gap = false;
            let prints = context.add(line, scan.matcher.is_some() || self.matches(line.text));
            for print in prints.into_iter().filter(|_| position >= start) {
                let (line, context) = match print {
                    Print::Separator => {
                        after_gap = true;
                        continue;
                    }
                    Print::Context(line) => (line, true),
                    Print::Match(line) => (line, false),
                };
                let row = Row::of(line.time_us, &line.node, &line.text);
                bytes += row.line.len();
                lines.push_back(Row(answers::Line { context, after_gap: std::mem::take(&mut after_gap), ..row.0 }));
            }
            while self.newest && (lines.len() > self.limit || bytes > PAGE_BYTES && lines.len() > 1) {
                let Some(oldest) = lines.pop_front() else { break };
                bytes -= oldest.line.len();
                dropped = Some(oldest.0.time);
            }
            Ok(true)
        };
        scan.steps(from, each, |path, error| {
            tracing::error!(path = %path.display(), %error, "a file is skipped");
            unread.push(path.display().to_string());
        })?;
        // The earlier lines of the same instant would be missing on the page before. A burst that fills the
        // page stays.
        if let Some(later) = page.lines.iter().position(|row| Some(&row.time) != dropped.as_ref()) {
            page.lines.drain(..later);
        }
        page.has_earlier = dropped.is_some();
        Ok(page)
    }
}
