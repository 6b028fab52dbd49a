//! The files of a login in `~/.config/eccluster`. An existing `eccfg.toml` keeps all of its lines.

use std::path::{Path, PathBuf};

use ec_daemon::os::files;
use ec_daemon::os::toml_keys::{Value, with_keys};
use ec_wire::ServerUrl;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::environment::Environment;
use crate::error::CommandError;
use crate::settings::Settings;

/// The files beside `eccfg.toml`.
const TOKEN: &str = "token";
const CA: &str = "ca.pem";

pub(crate) struct LoginFiles {
    /// `eccfg.toml`, which need not exist.
    pub(crate) config: PathBuf,
    pub(crate) token: PathBuf,
    is_token_named: bool,
}

impl LoginFiles {
    /// Fails if `eccfg.toml` has another kind of login.
    pub(crate) fn of(environment: &Environment) -> Result<Self, CommandError> {
        let Some(config) = environment.user_config() else {
            return Err(CommandError::failed("there is no home directory for the login").or_hint("set HOME"));
        };
        let named = if config.exists() { Settings::token_file(&config)? } else { None };
        if config.exists() && named.is_none() && Settings::has_secret(&config)? {
            let message = format!("{} has another login", config.display());
            return Err(CommandError::failed(message).or_hint("replace it there by `token_file = \"token\"`"));
        }
        let is_token_named = named.is_some();
        Ok(Self { token: named.unwrap_or_else(|| config.with_file_name(TOKEN)), config, is_token_named })
    }

    /// Stores the token. A new `eccfg.toml` also gets the server that has answered, and its CA.
    pub(crate) fn store(&self, token: &str, client: &ConfigClient, cx: &Context<'_>) -> Result<(), CommandError> {
        if !self.config.exists() {
            self.store_cluster(&[client.api().preferred_server()], client.ca_pem())?;
        }
        write(&issuer_file(&self.token), client.ca_pem(), 0o600)?;
        write(&self.token, &format!("{token}\n"), 0o600)?;
        if !self.is_token_named {
            edit(&self.config, &[("token_file", Some(TOKEN.into()))])?;
        }
        cx.keep_named_proxy(&self.config)
    }

    /// Adds servers and their CA to an `eccfg.toml` that has neither.
    pub(crate) fn store_cluster(&self, servers: &[ServerUrl], ca_pem: &str) -> Result<(), CommandError> {
        self.create_directory()?;
        write(&self.config.with_file_name(CA), ca_pem, 0o644)?;
        let servers = match servers {
            [server] => Value::from(server.as_str()),
            _ => servers.iter().map(ServerUrl::as_str).collect(),
        };
        edit(&self.config, &[("server", Some(servers)), ("ca", Some(CA.into()))])
    }

    pub(crate) fn create_directory(&self) -> Result<(), CommandError> {
        let directory = self.config.parent().unwrap_or(&self.config);
        files::create_dirs(directory, 0o700)
            .map_err(|error| CommandError::caused_by(format!("{} cannot be created", directory.display()), error))
    }
}

/// Sets or removes keys of `eccfg.toml`, which need not exist.
pub(crate) fn edit(config: &Path, keys: &[(&str, Option<Value>)]) -> Result<(), CommandError> {
    let text = if config.exists() { files::read_text(config) } else { Ok(String::new()) };
    let text = text.and_then(|text| with_keys(&text, keys));
    write(config, &text.map_err(|source| CommandError::io("read", config, source))?, 0o600)
}

/// The file with the CA of the cluster that has issued a login's token. `eccfg.toml` may name no CA, or another one.
pub(crate) fn issuer_file(token_file: &Path) -> PathBuf {
    let mut name = token_file.as_os_str().to_owned();
    name.push(".issuer");
    name.into()
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), CommandError> {
    files::write_atomic(path, text.as_bytes(), mode)
        .map_err(|error| CommandError::caused_by(format!("{} cannot be written", path.display()), error))
}
