//! `~/.config/eccluster/eccfg.toml`: a user's servers and credentials for the command line.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::boot::{check_proxy, check_servers};
use super::values::OneOrMany;
use super::{Checker, Context, DocumentKind, Schema};
use crate::location::KeyPath;

/// `eccfg.toml` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawEccfg {
    pub server: Option<OneOrMany<String>>,
    pub proxy: Option<String>,
    pub proxy_password_file: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub username: Option<String>,
    pub password: Option<SecretText>,
    pub token: Option<SecretText>,
    pub password_file: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    pub wc: Option<PathBuf>,
}

/// A secret, which `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("(secret)")]
pub struct SecretText(pub String);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Eccfg {
    /// URLs, tried in order.
    pub servers: Vec<String>,
    /// The URL of the HTTP proxy through which the servers are reached.
    pub proxy: Option<String>,
    /// A file whose first line is the password of the proxy.
    pub proxy_password_file: Option<PathBuf>,
    /// The cluster's certificate authority (PEM).
    pub ca: Option<PathBuf>,
    pub username: Option<String>,
    pub password: Option<SecretText>,
    pub token: Option<SecretText>,
    /// A file whose first line is the password.
    pub password_file: Option<PathBuf>,
    /// A file whose first line is a token.
    pub token_file: Option<PathBuf>,
    /// The working copy to use when the current directory is not in one.
    pub wc: Option<PathBuf>,
}

impl Schema for Eccfg {
    const KIND: DocumentKind = DocumentKind::Eccfg;
    type Raw = RawEccfg;

    fn resolve(raw: RawEccfg, _: &Context<'_>, check: &mut Checker<'_>) -> Self {
        let servers = raw.server.map(|servers| servers.0).unwrap_or_default();
        check_servers("server", &servers, check);
        check_proxy(raw.proxy.as_deref(), raw.proxy_password_file.as_deref(), check);
        let secrets = [
            ("password", raw.password.is_some()),
            ("password_file", raw.password_file.is_some()),
            ("token", raw.token.is_some()),
            ("token_file", raw.token_file.is_some()),
        ];
        let written: Vec<&str> = secrets.iter().filter(|(_, written)| *written).map(|(key, _)| *key).collect();
        if let [first, second, ..] = written[..] {
            check.refuse(&KeyPath::keys([second]), format!("\"{first}\" and \"{second}\" exclude each other"));
        }
        if written.first().is_some_and(|key| key.starts_with("password")) && raw.username.is_none() {
            check.missing(&KeyPath::ROOT, "username");
        }
        Self {
            servers,
            proxy: raw.proxy,
            proxy_password_file: raw.proxy_password_file,
            ca: raw.ca,
            username: raw.username,
            password: raw.password,
            token: raw.token,
            password_file: raw.password_file,
            token_file: raw.token_file,
            wc: raw.wc,
        }
    }
}
