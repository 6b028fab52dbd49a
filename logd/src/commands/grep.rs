//! `logd grep`: the lines of all nodes that match, in time order.

use std::path::{Path, PathBuf};

use clap::Args;
use cluster_daemon::command_line::Failure;

use super::Login;
use super::select::{Found, Manager, Output, Request, Select};
use crate::read::Line;
use crate::read::matcher::{Matcher, Options};

/// What an empty file of patterns stands for: an empty class matches nothing.
const NO_LINE: &str = "[a&&b]";

/// Print the lines of logs that match a regular expression
///
/// It reads only the files of its time range, nodes and logs. With -w it also skips those that do not have the word;
/// for an address, add -F. On a machine that is not a log manager, you must be logged in with eccfg.
///
/// Exit status 1 without a message: nothing matched.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd grep 'status=bounced' mail --since 2h
  logd grep -w -F 203.0.113.7 mail auth
  logd grep -w -F -f queue-ids mail")]
pub struct Grep {
    /// The regular expression; with -e or -f, the first log
    #[arg(value_name = "REGEX")]
    regex: String,
    /// The logs; with several, each line begins with its log
    #[arg(value_name = "LOG", required_unless_present_any = ["regexp", "file"])]
    logs: Vec<String>,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    manager: Manager,
    /// Search for this expression; repeatable
    #[arg(short = 'e', long, value_name = "REGEX", allow_hyphen_values = true)]
    regexp: Vec<String>,
    /// Search for the expression in each line of this file, or of standard input with -; repeatable
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Has no effect: expressions are always extended
    #[arg(short = 'E', long, conflicts_with = "fixed_strings")]
    extended_regexp: bool,
    /// Stop after this many matching lines
    #[arg(short = 'm', long, value_name = "LINES")]
    max_count: Option<u64>,
    /// Print nothing, and stop at the first match
    #[arg(short = 'q', long)]
    quiet: bool,
    /// Ignore case
    #[arg(short = 'i', long)]
    ignore_case: bool,
    /// Print the lines that do not match
    #[arg(short = 'v', long)]
    invert: bool,
    /// Match whole words only
    #[arg(short = 'w', long)]
    word_regexp: bool,
    /// REGEX is a plain text
    #[arg(short = 'F', long)]
    fixed_strings: bool,
    /// Print only the matching parts, each on a line
    #[arg(short = 'o', long, conflicts_with = "invert")]
    only_matching: bool,
    /// Print this many lines of the same node after each match
    #[arg(short = 'A', long, value_name = "LINES")]
    after_context: Option<usize>,
    /// Print this many lines of the same node before each match
    #[arg(short = 'B', long, value_name = "LINES")]
    before_context: Option<usize>,
    /// Print this many lines before and after each match
    #[arg(short = 'C', long, value_name = "LINES", default_value_t = 0)]
    context: usize,
    /// Print only the number of matching lines
    #[arg(short = 'c', long)]
    count: bool,
}

impl Grep {
    pub async fn run(mut self, json: bool, login: Login) -> Result<(), Failure> {
        let matcher = self.matcher()?;
        if self.has_pattern_options() {
            self.logs.push(self.regex.clone());
        }
        self.logs.sort();
        self.logs.dedup();
        let archive = self.select.archive(&self.logs, &self.manager, login).await?;
        let mut output = Output::new(self.select.format(json));
        output.format.highlight = Some(matcher.regex().clone()).filter(|_| !self.invert);
        output.format.log = self.logs.len() > 1;
        let has_context = !self.count && !self.only_matching && !self.quiet && self.max_count != Some(0);
        let of = |lines: Option<usize>| if has_context { lines.unwrap_or(self.context) } else { 0 };
        let context = (of(self.before_context), of(self.after_context));
        let max_matches = self.max_count.unwrap_or(u64::MAX).min(if self.quiet { 1 } else { u64::MAX });
        let request = Request { matcher: Some(&matcher), context, max_matches, ..self.select.request(&self.logs) };
        let mut count = 0_u64;
        let unread = archive.search(&request, |found| {
            count += u64::from(matches!(found, Found::Match(_)));
            match found {
                _ if self.count || self.quiet => Ok(()),
                Found::Match(line) if self.only_matching => {
                    let mut parts = matcher.regex().find_iter(line.text).filter(|part| !part.is_empty());
                    parts.try_for_each(|part| output.print(Found::Match(Line { text: part.as_bytes(), ..line })))
                }
                found => output.print(found),
            }
        })?;
        if self.quiet && count > 0 {
            return Ok(());
        }
        output.finish(unread)?;
        if self.count && !self.quiet {
            super::print(&if json { format!("{{\"count\":{count}}}\n") } else { format!("{count}\n") })?;
        }
        if count == 0 { Err(Failure::new("")) } else { Ok(()) }
    }

    fn has_pattern_options(&self) -> bool {
        !self.regexp.is_empty() || !self.file.is_empty()
    }

    fn matcher(&self) -> Result<Matcher, Failure> {
        let mut patterns = if self.has_pattern_options() { self.regexp.clone() } else { vec![self.regex.clone()] };
        for path in &self.file {
            let text = read(path).map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
            patterns.extend(text.lines().map(str::to_owned));
        }
        let Self { ignore_case, invert, word_regexp: word, fixed_strings: fixed, .. } = *self;
        let options = Options { ignore_case, invert, word, fixed };
        let matcher = match patterns.is_empty() {
            true => Matcher::new(NO_LINE, Options { invert, ..Options::default() }),
            false => Matcher::new(&patterns.join("\n"), options),
        };
        matcher.map_err(|error| Failure::new(error.to_string()).usage())
    }
}

fn read(path: &Path) -> std::io::Result<String> {
    if path == Path::new("-") {
        return std::io::read_to_string(std::io::stdin());
    }
    cluster_daemon::os::files::read_text(path)
}
