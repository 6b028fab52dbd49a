//! `eccfg user remove`.

use ec_wire::logins::is_provider_account;

use crate::commands::source::warn_of_lost_writers;
use crate::commands::token;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Remove accounts with their tokens, with immediate effect
///
/// Names the tokens of programs that have ended. `eccfg user made` lists those beforehand.
///
/// Their commits stay. The last administrator cannot be removed.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg user remove alice")]
pub struct Args {
    /// The login names
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    for name in &args.names {
        let tokens = token::of_programs(&client, name).await?;
        client.remove_user(name).await?;
        cx.ui.progress(format!("Removed {name}"))?;
        token::warn_of_ended(&tokens, cx);
        if is_provider_account(name) {
            cx.ui.note(format!("{name} can log in again while the provider and a mapping admit that person"));
        }
    }
    warn_of_lost_writers(&client, cx).await;
    Ok(0)
}
