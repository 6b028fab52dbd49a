//! What `cat`, `tail`, `grep`, `count` and `trace` share: the options that select lines, and where the lines come from.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, StdoutLock, Write as _};
use std::path::Path;

use clap::Args;
use config_documents::schema::logd::{FilePattern, PathPattern, PathPiece};
use ec_daemon::command_line::Failure;
use ec_daemon::control::{ControlError, call};
use ec_daemon::typed_time::Moment;
use serde_json::Value;

use super::print_lines::{Color, LineFormat, note, note_incomplete};
use super::remote::{Login, Remote};
use crate::control::messages::{Files, PROGRAM};
use crate::origin;
use crate::read::context::{Context, Print};
use crate::read::known::check_names;
use crate::read::matcher::Matcher;
use crate::read::{Filter, Line, Scan, files_of, lacks};

/// Selects lines.
#[derive(Debug, Args)]
pub(super) struct Select {
    /// Only lines of this node; repeatable
    #[arg(long, value_name = "NODE")]
    node: Vec<String>,
    /// Only lines of this subcluster; repeatable
    #[arg(long, value_name = "NAME")]
    subcluster: Vec<String>,
    /// Only lines of this file, unit or container, in a log with origin = true: a name, a path or a glob; repeatable
    #[arg(long, value_name = "PATTERN")]
    pub(super) origin: Vec<FilePattern>,
    /// From this time on: 21:40, yesterday, "2026-12-18 21:40", "1 hour ago", 10m
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<Moment>,
    /// Before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<Moment>,
    /// The path pattern of the files to read, instead of this manager's `logfile` in logd.toml
    #[arg(long, value_name = "PATTERN")]
    logfile: Option<PathPattern>,
    /// A filter with what the manager has said, once it was asked.
    #[arg(skip)]
    known: std::sync::OnceLock<Filter>,
}

/// How lines are printed.
#[derive(Debug, Args)]
pub(super) struct Format {
    /// Print node and time before each line
    #[arg(long, short = 'l')]
    pub(super) long: bool,
    /// Print the aggregated file that each line is in
    #[arg(long, short = 'H')]
    with_filename: bool,
    /// Print lines without the origin that origin = true has added
    #[arg(long)]
    bare: bool,
    /// When to use colours and, on a terminal, to make control characters visible
    #[arg(long, value_name = "WHEN", value_enum, default_value_t = Color::Auto)]
    color: Color,
}

/// Whose files are read.
#[derive(Debug, Args)]
pub(super) struct Manager {
    /// Ask this manager, with your eccfg login [default: this node, else the first manager that answers]
    #[arg(long, value_name = "NODE", conflicts_with = "logfile")]
    manager: Option<String>,
}

/// The aggregated files of a manager.
pub(super) enum Archive {
    Local(PathPattern),
    Remote(Remote),
}

/// What is searched.
pub(super) struct Request<'a> {
    /// Instead of the filter's log.
    pub(super) logs: &'a [String],
    pub(super) filter: Filter,
    /// All lines without one.
    pub(super) matcher: Option<&'a Matcher>,
    /// So many lines of the same node before and after each match, too.
    pub(super) context: (usize, usize),
    /// All lines if empty.
    pub(super) origins: &'a [FilePattern],
    /// The search ends behind so many matches and their context.
    pub(super) max_matches: u64,
}

/// What is left of a search with `max_matches`.
struct Limit {
    matches: u64,
    /// The lines of context behind the last match.
    trailing: usize,
}

/// A part of a search's result.
pub(super) enum Found<'a> {
    Separator,
    Context(Line<'a>),
    Match(Line<'a>),
}

impl Select {
    /// The files of this node, else those of a manager.
    pub(super) async fn archive(&self, logs: &[String], manager: &Manager, login: Login) -> Result<Archive, Failure> {
        let remote = match &manager.manager {
            Some(manager) => Remote::named(manager, login).await?,
            None => match self.local_files(logs).await {
                Ok(configured) => return self.checked(&configured, logs).map(Archive::Local),
                Err(local) => Remote::first(logs, login).await.map_err(|remote| {
                    let why = [Some(remote.message), remote.hint].into_iter().flatten().collect::<Vec<_>>().join("; ");
                    local.hint(format!(
                        "--logfile PATTERN reads files without a daemon; asking a manager with the login of eccfg \
                         failed: {why}"
                    ))
                })?,
            },
        };
        Ok(Archive::Remote(remote))
    }

    /// The pattern of this node's files, once the names are known to exist.
    pub(super) async fn pattern(&self, logs: &[String]) -> Result<PathPattern, Failure> {
        self.checked(&self.local_files(logs).await?, logs)
    }

    async fn local_files(&self, logs: &[String]) -> Result<Files, Failure> {
        if let Some(pattern) = &self.logfile {
            // Without a daemon only the files say what exists.
            let logs = if pattern.has(&PathPiece::Log) { Vec::new() } else { logs.to_vec() };
            return Ok(Files { pattern: pattern.to_string(), logs, ..Files::default() });
        }
        let answer = call(PROGRAM, "files", Value::Null).await.map_err(|error| {
            Failure::from(error).hint("aggregated files are on managers; --logfile PATTERN reads them without a daemon")
        })?;
        serde_json::from_value(answer).map_err(|error| malformed(&error.to_string()))
    }

    fn checked(&self, configured: &Files, logs: &[String]) -> Result<PathPattern, Failure> {
        let pattern = configured.pattern.parse::<PathPattern>().map_err(|error| malformed(&error.to_string()))?;
        self.known.get_or_init(|| {
            let mut known = Filter::default();
            configured.complete(&mut known);
            known
        });
        let mut notes = BTreeSet::new();
        for log in logs {
            let filter = self.filter(log);
            check_names(&pattern, &filter, configured).map_err(ControlError::Refused)?;
            if let Some(since) = lacks::complete_since(&pattern, &filter) {
                note_incomplete("this manager", log, &since);
            }
            notes.extend(lacks::notes(&pattern, &filter));
        }
        notes.iter().for_each(|text| note(text));
        Ok(pattern)
    }

    /// The filter for a log. It knows the manager's former files once the archive was chosen.
    pub(super) fn filter(&self, log: &str) -> Filter {
        Filter {
            log: log.into(),
            nodes: self.node.clone(),
            subclusters: self.subcluster.clone(),
            since_us: self.since.map(|since| since.us),
            until_us: self.until.map(|until| until.after(self.since)),
            ..self.known.get().cloned().unwrap_or_default()
        }
    }

    /// A request for all selected lines.
    pub(super) fn request<'a>(&'a self, logs: &'a [String]) -> Request<'a> {
        let filter = self.filter(&logs[0]);
        Request { logs, filter, matcher: None, context: (0, 0), origins: &self.origin, max_matches: u64::MAX }
    }
}

impl Format {
    pub(super) fn for_archive(&self, archive: &Archive, json: bool) -> Result<LineFormat, Failure> {
        if self.with_filename && matches!(archive, Archive::Remote(_)) {
            return Err(Failure::new("the names of files are known only on their manager").usage());
        }
        Ok(self.for_local_files(json))
    }

    pub(super) fn for_local_files(&self, json: bool) -> LineFormat {
        let mut format = LineFormat::new(json, self.color);
        (format.long, format.file) = (self.long, self.with_filename);
        format.bare = self.bare;
        format
    }
}

impl Archive {
    /// Passes the result to `each`, in time order. Returns the number of files that could not be read.
    pub(super) fn search(
        &self,
        request: &Request<'_>,
        mut each: impl FnMut(Found<'_>) -> io::Result<()>,
    ) -> Result<usize, Failure> {
        let (before, after) = request.context;
        let mut context = Context::new(before, after);
        let mut limit = Limit { matches: request.max_matches, trailing: after };
        // Like the functions below, it returns whether the search goes on.
        let mut emit = |found: Found<'_>| -> io::Result<bool> {
            limit.admit(found).map_or(Ok(()), &mut each)?;
            Ok(!limit.is_reached())
        };
        let mut with_context = |line: Line<'_>, matches: bool, emit: &mut dyn FnMut(Found<'_>) -> io::Result<bool>| {
            context.add(line, matches).iter().try_fold(true, |_, print| match print {
                Print::Separator => emit(Found::Separator),
                Print::Context(line) => emit(Found::Context(line.as_line())),
                Print::Match(line) => emit(Found::Match(line.as_line())),
            })
        };
        let is_selected = |line: &Line<'_>| origin::is_selected(request.origins, line.text);
        let pattern = match self {
            Self::Local(pattern) => pattern,
            Self::Remote(remote) => {
                let lines = before.max(after);
                // A manager sends as many lines before a match as after it.
                return remote.search(request.logs, &request.filter, request.matcher, lines, |line, row| {
                    if !is_selected(&line) {
                        return Ok(true);
                    }
                    if before != after || !request.origins.is_empty() {
                        return with_context(line, !row.context, &mut emit);
                    }
                    if row.after_gap {
                        emit(Found::Separator)?;
                    }
                    emit(if row.context { Found::Context(line) } else { Found::Match(line) })
                });
            }
        };
        let has_context = request.context != (0, 0);
        let files = files_of(pattern, request.logs, &request.filter);
        let scan = Scan { files: &files, filter: &request.filter, matcher: request.matcher.filter(|_| !has_context) };
        let each = |line: Line<'_>| match request.matcher.filter(|_| has_context) {
            _ if !is_selected(&line) => Ok(true),
            Some(matcher) => with_context(line, matcher.matches(line.text), &mut emit),
            None => emit(Found::Match(line)),
        };
        let mut unread = 0;
        let on_error = |path: &Path, error| {
            unread += 1;
            tracing::error!(path = %path.display(), %error, "a file is skipped");
        };
        scan.run(each, on_error)?;
        Ok(unread)
    }
}

impl Limit {
    /// Returns what is printed. Behind the last match, further matches are only its context.
    fn admit<'a>(&mut self, found: Found<'a>) -> Option<Found<'a>> {
        if self.matches > 0 {
            self.matches -= u64::from(matches!(found, Found::Match(_)));
            return Some(found);
        }
        match found {
            Found::Context(line) | Found::Match(line) if self.trailing > 0 => {
                self.trailing -= 1;
                Some(Found::Context(line))
            }
            _ => {
                self.trailing = 0;
                None
            }
        }
    }

    fn is_reached(&self) -> bool {
        self.matches == 0 && self.trailing == 0
    }
}

/// Standard output. If the reader of a pipe has exited (`| head`), the command ends with status 0.
pub(super) struct Output {
    pub(super) format: LineFormat,
    out: BufWriter<StdoutLock<'static>>,
    text: Vec<u8>,
}

impl Output {
    pub(super) fn new(format: LineFormat) -> Self {
        Self { format, out: BufWriter::with_capacity(64 << 10, io::stdout().lock()), text: Vec::new() }
    }

    pub(super) fn print(&mut self, found: Found<'_>) -> io::Result<()> {
        match found {
            Found::Separator => self.format.separator(&mut self.text),
            Found::Context(line) => self.format.render(line, true, &mut self.text),
            Found::Match(line) => self.format.render(line, false, &mut self.text),
        }
        exit_on_closed_pipe(self.out.write_all(&self.text))
    }

    /// Flushes, and fails if files could not be read.
    pub(super) fn finish(&mut self, unread: usize) -> Result<(), Failure> {
        exit_on_closed_pipe(self.out.flush())?;
        fail_if_unread(unread)
    }
}

/// A result without the lines of some files is a failure.
pub(super) fn fail_if_unread(unread: usize) -> Result<(), Failure> {
    match unread {
        0 => Ok(()),
        unread => Err(Failure::new(format!("{unread} files could not be read"))),
    }
}

fn exit_on_closed_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        other => other,
    }
}

fn malformed(why: &str) -> Failure {
    Failure::new(format!("the daemon sent a malformed response: {why}"))
}
