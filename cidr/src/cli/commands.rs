//! Commands that call a daemon. One struct each; its doc comment is its help.

use std::io::{BufRead as _, IsTerminal as _, Read as _, Write as _};

use clap::Args;
use ec_blocks::{Block, find_address};
use ec_daemon::command_line::Failure;
use ec_daemon::control;
use ec_wire::daemons::cidr as answers;
use ec_wire::units::HumanDuration;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::client::{Client, ClientOptions};
use crate::daemon::control::{CountArgs, RemoveArgs};
use crate::service::Count as CountResult;

/// Lines from standard input are sent in chunks of about this size.
const CHUNK_BYTES: usize = 512 << 10;

/// Run a query, such as 'show count for 10.0.0.0/8 in spam since 2h'.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cidr query 'show count for 10.0.0.0/8 in spam since 2h'")]
pub struct Query {
    /// The query, as one argument or several
    #[arg(required = true, value_name = "QUERY")]
    words: Vec<String>,
    /// Print JSON
    #[arg(long, conflicts_with = "csv")]
    json: bool,
    /// Print CSV
    #[arg(long)]
    csv: bool,
}

impl Query {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let format = match (self.json, self.csv) {
            (true, _) => "json",
            (_, true) => "csv",
            _ => "text",
        };
        let mut out = std::io::stdout().lock();
        let mut is_empty = true;
        let mut write = |chunk: &str| {
            let rows = if is_empty && format != "json" { without_note(chunk) } else { chunk };
            is_empty &= rows.is_empty();
            Ok(out.write_all(rows.as_bytes())?)
        };
        options.client()?.query(&with_addresses(self.words.join(" "))?, format, &mut write).await?;
        if is_empty {
            print_no_rows();
        }
        Ok(out.flush()?)
    }
}

/// Replaces the `-` of `show count for - in …` by the addresses of standard input, one in each line.
fn with_addresses(query: String) -> Result<String, Failure> {
    let Some((before, after)) = query.split_once(" for - ") else {
        return Ok(query);
    };
    let mut addresses = Vec::new();
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        let address = line.trim().parse::<Block>().ok().or_else(|| find_address(&line).map(Block::from));
        match address {
            Some(address) => addresses.push(address.to_string()),
            None if line.trim().is_empty() || line.starts_with('#') => {}
            None => return Err(Failure::new(format!("no address in the line {line:?}")).usage()),
        }
    }
    Ok(format!("{before} for {} {after}", addresses.join(", ")))
}

/// Prints the note with which a result may begin to standard error, and returns the rows: scripts read these.
fn without_note(result: &str) -> &str {
    let Some((note, rows)) = result.strip_prefix("# ").and_then(|result| result.split_once('\n')) else {
        return result;
    };
    let _ = writeln!(std::io::stderr(), "note: {note}");
    rows
}

/// Tells an empty result from a command that did nothing.
pub fn print_no_rows() {
    if std::io::stderr().is_terminal() {
        let _ = writeln!(std::io::stderr(), "no counts");
    }
}

/// Count events: one as `SERIES ADDRESS [AMOUNT]`, or one per line of standard input with `-`.
#[derive(Debug, Args)]
pub struct Add {
    /// `-`, or SERIES ADDRESS [AMOUNT]
    #[arg(required = true, value_name = "EVENT", allow_negative_numbers = true)]
    words: Vec<String>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// The sum of several `add` responses.
#[derive(Default)]
struct Totals {
    counted: u64,
    refused: u64,
    first_error: Option<String>,
}

impl Totals {
    fn add(&mut self, response: &Value) {
        self.counted += response["counted"].as_u64().unwrap_or_default();
        self.refused += response["refused"].as_u64().unwrap_or_default();
        if self.first_error.is_none() {
            self.first_error = response["why"].as_str().map(str::to_owned);
        }
    }
}

impl Add {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let client = options.client()?;
        let mut totals = Totals::default();
        if self.words == ["-"] {
            add_stdin(&client, &mut totals).await?;
        } else {
            totals.add(&client.add(self.words.join(" ") + "\n").await?);
        }
        let Totals { counted, refused, first_error } = totals;
        if self.json {
            print_json(&json!({ "counted": counted, "refused": refused, "why": first_error }))?;
        }
        match first_error {
            Some(error) if refused > 0 => Err(Failure::new(format!("{refused} lines were not counted: {error}"))),
            _ => Ok(()),
        }
    }
}

/// Sends standard input in chunks that end with a complete line.
async fn add_stdin(client: &Client, totals: &mut Totals) -> Result<(), Failure> {
    let mut stdin = std::io::stdin().lock();
    let mut text = Vec::new();
    loop {
        let read = stdin.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut text);
        let is_end = read.map_err(|error| Failure::new(format!("cannot read standard input: {error}")))? == 0;
        let last_newline = text.iter().rposition(|byte| *byte == b'\n');
        let complete = if is_end { text.len() } else { last_newline.map_or(0, |index| index + 1) };
        if complete > 0 {
            let lines = String::from_utf8_lossy(&text[..complete]).into_owned();
            text.drain(..complete);
            totals.add(&client.add(lines).await?);
        }
        if is_end {
            return Ok(());
        }
        if text.len() > CHUNK_BYTES {
            return Err(Failure::new("a line is too long").usage());
        }
    }
}

/// Print the recent count of a network over all nodes: `cidr count 10.79.18.0/24 in spam last 30m`.
#[derive(Debug, Args)]
pub struct Count {
    /// BLOCK in SERIES [last LENGTH]; BLOCK may be `all`
    #[arg(required = true, value_name = "WORDS")]
    words: Vec<String>,
    /// Count on this node only
    #[arg(long)]
    local: bool,
    /// Print the count of each node as JSON
    #[arg(long)]
    json: bool,
}

impl Count {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let args = parse_count(&self.words, self.local)?;
        let result = options.client()?.count(args).await?;
        print_count(&result, self.json)
    }
}

/// Parses `10.0.0.0/8 in spam last 30m`, as one string or several.
pub fn parse_count(words: &[String], local: bool) -> Result<CountArgs, Failure> {
    let usage = || {
        Failure::new("a count is BLOCK in SERIES [last LENGTH]")
            .usage()
            .hint("cidr count 10.79.18.0/24 in spam last 30m")
    };
    let words: Vec<&str> = words.iter().flat_map(|word| word.split_whitespace()).collect();
    let (block, series, last) = match words.as_slice() {
        [block, in_, series] if in_.eq_ignore_ascii_case("in") => (block, series, "30m"),
        [block, in_, series, last, length] if in_.eq_ignore_ascii_case("in") && last.eq_ignore_ascii_case("last") => {
            (block, series, *length)
        }
        _ => return Err(usage()),
    };
    let last: HumanDuration = last.parse().map_err(|error| Failure::new(format!("{error}")).usage())?;
    Ok(CountArgs { block: (*block).into(), series: (*series).into(), last, local })
}

/// Prints the sum. Fails if it lacks the counts of some nodes.
pub fn print_count(result: &CountResult, json: bool) -> Result<(), Failure> {
    if json {
        print_json(&serde_json::to_value(result).unwrap_or_default())?;
    } else if result.unknown.is_none() {
        writeln!(std::io::stdout(), "{}", result.count)?;
    }
    if let Some(unknown) = &result.unknown {
        let failure = Failure::new(format!("there is no series \"{}\"", unknown.series)).usage();
        return Err(match &unknown.nearest {
            Some(nearest) => failure.hint(format!("did you mean \"{nearest}\"?")),
            None => failure.hint("cidr series lists them"),
        });
    }
    if result.missing.is_empty() {
        return Ok(());
    }
    let nodes: Vec<String> = result.missing.iter().map(|(node, reason)| format!("{node} ({reason})")).collect();
    Err(Failure::new(format!("the sum lacks the counts of these nodes: {}", nodes.join(", "))))
}

/// Remove an address from the memory of all nodes; stored windows do not change.
#[derive(Debug, Args)]
pub struct Remove {
    /// The series
    series: String,
    /// The address
    address: String,
}

impl Remove {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let args = RemoveArgs { series: self.series, address: self.address };
        let response = options.client()?.remove(args).await?;
        match response["missing"].as_object().filter(|missing| !missing.is_empty()) {
            None => Ok(()),
            Some(missing) => {
                let nodes: Vec<&str> = missing.keys().map(String::as_str).collect();
                Err(Failure::new(format!("the address was not removed on these nodes: {}", nodes.join(", "))))
            }
        }
    }
}

/// List the series with their first and last windows and their monitors.
#[derive(Debug, Args)]
pub struct Series {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Series {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let series = options.client()?.series().await?;
        if self.json {
            return print_json(&series);
        }
        let mut out = std::io::stdout().lock();
        for row in Vec::<answers::Series>::deserialize(series).map_err(|error| Failure::of(&error))? {
            let [first, last, monitor] =
                [row.first, row.last, row.monitor].map(|cell| cell.unwrap_or_else(|| "-".into()));
            writeln!(out, "{:<24} {first} {last} {monitor}", row.series)?;
        }
        Ok(())
    }
}

/// Show the settings of the daemon on this machine, and how many records wait for each server.
#[derive(Debug, Args)]
pub struct Status {
    /// Print JSON on one line
    #[arg(long)]
    json: bool,
}

impl Status {
    pub async fn run(self) -> Result<(), Failure> {
        let status = control::call("cidr", "status", Value::Null).await?;
        if self.json || !std::io::stdout().is_terminal() {
            return print_json(&status);
        }
        Ok(writeln!(std::io::stdout(), "{status:#}")?)
    }
}

/// Prints JSON on one line.
pub fn print_json(value: &Value) -> Result<(), Failure> {
    Ok(writeln!(std::io::stdout(), "{value}")?)
}
