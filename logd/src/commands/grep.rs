//! `logd grep`: the lines of all nodes that match, in time order.

use clap::Args;
use ec_daemon::command_line::Failure;

use super::Login;
use super::patterns::Patterns;
use super::select::{Format, Found, Manager, Output, Request, Select};
use crate::read::Line;

/// Print the lines of logs that match a regular expression
///
/// It reads only the files of its time range, nodes and logs. With -w it also skips those that do not have the word;
/// for an address, add -F. With several logs, each line begins with its log. On a machine that is not a log manager,
/// you must be logged in with eccfg.
///
/// Exit status 1 without a message: nothing matched.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd grep 'status=bounced' mail --since 2h
  logd grep -w -F 203.0.113.7 mail auth
  logd grep -w -F -f queue-ids mail")]
pub struct Grep {
    #[command(flatten)]
    patterns: Patterns,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    manager: Manager,
    /// Stop after this many matching lines
    #[arg(short = 'm', long, value_name = "LINES")]
    max_count: Option<u64>,
    /// Print nothing, and stop at the first match
    #[arg(short = 'q', long)]
    quiet: bool,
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
    pub async fn run(self, json: bool, login: Login) -> Result<(), Failure> {
        let matcher = self.patterns.matcher()?;
        let logs = self.patterns.logs();
        let archive = self.select.archive(&logs, &self.manager, login).await?;
        let mut output = Output::new(self.format.for_archive(&archive, json)?);
        output.format.highlight = (!matcher.is_inverted()).then(|| matcher.regex().clone());
        output.format.log = logs.len() > 1;
        let has_context = !self.count && !self.only_matching && !self.quiet && self.max_count != Some(0);
        let of = |lines: Option<usize>| if has_context { lines.unwrap_or(self.context) } else { 0 };
        let context = (of(self.before_context), of(self.after_context));
        let max_matches = self.max_count.unwrap_or(u64::MAX).min(if self.quiet { 1 } else { u64::MAX });
        let request = Request { matcher: Some(&matcher), context, max_matches, ..self.select.request(&logs) };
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
}
