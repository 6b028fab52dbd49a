//! `eccfg logout`.

use std::path::Path;

use ec_daemon::identity::{Fingerprint, are_later_cas_of_cluster};
use ec_daemon::os::files;
use ec_wire::LOGIN_TOKEN_PREFIX;

use super::login::stored::{edit, issuer_file};
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::options::CommonOptions;
use crate::settings::{Login, Settings};

/// Revoke the token that `eccfg login` stored on this machine
///
/// Revokes the token, and removes it from ~/.config/eccluster. After a login through the provider, the tokens and
/// unused join tokens created with that login are revoked too.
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
    // The stored token counts, whatever else the environment names.
    let stored = Settings::of_file(&config)?;
    let Login::Token(token) = &stored.login else {
        return Err(CommandError::failed(format!("{} has another login", config.display())));
    };
    let options = CommonOptions {
        token_file: Some(token_file.clone()),
        ca: cx.options.ca.clone().or_else(|| stored.ca.clone()),
        proxy: cx.options.proxy.clone(),
        proxy_password_file: cx.options.proxy_password_file.clone(),
        server: cx.options.server.clone(),
        wc: cx.options.wc.clone(),
        ..CommonOptions::default()
    };
    let mut with_token = Context::new(cx.environment.clone(), options, cx.ui);
    let wc = with_token.working_copy_if_any()?;
    let client = with_token.connect(wc.as_ref(), Access::StoredLogin).await?;
    // The login of a former release has not recorded its issuer.
    let issuer = Some(issuer_file(&token_file)).filter(|file| file.exists()).or_else(|| stored.ca.clone());
    if issuer.as_deref().is_some_and(|issuer| !is_of_cluster(&client, issuer)) {
        return Err(other_cluster(&client, "has another CA than the issuer of the token"));
    }
    revoke(&client, token.expose(), &token_file, issuer.is_some(), cx).await?;
    forget(&config, &token_file)?;
    cx.ui.progress("Logged out")?;
    Ok(0)
}

/// Revokes the token unless it has ended. The token of a program stays.
async fn revoke(
    client: &ConfigClient,
    token: &str,
    file: &Path,
    is_issuer: bool,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let listed = match client.tokens().await {
        Ok(listed) => listed,
        Err(error) if error.status() == Some(401) => {
            // Every other cluster refuses the token too.
            if !is_issuer {
                return Err(other_cluster(client, "does not accept the token"));
            }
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
    Ok(client.log_out(id).await?)
}

fn is_of_cluster(client: &ConfigClient, ca_file: &Path) -> bool {
    let issuer = files::read_text(ca_file).unwrap_or_default();
    let asked = Fingerprint::of_pem_bundle(client.ca_pem());
    let shares_a_ca = Fingerprint::of_pem_bundle(&issuer).iter().any(|ca| asked.contains(ca));
    shares_a_ca || are_later_cas_of_cluster(&issuer, client.ca_pem())
}

fn other_cluster(client: &ConfigClient, why: &str) -> CommandError {
    let message = format!("{} {why}, which may be valid in another cluster", client.preferred_server());
    let hint = "name the cluster of the login with --server and --ca; \
                to forget the token without revoking it, remove `token_file` from eccfg.toml";
    CommandError::failed(message).or_hint(hint)
}

/// The key goes first, because all commands fail while it names a missing file.
fn forget(config: &Path, token_file: &Path) -> Result<(), CommandError> {
    edit(config, &[("token_file", None)])?;
    for file in [token_file.to_owned(), issuer_file(token_file)] {
        files::remove(&file)
            .map_err(|error| CommandError::caused_by(format!("{} cannot be removed", file.display()), error))?;
    }
    Ok(())
}
