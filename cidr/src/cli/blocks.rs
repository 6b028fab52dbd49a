//! The commands about blocked addresses.

use std::io::Write as _;

use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control;
use ec_wire::daemons::cidr::BlockInfo;
use ec_wire::units::HumanDuration;
use serde::Deserialize as _;
use serde_json::Value;

use super::client::ClientOptions;
use super::commands::print_json;
use crate::daemon::control::BlockArgs;
use crate::service::blocks::describe;

/// Block an address or a network by hand, on all nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cidr block 203.0.113.0/24 --for 1d --reason 'password guessing'")]
pub struct Block {
    /// An address or a network
    #[arg(value_name = "ADDRESS")]
    block: String,
    /// How long, up to 366d; replaces an earlier manual block
    #[arg(long = "for", value_name = "DURATION", default_value = "1h")]
    duration: HumanDuration,
    /// The reason, shown in lookups and lists
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Block {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        options.require_local()?;
        let args = BlockArgs { block: self.block, duration: self.duration, reason: self.reason };
        let made = control::call("cidr", "block", args).await?;
        if self.json { print_json(&made) } else { print_blocks(Value::Array(vec![made])) }
    }
}

/// Remove an address or a network from the list of blocked addresses, on all nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cidr unblock 203.0.113.7")]
pub struct Unblock {
    /// An address or a network
    #[arg(value_name = "ADDRESS")]
    block: String,
}

impl Unblock {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        options.require_local()?;
        let removed = control::call("cidr", "unblock", self.block).await?;
        for entry in removed.as_array().into_iter().flatten() {
            writeln!(std::io::stdout(), "{}", entry["block"].as_str().unwrap_or_default())?;
        }
        Ok(())
    }
}

/// Show what is blocked: why, which nodes saw it, and until when.
#[derive(Debug, Args)]
pub struct Blocks {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Blocks {
    pub async fn run(self, options: &ClientOptions) -> Result<(), Failure> {
        let blocks = options.client()?.blocks().await?;
        if self.json { print_json(&blocks) } else { print_blocks(blocks) }
    }
}

fn print_blocks(blocks: Value) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    for info in Vec::<BlockInfo>::deserialize(blocks).map_err(|error| Failure::of(&error))? {
        let note = if info.report_only { "only reported: " } else { "" };
        writeln!(out, "{:<20} {note}{}", info.block, describe(&info.reason, &info.nodes, &info.until))?;
    }
    Ok(())
}
