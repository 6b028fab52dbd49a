//! The HTTP proxy through which this process reaches the servers.
//!
//! A proxy belongs to the place where a program runs, and not to one of its clients. So a program [`set`]s it once, and
//! every client of the servers uses it, also one that is made only for a renewal or a probe.
//!
//! Invariants:
//! * A proxy only opens a tunnel, with CONNECT. TLS is end to end, and the proxy resolves the server's name.
//! * The password is in no message, and is written only to a file that its owner alone can read.
//! * `https_proxy` only causes a hint. Machines have it for other purposes.
//!
//! Non-goals: TLS to the proxy, SOCKS, logins other than Basic, and connections between nodes.

mod relay;
mod tunnel;

use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use base64::Engine as _;
use config_documents::schema::boot::Boot;
use config_documents::{LocalError, load_local};
use ec_wire::ClientError;
use ec_wire::error::Chain;
use ec_wire::proxy::{InvalidUrl, NONE, parse_url};
use http::HeaderValue;
use percent_encoding::percent_decode_str;
use zeroize::Zeroizing;

pub(crate) use self::relay::{Keepalive, Relay};
pub use self::tunnel::TunnelError;
use crate::os::files::{self, FileError};
use crate::os::node_files::BOOT;
use crate::os::toml_keys::with_keys;

/// The variable that stands in for `--proxy`.
pub const VARIABLE: &str = "ECCFG_PROXY";
/// The variables from which other programs take their proxy.
pub const IGNORED_VARIABLES: [&str; 2] = ["https_proxy", "HTTPS_PROXY"];
/// The file that [`store`] writes beside the settings.
pub const PASSWORD_FILE: &str = "proxy-password";

static CURRENT: ArcSwapOption<Proxy> = ArcSwapOption::const_empty();

/// Sets the proxy for all further connections to servers. Open streams keep their connection.
pub fn set(proxy: Option<Proxy>) {
    CURRENT.store(proxy.map(Arc::new));
}

pub fn current() -> Option<Arc<Proxy>> {
    CURRENT.load_full()
}

/// A proxy as an option or a file names it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct ProxySetting {
    /// It may have a password, or be [`NONE`].
    #[debug(skip)]
    pub url: String,
    /// Its first line replaces the password of the URL.
    pub password_file: Option<PathBuf>,
}

/// A validated proxy. `Display` and `Debug` leave out the password.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("{self}")]
pub struct Proxy {
    /// `host:port`.
    authority: String,
    /// Percent-encoded. Empty for a proxy without a login.
    user: String,
    password: Option<Zeroizing<String>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error(transparent)]
    Url(#[from] InvalidUrl),
    #[error("the proxy has a password but no user; write it like http://USER@proxy.example:3128")]
    NoUser,
    #[error("--proxy-password-file is given, but no proxy")]
    NoProxy,
    #[error("cannot read the password of the proxy from {}", path.display())]
    ReadPassword { path: PathBuf, source: std::io::Error },
    #[error("{} has no password for the proxy", path.display())]
    EmptyPassword { path: PathBuf },
    #[error(transparent)]
    Settings(#[from] LocalError),
    #[error("cannot store the proxy")]
    Store(#[from] FileError),
}

impl ProxySetting {
    /// Returns the `named` proxy, else that of `boot.toml` in `config`. `password_file` replaces the file of either.
    pub fn choose(
        named: Option<Self>,
        password_file: Option<PathBuf>,
        config: &Path,
    ) -> Result<Option<Self>, ProxyError> {
        let setting = match named {
            Some(named) => Some(named),
            None => Self::of_machine(config)?,
        };
        match (setting, password_file) {
            (setting, None) => Ok(setting),
            (Some(setting), password_file) => Ok(Some(Self { password_file, ..setting })),
            (None, Some(_)) => Err(ProxyError::NoProxy),
        }
    }

    /// Returns the setting in `boot.toml` of this directory.
    pub fn of_machine(config: &Path) -> Result<Option<Self>, ProxyError> {
        let path = config.join(BOOT);
        // Programs that need nothing else of the file run although it is invalid.
        let may_have_proxy = match files::read_text(&path) {
            Ok(text) => text.lines().any(is_proxy_line),
            Err(error) => error.kind() == std::io::ErrorKind::InvalidData,
        };
        if !may_have_proxy {
            return Ok(None);
        }
        Ok(Self::of_boot(&load_local::<Boot>(&path)?.unwrap_or_default(), config))
    }

    /// `config` is the directory of the document.
    pub fn of_boot(boot: &Boot, config: &Path) -> Option<Self> {
        let password_file = boot.proxy_password_file.as_ref().map(|file| config.join(file));
        Some(Self { url: boot.proxy.clone()?, password_file })
    }

    /// Like [`load`](Self::load), for a program that has to start also if it cannot reach its servers. It goes without
    /// a password that it cannot read.
    pub fn load_at_start(&self) -> Result<Option<Proxy>, ProxyError> {
        match self.load() {
            Err(error @ (ProxyError::ReadPassword { .. } | ProxyError::EmptyPassword { .. })) => {
                tracing::error!(error = %Chain(&error), "the proxy is used without a password");
                Self { url: self.url.clone(), password_file: None }.load()
            }
            loaded => loaded,
        }
    }

    /// Validates the URL and reads the password. Returns `None` for [`NONE`].
    pub fn load(&self) -> Result<Option<Proxy>, ProxyError> {
        if self.url == NONE {
            return Ok(None);
        }
        let url = parse_url(&self.url)?;
        let password = match &self.password_file {
            Some(path) => Some(read_password(path)?),
            None => url.password().map(decoded),
        };
        if password.is_some() && url.username().is_empty() {
            return Err(ProxyError::NoUser);
        }
        let host = url.host_str().ok_or(InvalidUrl::Malformed)?;
        let port = url.port_or_known_default().ok_or(InvalidUrl::Malformed)?;
        Ok(Some(Proxy { authority: format!("{host}:{port}"), user: url.username().to_owned(), password }))
    }
}

impl Proxy {
    /// `host:port`.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    pub fn for_reqwest(&self) -> reqwest::Result<reqwest::Proxy> {
        Ok(self.with_login(reqwest::Proxy::https(format!("http://{}", self.authority))?))
    }

    /// Like [`for_reqwest`](Self::for_reqwest), but `http://` URLs go through the proxy too.
    pub fn for_downloads(&self) -> reqwest::Result<reqwest::Proxy> {
        Ok(self.with_login(reqwest::Proxy::all(format!("http://{}", self.authority))?))
    }

    fn with_login(&self, proxy: reqwest::Proxy) -> reqwest::Proxy {
        let Some(authorization) = self.authorization() else { return proxy };
        let mut header = HeaderValue::from_str(&authorization).expect("base64 is valid in a header");
        header.set_sensitive(true);
        proxy.custom_http_auth(header)
    }

    /// Returns the value of `Proxy-Authorization`.
    fn authorization(&self) -> Option<Zeroizing<String>> {
        let pair = Zeroizing::new(format!("{}:{}", *decoded(&self.user), **self.password.as_ref()?));
        let encoded = Zeroizing::new(base64::engine::general_purpose::STANDARD.encode(pair.as_bytes()));
        Some(Zeroizing::new(format!("Basic {}", *encoded)))
    }
}

/// Writes the proxy of this process to `boot.toml` of this directory, unless the file has it already.
pub fn store_for_machine(config: &Path) -> Result<(), ProxyError> {
    let in_use = current();
    let stored = match ProxySetting::of_machine(config)? {
        Some(setting) => setting.load(),
        None => Ok(None),
    };
    if stored.is_ok_and(|stored| stored.as_ref() == in_use.as_deref()) {
        return Ok(());
    }
    store(&config.join(BOOT), in_use.as_deref())
}

/// Replaces the keys `proxy` and `proxy_password_file` in `boot.toml` or `eccfg.toml`. The password gets a file of its
/// own in the same directory.
pub fn store(settings: &Path, proxy: Option<&Proxy>) -> Result<(), ProxyError> {
    let url = proxy.map_or_else(|| NONE.to_owned(), Proxy::to_string);
    let password = proxy.and_then(|proxy| proxy.password.as_ref());
    let keys = [("proxy", Some(url.into())), ("proxy_password_file", password.map(|_| PASSWORD_FILE.into()))];
    let text = files::read_text(settings).and_then(|text| with_keys(&text, &keys));
    let text = text.map_err(|source| LocalError::Read { path: settings.to_owned(), source })?;
    let password_file = settings.with_file_name(PASSWORD_FILE);
    if let Some(password) = password {
        files::write_atomic(&password_file, password.as_bytes(), 0o600)?;
    }

    // A link stays a link.
    let target = settings.canonicalize().unwrap_or_else(|_| settings.to_owned());
    let mode = target.metadata().map_or(0o600, |metadata| metadata.permissions().mode() & 0o777);
    files::write_atomic(&target, text.as_bytes(), mode)?;
    if password.is_none() {
        files::remove(&password_file)?;
    }
    Ok(())
}

/// Returns a warning if the argument of `--proxy` has a password.
pub fn argument_warning(url: &str) -> Option<&'static str> {
    let warning =
        "others on this machine can read the password of --proxy in the process list; use --proxy-password-file";
    parse_url(url).ok()?.password().map(|_| warning)
}

/// Returns the [`option_hint`] if this process has one of the [`IGNORED_VARIABLES`].
pub fn option_hint_of_process(error: &ClientError) -> Option<String> {
    let is_set = IGNORED_VARIABLES.iter().filter_map(std::env::var_os).any(|value| !value.is_empty());
    option_hint(error).filter(|_| is_set).map(str::to_owned)
}

/// Returns the hint for a direct connection that has failed while one of the [`IGNORED_VARIABLES`] is set.
pub fn option_hint(error: &ClientError) -> Option<&'static str> {
    let hint = "https_proxy is set, but has no effect here: if this machine needs that proxy, add --proxy URL, or set `proxy` in boot.toml";
    (current().is_none() && could_not_connect(error)).then_some(hint)
}

fn could_not_connect(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { .. } => !error.is_about_certificate(),
        ClientError::Unreachable { attempts } => attempts.iter().all(|attempt| could_not_connect(&attempt.error)),
        _ => false,
    }
}

fn is_proxy_line(line: &str) -> bool {
    let key = line.split_once('=').map(|(key, _)| key.trim().trim_matches(['"', '\'']));
    matches!(key, Some("proxy" | "proxy_password_file"))
}

fn read_password(path: &Path) -> Result<Zeroizing<String>, ProxyError> {
    let text = files::read_text(path).map_err(|source| ProxyError::ReadPassword { path: path.to_owned(), source })?;
    let text = Zeroizing::new(text);
    match text.lines().next() {
        None | Some("") => Err(ProxyError::EmptyPassword { path: path.to_owned() }),
        Some(line) => Ok(Zeroizing::new(line.to_owned())),
    }
}

fn decoded(text: &str) -> Zeroizing<String> {
    Zeroizing::new(percent_decode_str(text).decode_utf8_lossy().into_owned())
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.user.as_str() {
            "" => write!(f, "http://{}", self.authority),
            user => write!(f, "http://{user}@{}", self.authority),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn undecodable_settings_do_not_hide_a_proxy() {
        let dir = tempfile::tempdir().unwrap();
        let text: Vec<u8> = "proxy = 'http://proxy:3128'\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(dir.path().join(BOOT), text).unwrap();
        let error = ProxySetting::of_machine(dir.path()).map(drop).unwrap_err();
        assert!(ec_wire::error::Chain(&error).to_string().contains("UTF-16"), "{error}");
    }
}
