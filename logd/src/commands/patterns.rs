//! What `grep` and `count` share: the patterns, the logs, and the options that say how a pattern is meant.

use std::path::{Path, PathBuf};

use clap::Args;
use ec_daemon::command_line::Failure;

use crate::read::matcher::{Matcher, Options};

/// What an empty file of patterns stands for: an empty class matches nothing.
const NO_LINE: &str = "[a&&b]";

#[derive(Debug, Args)]
pub(super) struct Patterns {
    /// The regular expression; with -e or -f, the first log
    #[arg(value_name = "REGEX")]
    regex: String,
    /// The logs
    #[arg(value_name = "LOG", required_unless_present_any = ["regexp", "file"])]
    logs: Vec<String>,
    /// Search for this expression; repeatable
    #[arg(short = 'e', long, value_name = "REGEX", allow_hyphen_values = true)]
    regexp: Vec<String>,
    /// Search for the expression in each line of this file, or of standard input with -; repeatable
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Has no effect: expressions are always extended
    #[arg(short = 'E', long, conflicts_with = "fixed_strings")]
    extended_regexp: bool,
    /// Ignore case
    #[arg(short = 'i', long)]
    ignore_case: bool,
    /// Select the lines that do not match
    #[arg(short = 'v', long)]
    invert: bool,
    /// Match whole words only
    #[arg(short = 'w', long)]
    word_regexp: bool,
    /// REGEX is a plain text
    #[arg(short = 'F', long)]
    fixed_strings: bool,
}

impl Patterns {
    /// At least one, and each once.
    pub(super) fn logs(&self) -> Vec<String> {
        let mut logs = self.logs.clone();
        if self.has_pattern_options() {
            logs.push(self.regex.clone());
        }
        logs.sort();
        logs.dedup();
        logs
    }

    fn has_pattern_options(&self) -> bool {
        !self.regexp.is_empty() || !self.file.is_empty()
    }

    pub(super) fn matcher(&self) -> Result<Matcher, Failure> {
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
    ec_daemon::os::files::read_text(path)
}
