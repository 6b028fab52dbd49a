//! `eccfg clone`.

use std::path::PathBuf;

use super::commit::Delivery;
use super::stored;
use crate::context::Context;
use crate::error::CommandError;

/// Replace a directory of the repository by a copy of another one
///
/// One commit: DST then has the files of SRC and no others. The newest revision is copied; local edits are not.
/// `eccfg overlay` keeps the other files of DST.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The directory to copy, such as web1
    #[arg(value_name = "SRC")]
    source: PathBuf,
    /// The directory that becomes the copy
    #[arg(value_name = "DST")]
    destination: PathBuf,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    stored::copy((&args.source, &args.destination), true, args.message.as_deref(), &args.delivery, cx).await
}
