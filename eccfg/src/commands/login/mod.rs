//! `eccfg login`.

mod browser;

use std::path::{Path, PathBuf};

use cluster_api::units::HumanDuration;
use cluster_api::{LOGIN_TOKEN_PREFIX, TokenRequest};
use cluster_daemon::os::files;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::settings::{Login, Settings};

/// The files beside `eccfg.toml`.
const TOKEN: &str = "token";
const CA: &str = "ca.pem";

/// Log in on this machine, so that eccfg asks for no password
///
/// Creates an API token and keeps it in ~/.config/eccluster, readable only by you. `eccfg logout` revokes it.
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
    let Some(config) = cx.environment.user_config() else {
        return Err(CommandError::failed("there is no home directory for the login").or_hint("set HOME"));
    };
    // Before a token is created that could not be kept.
    let keep = Keep::of(&config)?;
    let wc = cx.working_copy_if_any()?;
    let ttl = args.ttl.map(|ttl| ttl.to_string());
    if !asks_for_password(cx.settings()?) {
        let client = cx.connect(wc.as_ref(), Access::Anonymous).await?;
        if let Some(code) = browser::begin(&client, cx.environment.short_host_name(), ttl.clone()).await? {
            let login = browser::complete(&client, &code, cx).await?;
            keep.store(&config, &code.token, &client.preferred_server(), client.ca_pem())?;
            cx.keep_named_proxy(&config)?;
            if cx.ui.json() {
                cx.ui.json_document(&login)?;
            }
            cx.ui.progress(format!("Logged in as {} until {}", login.user, login.expires))?;
            return Ok(0);
        }
    }
    let client = cx.connect(wc.as_ref(), Access::Password).await?;
    let request = TokenRequest {
        name: format!("{LOGIN_TOKEN_PREFIX}{}", cx.environment.short_host_name()),
        ttl,
        role: None,
        paths: Vec::new(),
        read: Vec::new(),
        secrets: Vec::new(),
    };
    let created = client.create_token(&request).await?;
    keep.store(&config, &created.token, &client.preferred_server(), client.ca_pem())?;
    cx.keep_named_proxy(&config)?;
    cx.ui.progress(format!("Logged in until {}", created.expires))?;
    Ok(0)
}

/// The file with the CA of the cluster that has issued a login's token. `eccfg.toml` may name no CA, or another one.
pub(super) fn issuer_file(token_file: &Path) -> PathBuf {
    let mut name = token_file.as_os_str().to_owned();
    name.push(".issuer");
    name.into()
}

fn asks_for_password(settings: &Settings) -> bool {
    settings.username.is_some() || matches!(settings.login, Login::Password(_))
}

/// What is left to write beside the token.
enum Keep {
    /// There is no `eccfg.toml`.
    NewFile,
    /// It has no login: the first line is added.
    AddToken(String),
    /// It names the token's file.
    TokenOnly(PathBuf),
}

impl Keep {
    fn of(config: &Path) -> Result<Self, CommandError> {
        if !config.exists() {
            return Ok(Self::NewFile);
        }
        if let Some(path) = Settings::token_file(config)? {
            return Ok(Self::TokenOnly(path));
        }
        if Settings::has_secret(config)? {
            let message = format!("{} has another login", config.display());
            return Err(CommandError::failed(message).or_hint("replace it there by `token_file = \"token\"`"));
        }
        let text = files::read_text(config).map_err(|source| CommandError::io("read", config, source))?;
        Ok(Self::AddToken(text))
    }

    fn store(&self, config: &Path, token: &str, server: &str, ca_pem: &str) -> Result<(), CommandError> {
        let directory = config.parent().unwrap_or(config);
        let write = |path: &Path, text: &str, mode| {
            files::write_atomic(path, text.as_bytes(), mode)
                .map_err(|error| CommandError::caused_by(format!("{} cannot be written", path.display()), error))
        };
        if let Self::TokenOnly(path) = self {
            write(&issuer_file(path), ca_pem, 0o600)?;
            return write(path, &format!("{token}\n"), 0o600);
        }
        files::create_dirs(directory, 0o700)
            .map_err(|error| CommandError::caused_by(format!("{} cannot be created", directory.display()), error))?;
        write(&issuer_file(&directory.join(TOKEN)), ca_pem, 0o600)?;
        write(&directory.join(TOKEN), &format!("{token}\n"), 0o600)?;
        match self {
            Self::AddToken(text) => write(config, &format!("token_file = \"{TOKEN}\"\n{text}"), 0o600),
            _ => {
                write(&directory.join(CA), ca_pem, 0o644)?;
                write(config, &format!("server = \"{server}\"\nca = \"{CA}\"\ntoken_file = \"{TOKEN}\"\n"), 0o600)
            }
        }
    }
}
