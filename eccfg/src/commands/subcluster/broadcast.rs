//! `eccfg subcluster broadcast`.

use crate::commands::delegation::{Selection, Timeout, Words, send};
use crate::context::Context;
use crate::error::CommandError;

/// Send a command to the programs of a subcluster's nodes
///
/// Like `eccfg broadcast`, for one subcluster.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster broadcast staging duravip show")]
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
    send(&args.words, args.timeout, selection, cx).await
}
