//! `logd cat` and `tail`: aggregated files of all nodes in time order.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use clap::Args;
use ec_daemon::command_line::Failure;

use super::Login;
pub use super::grep::Grep;
use super::select::{Format, Found, Manager, Output, Select};
use crate::origin;
use crate::read::{OwnedLine, files, newest, newest_until};

/// The intervals at which `tail -f` checks for new lines, and for new files.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const FIND_INTERVAL: Duration = Duration::from_secs(1);

/// Print a log of all nodes in time order
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd cat mail --since 21:40 --until 21:45")]
pub struct Cat {
    /// The log
    #[arg(value_name = "LOG")]
    log: String,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    manager: Manager,
}

/// Print the newest lines of a log of all nodes, and with -f new ones as they arrive
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd tail -f mail
  logd tail -n 100 --node mx1 mail")]
pub struct Tail {
    /// The log
    #[arg(value_name = "LOG")]
    log: String,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    format: Format,
    /// Continue with new lines, also in new files
    #[arg(short = 'f', long, short_alias = 'F')]
    follow: bool,
    /// The number of existing lines to print; -100f is -n 100 -f
    #[arg(short = 'n', long, value_name = "LINES", default_value_t = 10)]
    lines: usize,
}

impl Cat {
    pub async fn run(self, json: bool, login: Login) -> Result<(), Failure> {
        let logs = std::slice::from_ref(&self.log);
        let archive = self.select.archive(logs, &self.manager, login).await?;
        let request = self.select.request(logs);
        let mut output = Output::new(self.format.for_archive(&archive, json)?);
        let unread = archive.search(&request, |found| output.print(found))?;
        output.finish(unread)
    }
}

impl Tail {
    pub async fn run(self, json: bool) -> Result<(), Failure> {
        let pattern = self.select.pattern(std::slice::from_ref(&self.log)).await?;
        let filter = self.select.filter(&self.log);
        let mut found = files(&pattern, &filter);
        let mut output = Output::new(self.format.for_local_files(json));
        let (mut lines, mut positions) = match filter.until_us {
            None => newest(found.clone(), self.lines)?,
            Some(_) => (newest_until(found.clone(), &filter, self.lines)?, newest(found.clone(), 0)?.1),
        };
        lines.retain(|line| filter.in_time(line.time_us));
        self.print(&mut output, &lines)?;
        if !self.follow {
            return Ok(());
        }
        let mut checked = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if checked.elapsed() >= FIND_INTERVAL {
                checked = Instant::now();
                found = files(&pattern, &filter);
            }
            self.print(&mut output, &positions.new_lines(&found)?)?;
        }
    }

    fn print(&self, output: &mut Output, lines: &[OwnedLine]) -> Result<(), Failure> {
        let mut selected = lines.iter().filter(|line| origin::is_selected(&self.select.origin, &line.text));
        selected.try_for_each(|line| output.print(Found::Match(line.as_line())))?;
        output.finish(0)
    }
}

/// Writes `tail -100f` as `tail -n 100 -f`, like the usual `tail`.
pub fn expand_short_tail(args: Vec<OsString>) -> Vec<OsString> {
    let Some(command) = args.iter().position(|arg| arg == "tail") else { return args };
    let mut expanded = Vec::with_capacity(args.len() + 2);
    for (index, arg) in args.into_iter().enumerate() {
        let text = arg.to_str().and_then(|text| text.strip_prefix('-')).unwrap_or_default();
        let digits = text.trim_end_matches(['f', 'F']);
        if index > command && !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) {
            expanded.extend(["-n", digits].map(OsString::from));
            expanded.extend((digits.len() < text.len()).then(|| OsString::from("-f")));
        } else {
            expanded.push(arg);
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms_of_tail_are_expanded() {
        let expand = |line: &str| {
            let args = expand_short_tail(line.split(' ').map(OsString::from).collect());
            args.join(" ".as_ref()).into_string().unwrap_or_default()
        };
        assert_eq!(expand("logd tail -100f a"), "logd tail -n 100 -f a");
        assert_eq!(expand("logd tail -20 a -l"), "logd tail -n 20 a -l");
        assert_eq!(expand("logd tail -f a"), "logd tail -f a");
        assert_eq!(expand("logd grep -5 a"), "logd grep -5 a");
    }
}
