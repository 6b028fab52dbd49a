//! `eccfg broadcast`.

use super::{Selection, Timeout, Words, send};
use crate::context::Context;
use crate::error::CommandError;

/// Send a command to the programs of all nodes
///
/// Prints NODE: ANSWER as the answers arrive, and names the nodes that fail or do not answer. Nodes run declared
/// commands only: `eccfg broadcast help` lists them. A command that changes something is recorded with your name before
/// it is sent. Options of eccfg come before the command.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg broadcast help
  eccfg broadcast --label canary duravip show")]
pub struct Args {
    /// Only nodes with this label
    #[arg(long, value_name = "LABEL")]
    label: Option<String>,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    words: Words,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let selection = Selection { label: args.label.clone(), with_names: true, ..Selection::default() };
    send(&args.words, args.timeout, selection, cx).await
}
