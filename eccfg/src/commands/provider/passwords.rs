//! `eccfg provider passwords`.

use ec_daemon::client::Call;
use ec_wire::logins::{PasswordAccounts, PasswordAccountsRequest, is_provider_account};

use crate::client::ConfigClient;
use crate::commands::password::TokenChoice;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

const PATH: &str = "/api/v1/password-accounts";

/// Show or limit which accounts may log in with a password
///
/// Setting a limit revokes the logins of all other local accounts. If those accounts have tokens for programs, you have
/// to pass --end-tokens or --keep-tokens.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg provider passwords --only admin")]
pub struct Args {
    /// Allow only these local accounts, of which one must be an administrator
    #[arg(long, value_name = "NAME", num_args = 1..)]
    only: Vec<String>,
    /// Allow all local accounts
    #[arg(long, conflicts_with = "only")]
    all: bool,
    #[command(flatten)]
    tokens: TokenChoice,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    // A change is not read back, because it may have ended the caller's own login.
    let accounts = if args.all {
        client.api().send(Call::delete(PATH)).await?;
        PasswordAccounts { only: None }
    } else if args.only.is_empty() {
        client.api().get_json(PATH).await?
    } else {
        let request = PasswordAccountsRequest { only: args.only.clone(), end_tokens: args.tokens.ends() };
        let mut excluded: Vec<String> = client.users().await?.into_iter().map(|user| user.name).collect();
        excluded.retain(|name| !is_provider_account(name) && !args.only.contains(name));
        client.api().send(Call::put(PATH).json(&request)?).await?;
        if !excluded.is_empty() {
            cx.ui.warning(format!("these local accounts may not log in with a password: {}", excluded.join(", ")));
        }
        PasswordAccounts { only: Some(request.only) }
    };
    if cx.ui.json() {
        cx.ui.json_document(&accounts)?;
        return Ok(0);
    }
    match accounts.only {
        Some(only) => cx.ui.line(format!("Only {} may log in with a password", only.join(", ")))?,
        None => cx.ui.line("All local accounts may log in with a password")?,
    }
    Ok(0)
}

/// Returns a warning if the account is known to be excluded from logins by password.
pub async fn exclusion_warning(client: &ConfigClient, name: &str) -> Option<String> {
    let accounts: PasswordAccounts = client.api().get_json(PATH).await.ok()?;
    let only = accounts.only?;
    if only.iter().any(|allowed| allowed == name) {
        return None;
    }
    let others = only.join(" ");
    Some(format!("{name} may not log in with a password; `eccfg provider passwords --only {others} {name}` allows it"))
}
