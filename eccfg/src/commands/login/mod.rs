//! `eccfg login`.

mod browser;
pub(super) mod stored;

use ec_wire::logins::CompletedLogin;
use ec_wire::units::HumanDuration;
use ec_wire::{LOGIN_TOKEN_PREFIX, TokenCreated, TokenRequest};

use self::stored::LoginFiles;
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::settings::{Login, Settings};

/// Log in on this machine, so that eccfg asks for no password
///
/// Creates an API token and keeps it in ~/.config/eccluster, readable only by you. `eccfg logout` revokes it.
/// On a machine that does not know the cluster yet, `eccfg connect` is easier.
///
/// If the cluster has an OpenID provider and you give neither a user name nor a password, it prints a link and a code.
/// You then log in with a browser, on any machine.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg login --server https://n1.example.com:2027 --ca ca.pem --username alice
  eccfg login --server https://n1.example.com:2027 --ca ca.pem")]
pub struct Args {
    /// How long the login is valid, such as 30d [default: 90d; through the provider, at most what the servers allow]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<HumanDuration>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    // Before a token is created that could not be kept.
    let files = LoginFiles::of(&cx.environment)?;
    let wc = cx.working_copy_if_any()?;
    let ttl = args.ttl.map(|ttl| ttl.to_string());
    if !asks_for_password(cx.settings()?) {
        let client = cx.connect(wc.as_ref(), Access::Anonymous).await?;
        if let Some((token, login)) = through_provider(&client, ttl.clone(), cx).await? {
            files.store(&token, &client, cx)?;
            if cx.ui.json() {
                cx.ui.json_document(&login)?;
            }
            cx.ui.progress(format!("Logged in as {} until {}", login.user, login.expires))?;
            return Ok(0);
        }
    }
    let client = cx.connect(wc.as_ref(), Access::Password).await?;
    let created = create_token(&client, ttl, cx).await?;
    files.store(&created.token, &client, cx)?;
    cx.ui.progress(format!("Logged in until {}", created.expires))?;
    Ok(0)
}

/// Lets the user log in with a browser, and returns the token of that login. `None` if the server has no provider.
pub(super) async fn through_provider(
    client: &ConfigClient,
    ttl: Option<String>,
    cx: &mut Context<'_>,
) -> Result<Option<(String, CompletedLogin)>, CommandError> {
    let Some(code) = browser::begin(client, cx.environment.short_host_name(), ttl).await? else { return Ok(None) };
    let login = browser::complete(client, &code, cx).await?;
    Ok(Some((code.token, login)))
}

/// Creates the token of a login. The client has the password.
pub(super) async fn create_token(
    client: &ConfigClient,
    ttl: Option<String>,
    cx: &Context<'_>,
) -> Result<TokenCreated, CommandError> {
    let request = TokenRequest {
        name: format!("{LOGIN_TOKEN_PREFIX}{}", cx.environment.short_host_name()),
        ttl,
        role: None,
        paths: Vec::new(),
        read: Vec::new(),
        secrets: Vec::new(),
        metrics: false,
    };
    Ok(client.create_token(&request).await?)
}

fn asks_for_password(settings: &Settings) -> bool {
    settings.username.is_some() || matches!(settings.login, Login::Password(_))
}
