//! `eccfg password`.

use ec_daemon::client::Credentials;
use ec_wire::Whoami;
use repos::worktree::WorkingCopy;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::machine;
use crate::options::CommonOptions;
use crate::prompt::{Terminal, secret_from_stdin, yes_or_no};
use crate::settings::{Secret, Settings};

/// Change your password
///
/// Needs the current password: a token is not enough. Asks for the current and the new password on a terminal. Password
/// files that eccfg.toml names get the new one. On a terminal, it offers to revoke the tokens of the account.
///
/// --reset ends all logins and tokens of the account, unless you pass --keep-tokens.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg password
  eccfg password --reset admin")]
pub struct Args {
    /// Reset this account's lost password; run it as root on a voting server
    #[arg(long, value_name = "USER")]
    reset: Option<String>,
    /// Read the new password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    tokens: TokenChoice,
}

#[derive(clap::Args, Debug)]
pub(super) struct TokenChoice {
    /// Revoke all tokens of the account, also those of `eccfg login`
    #[arg(long)]
    end_tokens: bool,
    /// Leave the tokens of the account valid
    #[arg(long, conflicts_with = "end_tokens")]
    keep_tokens: bool,
}

impl TokenChoice {
    /// Whether the tokens end. `None` if the user has passed neither option.
    pub(super) fn ends(&self) -> Option<bool> {
        (self.end_tokens || self.keep_tokens).then_some(self.end_tokens)
    }

    /// Whether the user's own tokens end with the password: whoever knew the old one may have created some.
    async fn offer(&self, client: &ConfigClient, user: &str, cx: &mut Context<'_>) -> Result<bool, CommandError> {
        if let Some(ends) = self.ends() {
            return Ok(ends);
        }
        if !client.tokens().await?.iter().any(|token| token.user == user && !token.session) {
            return Ok(false);
        }
        let Some(terminal) = cx.ui.terminal() else {
            cx.ui.note(format!("a new password leaves the tokens of {user} valid; --end-tokens revokes them"));
            return Ok(false);
        };
        yes_or_no(terminal, &format!("Also end all tokens of {user}?"), false)
            .map_err(|error| CommandError::caused_by("nothing was changed", error))
    }
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if let Some(username) = &args.reset {
        return reset(args, username, cx).await;
    }
    let wc = cx.working_copy_if_any()?;
    if cx.settings()?.username.is_none()
        && let Some(account) = logged_in_account(wc.as_ref(), cx).await
        && let Some(settings) = &mut cx.settings
    {
        settings.username = Some(account);
    }
    let client = cx.connect(wc.as_ref(), Access::Password).await?;
    let Credentials::Basic { username, password: old } = client.api().credentials().clone() else {
        return Err(CommandError::failed("changing the password needs the present one")
            .or_hint("name its file with --password-file"));
    };
    let new = new_password(args.password_stdin, &username, cx)?;
    let end_tokens = args.tokens.offer(&client, &username, cx).await?;
    client.change_password(new.expose(), end_tokens).await?;
    for path in machine::replace_password(&cx.environment, &old, &new) {
        cx.ui.warning(format!("{} still has the old password", path.display()));
    }
    cx.ui.progress(format!("Changed the password of {username}"))?;
    Ok(0)
}

/// The account of the token that `eccfg login` has stored, while that token is valid.
async fn logged_in_account(wc: Option<&WorkingCopy>, cx: &mut Context<'_>) -> Option<String> {
    let token_file = Settings::token_file(&cx.environment.user_config()?).ok()??;
    let options =
        CommonOptions { token_file: Some(token_file), password: None, password_file: None, ..cx.options.clone() };
    let mut with_token = Context::new(cx.environment.clone(), options, cx.ui);
    let client = with_token.connect(wc, Access::Unprompted).await.ok()?;
    Some(client.api().get_json::<Whoami>("/api/v1/whoami").await.ok()?.name)
}

/// Proves with the key of this server, which only root can read, that the machine is one of the cluster's.
async fn reset(args: &Args, username: &str, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect(None, Access::Node).await?;
    let new = new_password(args.password_stdin, username, cx)?;
    let end_tokens = args.tokens.ends().unwrap_or(true);
    client.reset_password(username, new.expose(), end_tokens).await?;
    machine::store_password(&cx.environment, username, &new);
    cx.ui.progress(format!("Set the password of {username}"))?;
    // A node may not list the tokens.
    if end_tokens {
        cx.ui.note(format!("all logins and tokens of {username} have ended; programs that have one need a new one"));
    }
    Ok(0)
}

/// A new password, from a pipe or typed twice.
pub(super) fn new_password(from_stdin: bool, username: &str, cx: &mut Context<'_>) -> Result<Secret, CommandError> {
    match (from_stdin, cx.ui.terminal()) {
        (true, _) => Ok(secret_from_stdin("password")?),
        (false, Some(terminal)) => ask_twice(terminal, username),
        (false, None) => Err(CommandError::usage("no new password was given", "--password-stdin reads it from a pipe")),
    }
}

fn ask_twice(terminal: &mut dyn Terminal, username: &str) -> Result<Secret, CommandError> {
    let mut ask = |question: &str| {
        terminal.ask_secret(question).map_err(|error| CommandError::caused_by("no new password was given", error))
    };
    let new = ask(&format!("New password of {username}: "))?;
    if ask("The same again: ")? != new {
        return Err(CommandError::failed("the two passwords differ; nothing was changed"));
    }
    Ok(Secret::new(new))
}
