//! `logd trace`: the lines of one mail on all nodes.

use std::io;

use clap::Args;
use cluster_daemon::command_line::Failure;
use regex::bytes::Regex;

use super::Login;
use super::select::{Found, Manager, Output, Request, Select};
use crate::read::Filter;
use crate::read::matcher::{Matcher, Options};
use crate::read::trace::{MAX_IDS, trace};

/// The lines of one id, which are held in memory. A word that has more is no id.
const MAX_LINES: usize = 100_000;

/// Print the path of one mail across nodes, with time and node of each line
///
/// It follows the lines in which Postfix, Exim or Sendmail name the queue id that the next relay has given the mail
/// ("queued as"), forwards and backwards. On a machine that is not a log manager, you must be logged in with eccfg.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd trace mail 4F1A2B3C4D")]
pub struct Trace {
    /// The log
    #[arg(value_name = "LOG")]
    log: String,
    /// A queue id of the mail, on any node
    #[arg(value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
    /// For other programs: a regular expression whose group is the next id, such as 'handed on as (\w+)'
    #[arg(long, value_name = "REGEX")]
    pattern: Option<Regex>,
    /// Follow at most this many ids
    #[arg(long, value_name = "NUMBER", default_value_t = MAX_IDS)]
    max_ids: usize,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    manager: Manager,
}

impl Trace {
    pub async fn run(self, json: bool, login: Login) -> Result<(), Failure> {
        if self.pattern.as_ref().is_some_and(|pattern| pattern.captures_len() < 2) {
            return Err(Failure::new("the pattern has no group for the next id")
                .hint(r"put a group around the id: (\w+)")
                .usage());
        }
        let logs = std::slice::from_ref(&self.log);
        let archive = self.select.archive(logs, &self.manager, login).await?;
        let filter = self.select.filter(&self.log);
        let mut unread = 0;
        let search = |id: &str, since_us: Option<u64>| {
            let matcher = Matcher::new(id, Options { word: true, fixed: true, ..Options::default() });
            let matcher = matcher.map_err(|error| Failure::new(error.to_string()))?;
            let filter = Filter { since_us: filter.since_us.max(since_us), ..filter.clone() };
            let mut lines = Vec::new();
            let request = Request { filter, matcher: Some(&matcher), ..self.select.request(logs) };
            let searched = archive.search(&request, |found| {
                if let Found::Match(line) = found {
                    lines.push(line.to_owned());
                }
                if lines.len() > MAX_LINES { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(()) }
            });
            if lines.len() > MAX_LINES {
                return Err(Failure::new(format!("{id} is in more than {MAX_LINES} lines, and so is no queue id")));
            }
            unread = searched?.max(unread);
            Ok(lines)
        };
        let found = trace(&self.id, self.pattern.as_ref(), self.max_ids, search)?;
        let mut output = Output::new(self.select.format(json));
        output.format.long = true;
        found.lines.iter().try_for_each(|line| output.print(Found::Match(line.as_line())))?;
        output.finish(unread)?;
        if !found.unfollowed.is_empty() {
            let failure = Failure::new(format!("these ids were not followed: {}", found.unfollowed.join(", ")));
            return Err(failure.hint("raise --max-ids"));
        }
        if found.lines.is_empty() {
            Err(Failure::new(format!("no line of {} has {}", self.log, self.id)))
        } else {
            Ok(())
        }
    }
}
