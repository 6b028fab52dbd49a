//! `eccfg clone`.

use std::path::PathBuf;

use super::commit::Delivery;
use super::stored;
use crate::context::Context;
use crate::error::CommandError;

/// Replace a directory of the repository by a copy of another one
///
/// One commit: DST then has the files of SRC and no others. The newest revision is copied; local edits are not.
/// `eccfg overlay` keeps the other files of DST. For a working copy, see `eccfg connect` and `eccfg bootstrap`.
#[derive(clap::Args, Debug)]
#[command(override_usage = "eccfg clone [OPTIONS] <SRC> <DST>")]
#[command(after_help = "Examples:
  eccfg clone web1 web2")]
pub struct Args {
    /// The directory to copy, such as web1
    #[arg(value_name = "SRC")]
    source: PathBuf,
    /// The directory that becomes the copy
    // Optional only so that `eccfg clone URL` gets its hint.
    #[arg(value_name = "DST")]
    destination: Option<PathBuf>,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let is_url = args.source.to_string_lossy().contains("://");
    let Some(destination) = args.destination.as_ref().filter(|_| !is_url) else {
        return Err(CommandError::usage(
            "`eccfg clone SRC DST` copies a directory within the repository, and makes no working copy",
            "for a working copy, run the `eccfg connect` line that `eccfg user invite NAME` prints for an administrator; \
             if you are logged in, run `eccfg bootstrap --subcluster default --wc DIR`",
        ));
    };
    stored::copy((&args.source, destination), true, args.message.as_deref(), &args.delivery, cx).await
}
