//! `eccfg provider unmap`.

use ec_daemon::client::Call;

use super::People;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Remove a mapping, with immediate effect
///
/// The people that the mapping covered lose its permissions. Their logins are revoked unless another mapping admits
/// them.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg provider unmap --mail alice@example.com")]
pub struct Args {
    #[command(flatten)]
    people: People,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    client.api().send(Call::delete(&args.people.path())).await?;
    cx.ui.progress(format!("Unmapped the {}", args.people.describe()))?;
    Ok(0)
}
