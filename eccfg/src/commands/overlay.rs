//! `eccfg overlay`.

use std::path::PathBuf;

use super::commit::Delivery;
use super::stored;
use crate::context::Context;
use crate::error::CommandError;

/// Copy a directory of the repository over another one
///
/// One commit: files of SRC overwrite those with the same names in DST, whose other files stay. The newest
/// revision is copied; local edits are not.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg overlay web1/nginx default/nginx -m 'Use the settings of web1 everywhere'")]
pub struct Args {
    /// The directory to copy, such as default/nginx
    #[arg(value_name = "SRC")]
    source: PathBuf,
    /// The directory that gets the files
    #[arg(value_name = "DST")]
    destination: PathBuf,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    stored::copy((&args.source, &args.destination), false, args.message.as_deref(), &args.delivery, cx).await
}
