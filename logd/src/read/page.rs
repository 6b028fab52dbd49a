//! A bounded page of lines, for clients that are not on this machine.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use cluster::api::daemons::logd as answers;
use cluster::documents::schema::logd::PathPattern;
use serde::Serialize;

use super::context::{Context, Print};
use super::{Filter, Line, files, merge};
use crate::path::rfc3339_local;

/// The default and the maximum number of lines of a page.
pub const PAGE_LINES: (usize, usize) = (1_000, 10_000);
/// The limit of a page's size; the last line may exceed it.
const PAGE_BYTES: usize = 4 << 20;
/// The limit of the time spent on a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of a compiled regular expression.
const REGEX_BYTES: usize = 1 << 20;

/// Selects the lines of a page.
#[derive(Debug)]
pub struct Selection {
    pub filter: Filter,
    pub limit: usize,
    /// So many lines of the same node before and after each match, too.
    pub context: usize,
    /// The last lines of the range instead of the first ones.
    pub newest: bool,
    regex: Option<(regex::bytes::Regex, bool)>,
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
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Row(answers::Line);

#[derive(Debug, Serialize)]
pub struct Page {
    pub lines: VecDeque<Row>,
    /// Set if there are more lines: continue with `since` this time, which repeats the lines of that instant.
    pub more: Option<String>,
    /// Of the newest lines: the range has earlier ones, all of them before the first line's time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_earlier: bool,
    pub unread: Vec<String>,
}

impl Row {
    pub fn of(time_us: u64, node: &str, text: &[u8]) -> Self {
        let line = String::from_utf8_lossy(text).into_owned();
        Self(answers::Line { time: rfc3339_local(time_us), node: node.into(), line, context: false, after_gap: false })
    }
}

impl Deref for Row {
    type Target = answers::Line;

    fn deref(&self) -> &answers::Line {
        &self.0
    }
}

impl DerefMut for Row {
    fn deref_mut(&mut self) -> &mut answers::Line {
        &mut self.0
    }
}

impl Selection {
    /// Compiles the regular expression, which can take long. Blocks.
    pub fn new(filter: Filter, limit: usize, search: Option<Search<'_>>) -> Result<Self, regex::Error> {
        let compile = |search: Search<'_>| {
            let mut builder = regex::bytes::RegexBuilder::new(search.regex);
            let regex = builder.case_insensitive(search.ignore_case).size_limit(REGEX_BYTES).build()?;
            Ok::<_, regex::Error>((regex, search.invert))
        };
        Ok(Self { filter, limit, context: 0, newest: false, regex: search.map(compile).transpose()? })
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        self.regex.as_ref().is_none_or(|(regex, invert)| regex.is_match(text) != *invert)
    }

    /// Reads the selected lines in time order, up to the limits of a page. Blocks.
    pub fn page(&self, pattern: &PathPattern) -> std::io::Result<Page> {
        let (started, mut bytes) = (Instant::now(), 0);
        let mut page = Page { lines: VecDeque::new(), more: None, has_earlier: false, unread: Vec::new() };
        let (lines, more, unread) = (&mut page.lines, &mut page.more, &mut page.unread);
        let mut dropped = None;
        let mut context = Context::new(self.context, self.context);
        let each = |line: Line<'_>| {
            let is_full = lines.len() >= self.limit || bytes >= PAGE_BYTES;
            if is_full && !self.newest || started.elapsed() >= PAGE_TIMEOUT {
                *more = Some(rfc3339_local(line.time_us));
                return Ok(false);
            }
            let mut after_gap = false;
            let matches = self.matches(line.text);
            for print in context.add(line, matches) {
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
        merge(files(pattern, &self.filter), &self.filter, each, |path, error| {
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
