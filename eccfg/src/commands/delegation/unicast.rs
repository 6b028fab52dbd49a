//! `eccfg unicast`.

use super::{Selection, Timeout, Words, send};
use crate::context::Context;
use crate::error::CommandError;

/// Send a command to the programs of one node
///
/// Prints the answer as it arrives. Ctrl-C or --timeout stops a long-running command, such as `logd tail mainlog
/// --follow`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg unicast web1 duravip show")]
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
    send(&args.words, args.timeout, selection, cx).await
}
