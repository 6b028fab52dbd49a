//! `eccfg logout`.

use std::path::Path;

use cluster_api::LOGIN_TOKEN_PREFIX;
use cluster_daemon::os::files;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::options::CommonOptions;
use crate::settings::{Login, Settings};

/// End the login of `eccfg login` on this machine
///
/// Revokes its token, and removes it from ~/.config/eccluster. After a login through the provider, the tokens and
/// unused join tokens that it has created end too.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg logout")]
pub struct Args {}

pub async fn run(_: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let config = cx.environment.user_config().filter(|config| config.exists());
    let token_file = config.as_deref().map(Settings::token_file).transpose()?.flatten();
    let (Some(config), Some(token_file)) = (config, token_file) else {
        cx.ui.note("you are not logged in");
        return Ok(0);
    };
    // The stored token and CA count, whatever else the environment names.
    let stored = Settings::of_file(&config)?;
    let Login::Token(token) = &stored.login else {
        return Err(CommandError::failed(format!("{} has another login", config.display())));
    };
    let options = CommonOptions {
        token_file: Some(token_file.clone()),
        ca: stored.ca.clone().or_else(|| cx.options.ca.clone()),
        server: cx.options.server.clone(),
        wc: cx.options.wc.clone(),
        ..CommonOptions::default()
    };
    let mut with_token = Context::new(cx.environment.clone(), options, cx.ui);
    let wc = with_token.working_copy_if_any()?;
    let client = with_token.connect(wc.as_ref(), Access::StoredLogin).await?;
    revoke(&client, token.expose(), &token_file, cx).await?;
    forget(&config, &token_file)?;
    cx.ui.progress("Logged out")?;
    Ok(0)
}

/// Revokes the token unless it has ended. The token of a program stays.
async fn revoke(client: &ConfigClient, token: &str, file: &Path, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let listed = match client.tokens().await {
        Ok(listed) => listed,
        Err(error) if error.status() == Some(401) => {
            cx.ui.note(format!("{} does not accept the token any more", client.preferred_server()));
            return Ok(());
        }
        // A token with limits may not list tokens, and is no login.
        Err(error) if error.status() == Some(403) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let id = token.split('_').nth(1).unwrap_or_default();
    if !listed.iter().any(|own| own.id == id && own.name.starts_with(LOGIN_TOKEN_PREFIX)) {
        let message = format!("the token in {} is not of `eccfg login`", file.display());
        return Err(CommandError::failed(message).or_hint("`eccfg token revoke` ends any token"));
    }
    Ok(client.revoke_token(id).await?)
}

/// The key goes first, because all commands fail while it names a missing file.
fn forget(config: &Path, token_file: &Path) -> Result<(), CommandError> {
    let text = files::read_text(config).map_err(|source| CommandError::io("read", config, source))?;
    let kept: String = text.split_inclusive('\n').filter(|line| !names_token_file(line)).collect();
    files::write_atomic(config, kept.as_bytes(), 0o600)
        .map_err(|error| CommandError::caused_by(format!("{} cannot be written", config.display()), error))?;
    files::remove(token_file)
        .map_err(|error| CommandError::caused_by(format!("{} cannot be removed", token_file.display()), error))
}

fn names_token_file(line: &str) -> bool {
    line.parse::<toml::Table>().is_ok_and(|table| table.contains_key("token_file"))
}
