//! `logd count`: how many lines match, for each interval and by a value of each line.

use std::io::IsTerminal as _;
use std::num::{NonZeroU32, NonZeroUsize};

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control::ControlError;
use ec_wire::daemons::logd::{CountRow, Counts};
use ec_wire::units::HumanDuration;
use tokio_util::sync::CancellationToken;

use super::Login;
use super::patterns::Patterns;
use super::print_lines::{note, visible};
use super::select::{Archive, Manager, Select, fail_if_unread};
use crate::read::count::{By, Question};
use crate::read::files_of;

/// The length of the longest bar, in characters.
const BAR_CHARS: usize = 30;
/// The end of a bar, by its eighths of a character.
const BAR_ENDS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
/// A longer value moves only the rest of its own row to the right.
const VALUE_CHARS: usize = 60;

/// Count the lines of logs that match a regular expression
///
/// Each row has the start of its interval, its value and its count. A terminal also gets bars, and a pipe gets tabs
/// between the columns. A line without the value counts as "-". On a machine that is not a log manager, you must be
/// logged in with eccfg.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  logd count status=sent mail --since '1 day ago' --per 1h
  logd count 'to=<[^@>]*@(?<domain>[^>]+)>.*status=bounced' mail --since yesterday --by domain --top 10")]
pub struct Count {
    #[command(flatten)]
    patterns: Patterns,
    /// Count each interval of this length, such as 10m, 1h or 1d, in the manager's time zone
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    per: Option<NonZeroU32>,
    /// Count by node, by origin, or by what the group (?<NAME>…) of the expression matches
    #[arg(long, value_name = "node|origin|NAME")]
    by: Option<String>,
    /// Print only so many values, the most frequent ones; with --per, of each interval
    #[arg(long, value_name = "NUMBER", requires = "by")]
    top: Option<NonZeroUsize>,
    #[command(flatten)]
    select: Select,
    #[command(flatten)]
    manager: Manager,
}

impl Count {
    pub async fn run(self, json: bool, login: Login) -> Result<(), Failure> {
        let matcher = self.patterns.matcher()?;
        let by = self.by.as_deref().map(|name| By::parse(name, &matcher)).transpose().map_err(ControlError::Refused)?;
        let logs = self.patterns.logs();
        let archive = self.select.archive(&logs, &self.manager, login).await?;
        let filter = self.select.filter(&logs[0]);
        let origins = &self.select.origin;
        let question = Question { filter: &filter, matcher: &matcher, origins, per_s: self.per, by, top: self.top };
        let (counts, unread) = match archive {
            Archive::Local(pattern) => {
                question.check(&pattern).map_err(ControlError::Refused)?;
                let counted = question.count(&files_of(&pattern, &logs, &filter), &CancellationToken::new());
                (counted.counts, counted.unread.len())
            }
            Archive::Remote(remote) => remote.count(&logs, &question, self.by.as_deref()).await?,
        };
        super::print(&self.render(&counts, json)?)?;
        if counts.overflow > 0 {
            note(&format!(
                "there are too many different rows, so {} of {} lines are in none. The printed counts are exact, but \
                 a frequent value may be missing: count a shorter time or fewer lines",
                counts.overflow, counts.total
            ));
        }
        fail_if_unread(unread)
    }

    fn render(&self, counts: &Counts, json: bool) -> Result<String, Failure> {
        if json {
            return Ok(serde_json::to_string(counts).map_err(|error| Failure::of(&error))? + "\n");
        }
        if self.per.is_none() && self.by.is_none() {
            return Ok(format!("{}\n", counts.total));
        }
        Ok(if std::io::stdout().is_terminal() { chart(counts) } else { counts.rows.iter().map(fields).collect() })
    }
}

fn seconds(text: &str) -> Result<NonZeroU32, String> {
    let duration = text.parse::<HumanDuration>().map_err(|error| error.to_string())?.get();
    let seconds = u32::try_from(duration.as_secs()).ok().filter(|_| duration.subsec_nanos() == 0);
    seconds.and_then(NonZeroU32::new).ok_or_else(|| "an interval is a whole number of seconds, at least 1s".into())
}

/// A row for programs.
fn fields(row: &CountRow) -> String {
    let time = row.time.as_ref().map(|time| time.replace(".000000", ""));
    let fields: Vec<String> = [time, value_of(row), Some(row.count.to_string())].into_iter().flatten().collect();
    fields.join("\t") + "\n"
}

fn value_of(row: &CountRow) -> Option<String> {
    row.value.as_ref().map(|value| if value.is_empty() { "-".into() } else { visible(value).replace('\t', "^I") })
}

/// The rows with bars, and the total.
fn chart(counts: &Counts) -> String {
    let most = counts.rows.iter().map(|row| row.count).max().unwrap_or(0);
    let count_chars = most.to_string().len();
    let widths = counts.rows.iter().filter_map(value_of).map(|value| value.chars().count());
    let value_chars = widths.max().unwrap_or(0).min(VALUE_CHARS);
    let has_seconds = counts.per_s.is_some_and(|per_s| per_s % 60 != 0);
    let time_chars = if has_seconds { "2026-12-18 21:40:05".len() } else { "2026-12-18 21:40".len() };
    let mut text = String::new();
    for row in &counts.rows {
        let time = row.time.as_ref().map(|time| format!("{:.time_chars$}", visible(time).replace('T', " ")));
        let value = value_of(row).map(|value| format!("{value:value_chars$}"));
        let count = format!("{:>count_chars$}", row.count);
        let cells: Vec<String> = [time, value, Some(count), Some(bar(row.count, most))].into_iter().flatten().collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    match counts.other {
        0 => format!("{text}total: {}\n", counts.total),
        other => format!("{text}total: {}, of which {other} have other values\n", counts.total),
    }
}

/// Only 0 has no bar.
fn bar(count: u64, most: u64) -> String {
    let eighths = (count as f64 / most.max(1) as f64 * (BAR_CHARS * 8) as f64).ceil() as usize;
    "█".repeat(eighths / 8) + BAR_ENDS[eighths % 8]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminals_get_bars_and_visible_values() {
        let time = Some("2026-12-18T21:00:00.000000+01:00".to_owned());
        let row = |value: &str, count| CountRow { time: time.clone(), value: Some(value.into()), count };
        let rows = vec![row("a.example", 600), row("\x1b[2J", 50), row("", 1)];
        assert_eq!(fields(&rows[1]), "2026-12-18T21:00:00+01:00\t^[[2J\t50\n");
        assert_eq!(
            chart(&Counts { total: 652, rows, other: 1, overflow: 0, per_s: Some(3_600) }),
            "2026-12-18 21:00  a.example  600  ██████████████████████████████\n\
             2026-12-18 21:00  ^[[2J       50  ██▌\n\
             2026-12-18 21:00  -            1  ▏\n\
             total: 652, of which 1 have other values\n"
        );
    }
}
