//! The shell: `cidr` without a command. Lines have a history and completion, long responses go through a
//! pager, and Ctrl-C cancels the query, not the shell.
//!
//! Without a terminal it executes standard input line by line, for scripts.

use std::io::{BufRead as _, IsTerminal as _, Write as _};

use ec_daemon::command_line::{Failure, history_file};
use ec_wire::daemons::cidr::Series;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Context, Editor, Helper, Highlighter, Hinter, Validator};
use tokio::runtime::Runtime;

use super::client::{Client, ClientOptions};
use super::commands::{parse_count, print_count, print_no_rows};
use super::lists::{lookup, print_lists};
use super::pager::Output;

const PROMPT: &str = "cidr> ";

/// The keywords of the query language and of the shell.
const KEYWORDS: &[&str] = &[
    "show",
    "available",
    "count",
    "for",
    "in",
    "union(",
    "from",
    "to",
    "on",
    "since",
    "last",
    "cidrsize",
    "exclude",
    "only",
    "mark",
    "list",
    "all",
    "hourly",
    "node",
    "threshold",
    "aggregate",
    "daily",
    "trend",
    "order",
    "by",
    "limit",
    "explain",
    "cache",
    "details",
    "help",
    "lists",
    "lookup",
    "format",
    "text",
    "json",
    "csv",
    "quit",
];

/// After "by".
const ORDERS: [&str; 4] = ["as", "cidr", "count", "country"];

const HELP: &str = "\
count CIDR in SERIES [last 30m]             the recent count of all nodes, including windows not written yet
lookup ADDRESS…                             the lists that contain the addresses
lists                                       the lists of blocks
format text | json | csv                    the output format
quit                                        leave (Ctrl-D)
";

pub fn run(runtime: &Runtime, options: &ClientOptions) -> Result<(), Failure> {
    let mut shell = Shell { runtime, client: options.client()?, format: "text".into() };
    if std::io::stdin().is_terminal() { shell.run_interactive() } else { shell.run_script() }
}

struct Shell<'a> {
    runtime: &'a Runtime,
    client: Client,
    format: String,
}

/// What follows a line.
#[derive(PartialEq, Eq)]
enum Next {
    Continue,
    Quit,
}

impl Shell<'_> {
    /// Executes all lines of standard input. Fails at the end if any of them failed.
    fn run_script(&mut self) -> Result<(), Failure> {
        let mut failed = 0;
        for line in std::io::stdin().lock().lines() {
            let line = line.map_err(|error| Failure::new(format!("cannot read standard input: {error}")))?;
            match self.execute(line.trim_start_matches('\u{feff}').trim()) {
                Ok(Next::Continue) => {}
                Ok(Next::Quit) => break,
                Err(failure) => {
                    failure.print();
                    failed += 1;
                }
            }
        }
        // The failures are printed already.
        if failed == 0 { Ok(()) } else { Err(Failure::new("")) }
    }

    fn run_interactive(&mut self) -> Result<(), Failure> {
        let terminal_failure = |error: ReadlineError| Failure::new(format!("the terminal cannot be used: {error}"));
        let config = rustyline::Config::builder().auto_add_history(true).max_history_size(2_000);
        let config = config.map_err(terminal_failure)?.completion_type(rustyline::CompletionType::List).build();
        let mut editor: Editor<Completion, FileHistory> = Editor::with_config(config).map_err(terminal_failure)?;
        editor.set_helper(Some(Completion { series: self.series() }));
        let history = history_file("cidr");
        if let Some(path) = &history {
            let _ = editor.load_history(path);
        }
        loop {
            match editor.readline(PROMPT) {
                Ok(line) => match self.execute(line.trim()) {
                    Ok(Next::Continue) => {}
                    Ok(Next::Quit) => break,
                    Err(failure) => failure.print(),
                },
                // Ctrl-C discards an incomplete line, as in other shells.
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => break,
                Err(error) => return Err(terminal_failure(error)),
            }
            if let Some(completion) = editor.helper_mut() {
                completion.series = self.series();
            }
        }
        if let Some(path) = &history {
            let _ = editor.save_history(path);
        }
        Ok(())
    }

    /// The names of the series for completion. Empty if the daemon does not respond.
    fn series(&self) -> Vec<String> {
        let series = self.runtime.block_on(self.client.series()).unwrap_or_default();
        let series: Vec<Series> = serde_json::from_value(series).unwrap_or_default();
        series.into_iter().map(|series| series.series).collect()
    }

    fn execute(&mut self, line: &str) -> Result<Next, Failure> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let lower = line.to_ascii_lowercase();
        let lower: Vec<&str> = lower.split_whitespace().collect();
        match lower.as_slice() {
            [] => {}
            // Scripts have comments.
            [first, ..] if first.starts_with('#') => {}
            ["lists"] => print_lists(&self.runtime.block_on(self.client.lists())?)?,
            ["lookup", _, ..] => {
                self.runtime.block_on(lookup(&self.client, words[1..].join("\n"), None, self.format == "json"))?;
            }
            ["quit" | "exit"] => return Ok(Next::Quit),
            ["format", format @ ("text" | "json" | "csv")] => self.format = (*format).into(),
            ["count", ..] => {
                let args = parse_count(&words[1..], false)?;
                print_count(&self.runtime.block_on(self.client.count(args))?, self.format == "json")?;
            }
            // The daemon explains the query language.
            ["help"] => {
                self.query(line)?;
                write!(std::io::stdout(), "{HELP}")?;
            }
            _ => self.query(line)?,
        }
        Ok(Next::Continue)
    }

    /// Runs a query. Ctrl-C drops the connection, and the daemon cancels the query.
    fn query(&self, text: &str) -> Result<(), Failure> {
        let mut output = Output::new();
        let mut is_empty = true;
        let mut write = |chunk: &str| {
            is_empty &= chunk.is_empty();
            output.write(chunk)
        };
        let result = self.runtime.block_on(async {
            tokio::select! {
                result = self.client.query(text, &self.format, &mut write) => Some(result),
                _ = tokio::signal::ctrl_c() => None,
            }
        });
        let is_pager_closed = output.finish();
        match result {
            None => Err(Failure::new("the query was ended")),
            // The user has stopped reading the output.
            Some(_) if is_pager_closed => Ok(()),
            Some(Ok(())) if is_empty => {
                print_no_rows();
                Ok(())
            }
            Some(result) => result,
        }
    }
}

/// Completes keywords, and series where the query language expects them.
#[derive(Helper, Highlighter, Hinter, Validator)]
struct Completion {
    series: Vec<String>,
}

impl Completion {
    /// The start of the word before the cursor, and its possible completions.
    fn complete_word(&self, line: &str, cursor: usize) -> (usize, Vec<String>) {
        let before = &line[..cursor];
        let start = before.rfind([' ', ',', '(', '\t']).map_or(0, |separator| separator + 1);
        let prefix = before[start..].to_ascii_lowercase();
        let words: Vec<String> = before[..start].split_whitespace().map(str::to_ascii_lowercase).collect();
        let has_prefix = |word: &&str| word.to_ascii_lowercase().starts_with(&prefix);
        let series: Vec<&str> = self.series.iter().map(String::as_str).filter(has_prefix).collect();
        let last = words.last().map(String::as_str).unwrap_or_default();
        let expects_series =
            last == "in" || last.ends_with(',') || last.ends_with("union(") || before[..start].ends_with(',');
        if expects_series {
            let union = if last == "in" { Some("union(").filter(has_prefix) } else { None };
            return (start, series.into_iter().chain(union).map(str::to_owned).collect());
        }
        let keywords: &[&str] = if last == "by" { &ORDERS } else { KEYWORDS };
        (start, keywords.iter().copied().filter(has_prefix).map(str::to_owned).collect())
    }
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, words) = self.complete_word(line, cursor);
        let pair = |word: String| {
            let space = if word.ends_with('(') { "" } else { " " };
            Pair { replacement: format!("{word}{space}"), display: word }
        };
        Ok((start, words.into_iter().map(pair).collect()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn completion_offers_keywords_and_series_in_context() {
        let completion = Completion { series: vec!["spam".into(), "ssh_fail".into()] };
        let complete = |line: &str| completion.complete_word(line, line.len()).1.join(" ");
        assert_eq!(complete("sh"), "show");
        assert_eq!(complete("show count for 10.0.0.0/8 in s"), "spam ssh_fail");
        assert_eq!(complete("show count for 10.0.0.0/8 in u"), "union(");
        assert_eq!(complete("show count for 10.0.0.0/8 in union(spam,"), "spam ssh_fail");
        assert_eq!(complete("show count for 10.0.0.0/8 in union(s"), "spam ssh_fail");
        assert_eq!(complete("show count for 10.0.0.0/8 in spam thr"), "threshold");
        assert_eq!(complete("show cou"), "count");
        assert_eq!(complete("show count for 10.0.0.0/8 in spam by cou"), "count country");
        assert_eq!(complete("cache d"), "daily details");
    }
}
