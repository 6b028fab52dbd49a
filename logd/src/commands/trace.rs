//! `logd trace`: what became of mails, and their lines on all nodes.

use std::io::{self, IsTerminal as _};

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_wire::columns::table;
use regex::bytes::Regex;

use super::Login;
use super::print_lines::{note, visible};
use super::select::{Archive, Format, Found, Manager, Output, Request, Select};
use crate::read::mails::{MAX_MAILS, Mails, WORDS, is_address};
use crate::read::matcher::{Matcher, Options};
use crate::read::outcome::{Outcome, Status, Summary};
use crate::read::trace::{MAX_IDS, trace, trace_handovers};
use crate::read::{Filter, OwnedLine};

/// The lines of one search, which are held in memory.
const MAX_LINES: usize = 100_000;

/// Show what became of the mails with a sender, a recipient, a Message-ID or a queue id
///
/// On a terminal, it prints one row for each mail of an address or a Message-ID. For a queue id, or with --long, it
/// prints the mails' lines from all nodes.
///
/// It follows the lines in which Postfix, Exim or Sendmail name the queue id that the next relay has given the mail
/// ("queued as"), forwards and backwards. It also follows a bounce to its notification. On a machine that is not a log
/// manager, you must be logged in with eccfg.
///
/// In a pipe or with --json, it prints only the lines that have ID, and those of the next and former relays. Add
/// --summary to get the rows there.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd trace mail bob@example.net --since yesterday
  logd trace mail 4F1A2B3C4D")]
pub struct Trace {
    /// The log
    #[arg(value_name = "LOG")]
    log: String,
    /// A sender, a recipient, a Message-ID, or a queue id on any node
    #[arg(value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
    /// Print one row for each mail, with its outcome
    #[arg(long, conflicts_with_all = ["pattern", "long", "with_filename", "bare"])]
    summary: bool,
    /// For other programs: a regular expression whose group is the next id, such as 'handed on as (\w+)'
    #[arg(long, value_name = "REGEX")]
    pattern: Option<Regex>,
    /// Follow at most this many ids of one mail
    #[arg(long, value_name = "NUMBER", default_value_t = MAX_IDS)]
    max_ids: usize,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    format: Format,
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
        let mut output = Output::new(self.format.for_archive(&archive, json)?);
        output.format.long = true;
        let mut unread = 0;
        let mut search = |words: &str, options: Options, since_us: Option<u64>| {
            let (lines, files) = self.search(&archive, words, options, since_us)?;
            unread = files.max(unread);
            Ok::<_, Failure>(lines)
        };
        let is_address = self.pattern.is_none() && is_address(&self.id);
        // A word such as a domain, or a queue id that was used twice, names several mails. Digits may be a process too.
        let has_rows = self.summary && !self.id.bytes().all(|byte| byte.is_ascii_digit());
        // Scripts rely on the lines that released versions print.
        let is_for_scripts = !self.summary && (json || !io::stdout().is_terminal());
        let mails = if is_for_scripts {
            let search = |id: &str, since_us| search(id, WORDS, since_us);
            Mails::of(trace_handovers(&self.id, self.pattern.as_ref(), self.max_ids, search)?)
        } else if is_address || has_rows {
            Mails::find(&self.id, self.max_ids, |words, options| search(words, options, None))?
        } else {
            Mails::of(trace(&self.id, self.pattern.as_ref(), self.max_ids, |id, since_us| search(id, WORDS, since_us))?)
        };

        let lines = mails.lines();
        if self.summary || (is_address && !is_for_scripts && !self.format.long) {
            let summaries: Vec<Summary> = mails.traces.iter().filter_map(|mail| Summary::of(&mail.lines)).collect();
            if summaries.is_empty() && !lines.is_empty() {
                let failure = Failure::new(format!("no line with {} is that of a mail", self.id));
                return Err(failure.hint("--long instead of --summary prints the lines"));
            }
            super::print(&render(&summaries, json)?)?;
        } else {
            lines.iter().try_for_each(|line| output.print(Found::Match(line.as_line())))?;
        }
        output.finish(unread)?;
        if is_address && is_for_scripts && !lines.is_empty() {
            self.note_outcome(&archive);
        }
        if mails.has_earlier {
            note(&format!("only the newest {MAX_MAILS} mails were traced; --until selects earlier ones"));
        }
        if !mails.unfollowed().is_empty() {
            let failure = Failure::new(format!("these ids were not followed: {}", mails.unfollowed().join(", ")));
            return Err(failure.hint("raise --max-ids"));
        }
        if lines.is_empty() { Err(Failure::new(format!("no line of {} has {}", self.log, self.id))) } else { Ok(()) }
    }

    /// Says on standard error what has become of the newest mail of an address, because its lines may not show that.
    /// A failure only leaves out the note.
    fn note_outcome(&self, archive: &Archive) {
        let search = |words: &str, options| self.search(archive, words, options, None).map(|(lines, _)| lines);
        let Ok(mails) = Mails::find(&self.id, self.max_ids, search) else { return };
        if let Some(newest) = mails.traces.iter().rev().find_map(|mail| Summary::of(&mail.lines)) {
            note(&format!("the newest mail: {}. --summary prints the outcome of each mail", outcome(&newest)));
        }
    }

    /// The lines that have one of some words, and the number of files that could not be read.
    fn search(
        &self,
        archive: &Archive,
        words: &str,
        options: Options,
        since_us: Option<u64>,
    ) -> Result<(Vec<OwnedLine>, usize), Failure> {
        let matcher = Matcher::new(words, options).map_err(|error| Failure::new(error.to_string()))?;
        let all = self.select.request(std::slice::from_ref(&self.log));
        let filter = Filter { since_us: all.filter.since_us.max(since_us), ..all.filter.clone() };
        let mut lines = Vec::new();
        let searched = archive.search(&Request { filter, matcher: Some(&matcher), ..all }, |found| {
            if let Found::Match(line) = found {
                lines.push(line.to_owned());
            }
            if lines.len() > MAX_LINES { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(()) }
        });
        if lines.len() > MAX_LINES {
            let failure = Failure::new(format!("{} leads to more than {MAX_LINES} lines", self.id));
            return Err(failure.hint("choose a shorter time with --since and --until"));
        }
        Ok((lines, searched?))
    }
}

fn render(mails: &[Summary], json: bool) -> Result<String, Failure> {
    if json || mails.is_empty() {
        let line = |mail| serde_json::to_string(mail).map(|text| text + "\n").map_err(|error| Failure::of(&error));
        return mails.iter().map(line).collect();
    }
    Ok(table(&["TIME", "NODE", "QUEUE ID", "FROM", "TO", "OUTCOME"], mails.iter().map(row)))
}

fn row(mail: &Summary) -> Vec<String> {
    let time = format!("{:.19}", mail.time.replace('T', " "));
    let from = mail.from.as_deref().map_or("-", |from| if from.is_empty() { "<>" } else { from });
    let to = match &mail.recipients[..] {
        [] => "-".into(),
        [one] => one.to.clone(),
        [first, others @ ..] => format!("{} and {} more", first.to, others.len()),
    };
    let queue_id = mail.queue_id.as_deref().unwrap_or("-");
    [&time, &mail.node, queue_id, from, &to, &outcome(mail)].map(visible).into()
}

/// Of several recipients, it names those that the mail has not reached.
fn outcome(mail: &Summary) -> String {
    let (sent, others): (Vec<&Outcome>, _) = mail.recipients.iter().partition(|one| one.status == Status::Sent);
    let mut parts: Vec<String> = match &mail.recipients[..] {
        [] => vec!["no attempt to deliver".into()],
        [one] => vec![status(one)],
        _ if others.is_empty() => vec![Status::Sent.word().into()],
        _ => {
            let sent = (!sent.is_empty()).then(|| format!("{} sent", sent.len()));
            sent.into_iter().chain(others.iter().map(|one| format!("{} {}", one.to, status(one)))).collect()
        }
    };
    parts.extend(mail.notifications.iter().map(|one| format!("notification to {} {}", one.to, status(one))));
    parts.join("; ")
}

fn status(outcome: &Outcome) -> String {
    match outcome.status {
        Status::Sent | Status::Queued => outcome.status.word().into(),
        status => format!("{} ({})", status.word(), outcome.detail),
    }
}
