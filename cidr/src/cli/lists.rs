//! The commands about lists of blocks.

use std::io::{BufRead as _, Write as _};

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control;
use serde::Deserialize;
use serde_json::Value;

use super::client::{Client, ClientOptions};
use super::commands::print_json;
use crate::daemon::control::LookupArgs;
use crate::service::blocks::describe;

/// Addresses that are looked up with one call.
const CHUNK_BYTES: usize = 256 << 10;

/// Print the lists that contain an address, with the matching network and its text.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cidr lookup 203.0.113.7")]
pub struct Lookup {
    /// Addresses; without any, one per line of standard input
    #[arg(value_name = "ADDRESS")]
    addresses: Vec<String>,
    /// Search only this list
    #[arg(long, value_name = "NAME")]
    list: Option<String>,
    /// Print one JSON object for each address
    #[arg(long)]
    json: bool,
}

impl Lookup {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let client = options.client()?;
        if !self.addresses.is_empty() && self.addresses != ["-"] {
            return lookup(&client, self.addresses.join("\n"), self.list.as_deref(), self.json).await;
        }
        let mut lines = String::new();
        for line in std::io::stdin().lock().lines() {
            lines += &line?;
            lines.push('\n');
            if lines.len() > CHUNK_BYTES {
                lookup(&client, std::mem::take(&mut lines), self.list.as_deref(), self.json).await?;
            }
        }
        lookup(&client, lines, self.list.as_deref(), self.json).await
    }
}

/// A line of the daemon's answer.
#[derive(Deserialize)]
struct Row {
    address: String,
    found: Option<Vec<Listed>>,
    error: Option<String>,
}

#[derive(Deserialize)]
struct Listed {
    list: String,
    block: String,
    text: String,
    /// Only the list of blocked addresses has these two.
    #[serde(default)]
    nodes: Vec<String>,
    until: Option<String>,
}

/// Looks up one address per line and prints the matches.
pub async fn lookup(client: &Client, addresses: String, list: Option<&str>, json: bool) -> Result<(), Failure> {
    let rows = client.lookup(LookupArgs { addresses, list: list.map(str::to_owned) }).await?;
    let mut out = std::io::stdout().lock();
    if json {
        return Ok(out.write_all(rows.as_bytes())?);
    }
    let rows: Result<Vec<Row>, _> = rows.lines().map(serde_json::from_str).collect();
    let rows = rows.map_err(|error| Failure::of(&error))?;
    let all_found = rows.iter().flat_map(|row| row.found.iter().flatten());
    let width = all_found.map(|listed| listed.list.len()).fold(16, usize::max);
    for Row { address, found, error } in rows {
        let found = found.unwrap_or_default();
        if let Some(error) = error {
            writeln!(out, "{address:<20} {error}")?;
        } else if found.is_empty() {
            writeln!(out, "{address:<20} -")?;
        }
        for Listed { list, block, text, nodes, until } in found {
            let text = until.map_or(text.clone(), |until| describe(&text, &nodes, &until));
            let line = format!("{address:<20} {list:<width$} {block:<20} {text}");
            writeln!(out, "{}", line.trim_end())?;
        }
    }
    Ok(())
}

/// Show the address lists: their entries, refused lines and age, and why a newer file is not in use.
#[derive(Debug, Args)]
pub struct Lists {
    /// Use the new file of a list although it looks incomplete
    #[arg(long, value_name = "NAME")]
    accept: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Lists {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        if let Some(name) = self.accept {
            options.require_local()?;
            return Ok(control::call("cidr", "accept-list", name).await.map(drop)?);
        }
        let lists = options.client()?.lists().await?;
        if self.json { print_json(&lists) } else { print_lists(&lists) }
    }
}

pub fn print_lists(lists: &Value) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let lists = lists.as_array().map(Vec::as_slice).unwrap_or_default();
    if lists.is_empty() {
        return Ok(writeln!(out, "no lists; they are files cidr/lists/NAME of the configuration")?);
    }
    let width = lists.iter().filter_map(|list| list["list"].as_str()).map(str::len).fold(20, usize::max);
    writeln!(out, "{:<width$} {:>9} {:>8} {:>6}", "LIST", "ENTRIES", "REFUSED", "AGE")?;
    for list in lists {
        let number = |key: &str| list[key].as_i64().unwrap_or_default();
        let name = list["list"].as_str().unwrap_or_default();
        let note = list["kept"].as_str().map_or(String::new(), |kept| {
            format!("  the new file is not used: {kept}; to use it: cidr lists --accept {name}")
        });
        writeln!(
            out,
            "{name:<width$} {:>9} {:>8} {:>6}{note}",
            number("entries"),
            number("refused"),
            age(number("age_s"))
        )?;
    }
    Ok(())
}

/// In the largest unit that fits.
fn age(seconds: i64) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let unit = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, 's'));
    format!("{}{}", seconds / unit.0, unit.1)
}
