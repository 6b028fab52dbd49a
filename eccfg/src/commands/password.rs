//! `eccfg password`.

use cluster::client::Credentials;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::machine;
use crate::prompt::{Terminal, secret_from_stdin};
use crate::settings::Secret;

/// Change your password
///
/// Needs the present password: a token is not enough. Asks for both on a terminal. Password files that
/// eccfg.toml names get the new one.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Set the lost password of this account, as root of a machine that runs ecconfigd
    #[arg(long, value_name = "USER")]
    reset: Option<String>,
    /// Read the new password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if let Some(username) = &args.reset {
        return reset(args, username, cx).await;
    }
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::Password).await?;
    let Credentials::Basic { username, password: old } = client.api().credentials().clone() else {
        return Err(CommandError::failed("changing the password needs the present one")
            .or_hint("name its file with --password-file"));
    };
    let new = new_password(args.password_stdin, &username, cx)?;
    client.change_password(new.expose()).await?;
    for path in machine::replace_password(&cx.environment, &old, &new) {
        cx.ui.warning(format!("{} still has the old password", path.display()));
    }
    cx.ui.progress(format!("Changed the password of {username}"))?;
    Ok(0)
}

/// Proves with the key of this server, which only root can read, that the machine is one of the cluster's.
async fn reset(args: &Args, username: &str, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect(None, Access::Node).await?;
    let new = new_password(args.password_stdin, username, cx)?;
    client.reset_password(username, new.expose()).await?;
    machine::store_password(&cx.environment, username, &new);
    cx.ui.progress(format!("Set the password of {username}"))?;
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
