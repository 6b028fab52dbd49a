//! `eccfg subcluster retrieve`.

use crate::commands::delegation::retrieve::retrieve;
use crate::commands::delegation::{Selection, Timeout, Words};
use crate::context::Context;
use crate::error::CommandError;

/// Print the cached answers of a subcluster's nodes to a command
///
/// Like `eccfg retrieve`, for one subcluster.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster retrieve staging duravip show")]
pub struct Args {
    #[command(flatten)]
    timeout: Timeout,
    /// The subcluster
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    words: Words,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let selection = Selection { subcluster: Some(args.name.clone()), with_names: true, ..Selection::default() };
    retrieve(&args.words, args.timeout, selection, cx).await
}
