//! `eccfg retrieve_node`.

use super::retrieve::retrieve;
use super::{Selection, Timeout, Words};
use crate::context::Context;
use crate::error::CommandError;

/// Print the cached answer of one node to a command
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg retrieve_node web1 duravip show")]
pub struct Args {
    #[command(flatten)]
    timeout: Timeout,
    /// The node
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    words: Words,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let selection = Selection { nodes: vec![args.node.clone()], ..Selection::default() };
    retrieve(&args.words, args.timeout, selection, cx).await
}
