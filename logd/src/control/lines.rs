//! `tail` and `grep` for clients on other machines: lines of the files that this manager writes.

use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::logd::PathPattern;
use ec_daemon::control::{Failure, Parts};
use ec_daemon::typed_time::{Moment, TimeError};
use ec_wire::daemons::logd::Remainder;
use ec_wire::sync::blocking;
use serde::Deserialize;
use serde_json::Value;

use super::{Control, arguments, to_json};
use crate::read::known::check_names;
use crate::read::matcher::{Matcher, Options};
use crate::read::page::{PAGE_LINES, Row, Search, Selection};
use crate::read::position::Cursor;
use crate::read::{Filter, OwnedLine, files, newest};

/// The interval at which files are checked for new lines.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of existing lines that `tail` returns.
const TAIL_LINES: usize = 10;
/// Lines in one part of an answer, …
const PART_LINES: usize = 500;
/// … and about their size: a part that is too large for its way to the user would be lost.
pub(super) const PART_BYTES: usize = 1 << 20;
/// The most lines before and after a match.
const CONTEXT_LINES: usize = 1_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TailArgs {
    log: String,
    node: Option<String>,
    lines: Option<usize>,
    #[serde(default)]
    follow: bool,
    /// Only those of the newest and the new lines that match.
    regex: Option<String>,
    #[serde(default)]
    json: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrepArgs {
    regex: String,
    log: String,
    node: Option<String>,
    since: Option<String>,
    until: Option<String>,
    lines: Option<usize>,
    #[serde(default)]
    context: usize,
    #[serde(default)]
    newest: bool,
    #[serde(default)]
    ignore_case: bool,
    #[serde(default)]
    invert: bool,
    #[serde(default)]
    json: bool,
}

impl Control {
    /// The newest lines, and with `follow` new ones until the client disconnects.
    pub(super) async fn tail(&self, args: Value, parts: Parts) -> Result<Value, Failure> {
        let args: TailArgs = arguments(args)?;
        let mut filter = Filter { log: args.log, nodes: args.node.into_iter().collect(), ..Filter::default() };
        let count = limit(args.lines, TAIL_LINES)?;
        let pattern = self.pattern_for(&mut filter).await?;
        let matcher =
            on_disk(move || args.regex.map(|regex| Selection::matcher(&regex, Options::default())).transpose());
        let matcher = matcher.await?.map_err(|error| Failure::new(error.to_string()).code("usage"))?.map(Arc::new);
        let (first_pattern, first_filter, first_matcher) = (pattern.clone(), filter.clone(), matcher.clone());
        let first = on_disk(move || {
            let newest = newest(files(&first_pattern, &first_filter), count);
            newest.map(|(lines, positions)| (matching_rows(&lines, first_matcher.as_deref()), positions))
        });
        let (rows, mut positions) = first.await?.map_err(|error| Failure::of(&error))?;
        send(&parts, rows, args.json).await?;
        if !args.follow {
            return Ok(Value::Null);
        }
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (pattern, filter, matcher) = (pattern.clone(), filter.clone(), matcher.clone());
            let checked = on_disk(move || {
                let lines = positions.new_lines(&files(&pattern, &filter));
                (positions, lines.map(|lines| matching_rows(&lines, matcher.as_deref())))
            });
            let (next, rows) = checked.await?;
            positions = next;
            send(&parts, rows.map_err(|error| Failure::of(&error))?, args.json).await?;
        }
    }

    /// The lines that match, up to the limits of a page. The result says where to continue.
    pub(super) async fn grep(&self, args: Value, parts: Parts) -> Result<Value, Failure> {
        let args: GrepArgs = arguments(args)?;
        let (since_us, until_us) = range(args.since.as_deref(), args.until.as_deref())?;
        let cursor = args.since.as_deref().and_then(Cursor::parse);
        let mut filter =
            Filter { log: args.log, nodes: args.node.into_iter().collect(), since_us, until_us, ..Filter::default() };
        if let (Some(begin), Some(end)) = (filter.since_us.filter(|_| cursor.is_none()), filter.until_us)
            && end <= begin
        {
            // The console names a beginning if its user does not.
            return Err(Failure::new("the time range ends before it begins: choose an earlier --since").code("usage"));
        }
        let count = limit(args.lines, PAGE_LINES.0)?;
        if args.context > CONTEXT_LINES {
            return Err(Failure::new(format!("context is at most {CONTEXT_LINES}")).code("usage"));
        }
        let pattern = self.pattern_for(&mut filter).await?;
        let page = on_disk(move || {
            let search = Search { regex: &args.regex, ignore_case: args.ignore_case, invert: args.invert };
            let selection = Selection::new(filter, count, Some(search));
            let mut selection = selection.map_err(|error| Failure::new(error.to_string()).code("usage"))?;
            (selection.context, selection.newest) = (args.context, args.newest);
            selection.continue_at(cursor);
            selection.page(&pattern).map_err(|error| Failure::of(&error))
        });
        let page = page.await??;
        send(&parts, page.lines.into(), args.json).await?;
        let remainder = Remainder {
            more_since: page.more,
            has_earlier: page.has_earlier,
            unread: page.unread,
            complete_since: page.complete_since,
            lacks: page.lacks,
        };
        if remainder == Remainder::default() { Ok(Value::Null) } else { to_json(remainder) }
    }

    /// The pattern of this manager's files, once the names of the filter are known to exist. Completes the filter.
    pub(super) async fn pattern_for(&self, filter: &mut Filter) -> Result<PathPattern, Failure> {
        let known =
            self.files().map_err(|failure| failure.hint("the managers in logd.toml have the lines of all nodes"))?;
        let pattern = known.pattern.parse::<PathPattern>().map_err(|error| Failure::of(&error))?;
        let (checked, mut completed) = (pattern.clone(), filter.clone());
        let completing = on_disk(move || {
            known.complete(&mut completed);
            check_names(&checked, &completed, &known).map(|()| completed)
        });
        *filter = completing.await??;
        Ok(pattern)
    }
}

fn matching_rows<'a>(lines: impl IntoIterator<Item = &'a OwnedLine>, matcher: Option<&Matcher>) -> Vec<Row> {
    let matching = lines.into_iter().filter(|line| matcher.is_none_or(|matcher| matcher.matches(&line.text)));
    matching.map(|line| Row::of(line.time_us, &line.node, &line.text)).collect()
}

/// The beginning and the end of a search, in microseconds since 1970.
pub(super) fn range(since: Option<&str>, until: Option<&str>) -> Result<(Option<u64>, Option<u64>), Failure> {
    let wrong_time = |error: TimeError| Failure::new(error.to_string()).code("usage");
    let since = since.map(str::parse::<Moment>).transpose().map_err(wrong_time)?;
    let until = until.map(str::parse::<Moment>).transpose().map_err(wrong_time)?;
    Ok((since.map(|since| since.us), until.map(|until| until.after(since))))
}

pub(super) async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    blocking(work).await.map_err(|error| Failure::of(&error))
}

fn limit(wanted: Option<usize>, default: usize) -> Result<usize, Failure> {
    let limit = wanted.unwrap_or(default);
    if (1..=PAGE_LINES.1).contains(&limit) {
        return Ok(limit);
    }
    Err(Failure::new(format!("lines is between 1 and {}", PAGE_LINES.1)).code("usage"))
}

/// Sends lines as text, or as JSON objects.
pub(super) async fn send(parts: &Parts, mut lines: Vec<Row>, as_json: bool) -> Result<(), Failure> {
    while !lines.is_empty() {
        let mut bytes = 0;
        let fits = |row: &&Row| {
            bytes += row.line.len();
            bytes <= PART_BYTES
        };
        let count = lines.iter().take(PART_LINES).take_while(fits).count().max(1);
        let rest = lines.split_off(count);
        let part = if as_json {
            to_json(&lines)?
        } else {
            let lines = lines.iter().map(|row| {
                let gap = if row.after_gap { "--\n" } else { "" };
                format!("{gap}{} {} {}", row.time, row.node, row.line)
            });
            Value::from(lines.collect::<Vec<_>>().join("\n"))
        };
        parts.send(part).await?;
        lines = rest;
    }
    Ok(())
}
