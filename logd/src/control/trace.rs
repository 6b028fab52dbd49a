//! `trace` for clients on other machines, within the limits of one page.

use std::path::Path;
use std::time::Instant;

use config_documents::schema::logd::PathPattern;
use ec_daemon::control::{Failure, Parts};
use ec_wire::daemons::logd::Remainder;
use serde::Deserialize;
use serde_json::Value;

use super::lines::{on_disk, range, send};
use super::{Control, arguments, to_json};
use crate::read::mails::{Mails, WORDS, is_address};
use crate::read::matcher::Options;
use crate::read::page::{PAGE_BYTES, PAGE_LINES, PAGE_TIMEOUT, Row, Selection};
use crate::read::position::Position;
use crate::read::trace::{MAX_IDS, trace};
use crate::read::{Filter, Line, OwnedLine, Scan, files, lacks};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TraceArgs {
    log: String,
    id: String,
    since: Option<String>,
    until: Option<String>,
    #[serde(default)]
    json: bool,
}

impl Control {
    /// The lines of one mail on all nodes.
    pub(super) async fn trace(&self, args: Value, parts: Parts) -> Result<Value, Failure> {
        let TraceArgs { log, id, since, until, json } = arguments(args)?;
        if id.trim().is_empty() {
            return Err(Failure::new("the queue id or address is empty").code("usage"));
        }
        let (since_us, until_us) = range(since.as_deref(), until.as_deref())?;
        let mut filter = Filter { log, since_us, until_us, ..Filter::default() };
        let pattern = self.pattern_for(&mut filter).await?;
        let tracer = Tracer { pattern, filter, started: Instant::now(), bytes: 0, unread: Vec::new() };
        let (rows, remainder) = on_disk(move || tracer.run(&id)).await??;
        send(&parts, rows, json).await?;
        if remainder == Remainder::default() { Ok(Value::Null) } else { to_json(remainder) }
    }
}

/// The searches for all ids of one mail, which share the limits.
struct Tracer {
    pattern: PathPattern,
    filter: Filter,
    started: Instant,
    bytes: usize,
    unread: Vec<String>,
}

impl Tracer {
    fn run(mut self, id: &str) -> Result<(Vec<Row>, Remainder), Failure> {
        let found = if is_address(id) {
            Mails::find(id, MAX_IDS, |words, options| self.lines_with(id, words, options, None))?
        } else {
            Mails::of(trace(id, None, MAX_IDS, |word, since_us| self.lines_with(word, word, WORDS, since_us))?)
        };
        if !found.unfollowed().is_empty() {
            return Err(too_large(format!("{id} leads to more than {MAX_IDS} queue ids")));
        }
        self.unread.sort();
        self.unread.dedup();
        let complete_since = lacks::complete_since(&self.pattern, &self.filter);
        let lacks = lacks::notes(&self.pattern, &self.filter);
        let rows = found.lines().iter().map(|line| Row::of(line.time_us, &line.node, &line.text)).collect();
        Ok((rows, Remainder { unread: self.unread, complete_since, lacks, ..Remainder::default() }))
    }

    /// Errors name the search by `id`.
    fn lines_with(
        &mut self,
        id: &str,
        words: &str,
        options: Options,
        since_us: Option<u64>,
    ) -> Result<Vec<OwnedLine>, Failure> {
        let matcher = Selection::matcher(words, options);
        let matcher = matcher.map_err(|error| Failure::new(error.to_string()).code("usage"))?;
        let filter = Filter { since_us: self.filter.since_us.max(since_us), ..self.filter.clone() };
        let files = files(&self.pattern, &filter);
        let mut lines = Vec::new();
        let mut exceeded = None;
        let each = |_: Position, line: Option<Line<'_>>| {
            if let Some(line) = line {
                self.bytes += line.text.len();
                lines.push(line.to_owned());
            }
            if lines.len() > PAGE_LINES.0 || self.bytes > PAGE_BYTES {
                exceeded = Some(format!("{id} is in too many lines"));
            } else if self.started.elapsed() >= PAGE_TIMEOUT {
                exceeded = Some(format!("the search for {id} has timed out"));
            }
            Ok(exceeded.is_none())
        };
        let skip = |path: &Path, error: std::io::Error| {
            tracing::error!(path = %path.display(), %error, "a file is skipped");
            self.unread.push(path.display().to_string());
        };
        let scan = Scan { files: &files, filter: &filter, matcher: Some(&matcher) };
        scan.steps(Position::default(), each, skip).map_err(|error| Failure::of(&error))?;
        exceeded.map_or(Ok(lines), |why| Err(too_large(why)))
    }
}

fn too_large(why: String) -> Failure {
    Failure::new(why).hint("search a shorter time, or run `logd trace` in a shell").code("usage")
}
