//! Resolves servers, CA and credentials from four sources.
//!
//! Options take precedence over environment variables, those over `~/.config/eccluster/eccfg.toml`, and that
//! over the working copy's metadata. The machine's node-local files (`machine.rs`) come last. Servers, CA and
//! credentials are resolved independently. For credentials the highest source with a secret wins, and a user
//! name from a higher source than a token disables the token. Nothing here prompts or connects; that is done
//! by [`crate::connect`], so that every combination can be tested as a value.

use std::path::{Path, PathBuf};

use config_documents::schema::eccfg::Eccfg;
use config_documents::{LocalError, load_local};
use ec_daemon::proxy::{self, ProxySetting};
use ec_wire::{ClientError, ServerUrl};

use crate::environment::Environment;
use crate::options::CommonOptions;

const USERNAME_VARIABLE: &str = "ECCFG_USERNAME";
const PASSWORD_VARIABLE: &str = "ECCFG_PASSWORD";
const PASSWORD_FILE_VARIABLE: &str = "ECCFG_PASSWORD_FILE";
const TOKEN_VARIABLE: &str = "ECCFG_TOKEN";
const TOKEN_FILE_VARIABLE: &str = "ECCFG_TOKEN_FILE";
/// The environment variables that override a stored login.
pub(crate) const LOGIN_VARIABLES: [&str; 5] =
    [USERNAME_VARIABLE, PASSWORD_VARIABLE, PASSWORD_FILE_VARIABLE, TOKEN_VARIABLE, TOKEN_FILE_VARIABLE];

/// A password or token. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Secret(…)")]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The secret itself, to be sent.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// A secret, or the file that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SecretSource {
    Password(Secret),
    PasswordFile(PathBuf),
    Token(Secret),
    TokenFile(PathBuf),
}

/// What one source contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    servers: Vec<String>,
    proxy: Option<ProxySetting>,
    ca: Option<PathBuf>,
    username: Option<String>,
    secret: Option<SecretSource>,
    wc: Option<PathBuf>,
}

/// The resolved settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// In the order to try.
    pub servers: Vec<ServerUrl>,
    /// They come from `--server`, so no others are tried.
    pub has_server_option: bool,
    pub proxy: Option<ProxySetting>,
    /// The file with the CA's certificate.
    pub ca: Option<PathBuf>,
    pub username: Option<String>,
    pub login: Login,
    /// The working copy that an option or the environment names.
    pub wc: Option<PathBuf>,
    /// The working copy of the user's file, used where the current directory is not in one.
    pub wc_default: Option<PathBuf>,
    pub warnings: Vec<String>,
}

/// How the user authenticates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Login {
    /// Not configured: prompt, use the node's identity, or go unauthenticated.
    #[default]
    Missing,
    Password(Secret),
    Token(Secret),
}

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("{path} cannot be read")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    File(#[from] LocalError),
    #[error("{path} holds no {what}")]
    EmptySecret {
        path: PathBuf,
        /// "password" or "token".
        what: &'static str,
    },
    #[error(transparent)]
    ServerUrl(#[from] ClientError),
}

impl Settings {
    /// Combines options, environment and the user's file. The working copy's metadata is added later, in
    /// [`crate::connect`], because these settings decide which working copy it is.
    pub fn resolve(options: &CommonOptions, environment: &Environment) -> Result<Settings, SettingsError> {
        let mut warnings = Vec::new();
        if options.password.is_some() || (options.token.is_some()) {
            let option = if options.password.is_some() { "--password" } else { "--token" };
            warnings.push(format!("others on this machine can read {option} in the process list; use {option}-file"));
        }
        let mut sources = vec![
            Source::from_options(options).with_absolute_files(environment),
            Source::from_environment(environment).with_absolute_files(environment),
        ];
        let mut wc_default = None;
        if let Some(path) = environment.user_config().filter(|path| path.exists()) {
            let mut source = Source::from_file(&path)?;
            warnings.extend(source.exposure_warning(&path));
            wc_default = source.wc.take();
            sources.push(source);
        }
        let mut settings = combine(sources)?;
        settings.wc_default = wc_default;
        settings.has_server_option = !options.server.is_empty();
        settings.warnings = warnings;
        Ok(settings)
    }
}

/// A password that eccfg reads at every call.
pub(crate) enum StoredPassword {
    /// In a file of its own.
    InFile(PathBuf, Secret),
    /// In `eccfg.toml` itself.
    Inline(Secret),
}

impl Settings {
    /// The settings of a single `eccfg.toml`.
    pub(crate) fn of_file(path: &Path) -> Result<Settings, SettingsError> {
        combine(vec![Source::from_file(path)?])
    }

    /// Its servers alone; the login is not read.
    pub(crate) fn servers_of_file(path: &Path) -> Result<Vec<ServerUrl>, SettingsError> {
        combine(vec![Source { secret: None, ..Source::from_file(path)? }]).map(|settings| settings.servers)
    }

    /// The file with the CA that an `eccfg.toml` names; the login is not read.
    pub(crate) fn ca_of_file(path: &Path) -> Result<Option<PathBuf>, SettingsError> {
        Ok(Source::from_file(path)?.ca)
    }

    /// The file with the token that an `eccfg.toml` names.
    pub(crate) fn token_file(path: &Path) -> Result<Option<PathBuf>, SettingsError> {
        match Source::from_file(path)?.secret {
            Some(SecretSource::TokenFile(file)) => Ok(Some(file)),
            _ => Ok(None),
        }
    }

    /// The file that an `eccfg.toml` names for the password of this user. It need not exist.
    pub(crate) fn password_file_of(path: &Path, username: &str) -> Option<PathBuf> {
        let source = Source::from_file(path).ok().filter(|source| source.username.as_deref() == Some(username))?;
        match source.secret? {
            SecretSource::PasswordFile(file) => Some(file),
            _ => None,
        }
    }

    /// Whether an `eccfg.toml` has a login.
    pub(crate) fn has_secret(path: &Path) -> Result<bool, SettingsError> {
        Ok(Source::from_file(path)?.secret.is_some())
    }

    /// The password in an `eccfg.toml`, if it has one that can be read.
    pub(crate) fn stored_password(path: &Path) -> Option<StoredPassword> {
        match Source::from_file(path).ok()?.secret? {
            SecretSource::Password(secret) => Some(StoredPassword::Inline(secret)),
            SecretSource::PasswordFile(file) => {
                let secret = read_secret(&file, "password").ok()?;
                Some(StoredPassword::InFile(file, secret))
            }
            SecretSource::Token(_) | SecretSource::TokenFile(_) => None,
        }
    }
}

impl Source {
    fn from_options(options: &CommonOptions) -> Source {
        Source {
            servers: options.server.clone(),
            proxy: options.proxy.clone().map(|url| ProxySetting { url, password_file: None }),
            ca: options.ca.clone(),
            username: options.username.clone(),
            secret: SecretSource::first(
                options.token.as_deref(),
                options.token_file.as_deref(),
                options.password.as_deref(),
                options.password_file.as_deref(),
            ),
            wc: options.wc.clone(),
        }
    }

    /// File names in options and variables are relative to the current directory.
    fn with_absolute_files(mut self, environment: &Environment) -> Source {
        let absolute = |path: &mut PathBuf| *path = environment.absolute(path);
        self.ca.iter_mut().for_each(absolute);
        if let Some(SecretSource::PasswordFile(path) | SecretSource::TokenFile(path)) = &mut self.secret {
            absolute(path);
        }
        self
    }

    fn from_environment(environment: &Environment) -> Source {
        let path = |name| environment.variable(name).map(PathBuf::from);
        let servers = environment.text("ECCFG_SERVER").unwrap_or_default().split(',').map(str::trim);
        Source {
            servers: servers.filter(|url| !url.is_empty()).map(str::to_owned).collect(),
            proxy: environment.text(proxy::VARIABLE).map(|url| ProxySetting { url: url.into(), password_file: None }),
            ca: path("ECCFG_CA"),
            username: environment.text(USERNAME_VARIABLE).map(str::to_owned),
            secret: SecretSource::first(
                environment.text(TOKEN_VARIABLE),
                path(TOKEN_FILE_VARIABLE).as_deref(),
                environment.text(PASSWORD_VARIABLE),
                path(PASSWORD_FILE_VARIABLE).as_deref(),
            ),
            wc: path("ECCFG_WC"),
        }
    }

    fn from_file(path: &Path) -> Result<Source, SettingsError> {
        let file: Eccfg = load_local(path)?.unwrap_or_default();
        let dir = path.parent().unwrap_or(Path::new("/"));
        let relative_to_file = |name: Option<PathBuf>| name.map(|name| dir.join(name));
        Ok(Source {
            servers: file.servers,
            proxy: file
                .proxy
                .map(|url| ProxySetting { url, password_file: relative_to_file(file.proxy_password_file) }),
            ca: relative_to_file(file.ca),
            username: file.username,
            secret: SecretSource::first(
                file.token.as_ref().map(|secret| secret.0.as_str()),
                relative_to_file(file.token_file).as_deref(),
                file.password.as_ref().map(|secret| secret.0.as_str()),
                relative_to_file(file.password_file).as_deref(),
            ),
            wc: relative_to_file(file.wc),
        })
    }

    /// A warning if the file contains a secret and other users may read it.
    fn exposure_warning(&self, path: &Path) -> Option<String> {
        use std::os::unix::fs::PermissionsExt;
        let secret_inside = matches!(self.secret, Some(SecretSource::Password(_) | SecretSource::Token(_)));
        let mode = std::fs::metadata(path).ok()?.permissions().mode();
        (secret_inside && mode & 0o077 != 0)
            .then(|| format!("{} holds a secret and others may read it; chmod 600 it", path.display()))
    }
}

impl SecretSource {
    fn first(
        token: Option<&str>,
        token_file: Option<&Path>,
        password: Option<&str>,
        password_file: Option<&Path>,
    ) -> Option<SecretSource> {
        None.or_else(|| token.map(|text| SecretSource::Token(Secret::new(text.trim()))))
            .or_else(|| token_file.map(|path| SecretSource::TokenFile(path.to_owned())))
            .or_else(|| password.map(|text| SecretSource::Password(Secret::new(text))))
            .or_else(|| password_file.map(|path| SecretSource::PasswordFile(path.to_owned())))
    }

    fn is_password(&self) -> bool {
        matches!(self, SecretSource::Password(_) | SecretSource::PasswordFile(_))
    }

    fn load(self) -> Result<Login, SettingsError> {
        Ok(match self {
            SecretSource::Password(secret) => Login::Password(secret),
            SecretSource::Token(secret) => Login::Token(secret),
            SecretSource::PasswordFile(path) => Login::Password(read_secret(&path, "password")?),
            SecretSource::TokenFile(path) => Login::Token(read_secret(&path, "token")?),
        })
    }
}

/// Combines the sources, which are sorted by falling precedence.
fn combine(sources: Vec<Source>) -> Result<Settings, SettingsError> {
    let servers = sources
        .iter()
        .find(|source| !source.servers.is_empty())
        .map(|source| source.servers.clone())
        .unwrap_or_default();
    let servers = servers.iter().map(|url| url.parse()).collect::<Result<_, ClientError>>()?;
    let proxy = sources.iter().find_map(|source| source.proxy.clone());
    let ca = sources.iter().find_map(|source| source.ca.clone());
    let wc = sources.iter().find_map(|source| source.wc.clone());
    let username = sources.iter().find_map(|source| source.username.clone());
    let username_rank = sources.iter().position(|source| source.username.is_some()).unwrap_or(usize::MAX);
    // A token belongs to one user, so a user name from a higher source excludes it. A password is for any
    // name.
    let secret = sources
        .into_iter()
        .enumerate()
        .find_map(|(i, source)| source.secret.filter(|s| i <= username_rank || s.is_password()));
    let login = secret.map(SecretSource::load).transpose()?.unwrap_or_default();
    Ok(Settings { servers, proxy, ca, username, login, wc, ..Settings::default() })
}

fn read(path: &Path) -> Result<String, SettingsError> {
    ec_daemon::os::files::read_text(path).map_err(|source| SettingsError::Read { path: path.to_owned(), source })
}

/// The first line of a file that contains a secret.
pub fn read_secret(path: &Path, what: &'static str) -> Result<Secret, SettingsError> {
    let text = read(path)?;
    let line = text.lines().next().unwrap_or_default().trim();
    if line.is_empty() {
        Err(SettingsError::EmptySecret { path: path.to_owned(), what })
    } else {
        Ok(Secret::new(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(username: Option<&str>, secret: Option<SecretSource>) -> Source {
        Source { username: username.map(str::to_owned), secret, ..Source::default() }
    }

    fn names(settings: &Settings) -> Vec<&str> {
        settings.servers.iter().map(ServerUrl::as_str).collect()
    }

    fn password(text: &str) -> Option<SecretSource> {
        Some(SecretSource::Password(Secret::new(text)))
    }

    fn token(text: &str) -> Option<SecretSource> {
        Some(SecretSource::Token(Secret::new(text)))
    }

    #[test]
    fn highest_source_with_a_secret_wins() {
        let cases: &[(Vec<Source>, Option<&str>, Login)] = &[
            (vec![source(None, None), source(None, token("t"))], None, Login::Token(Secret::new("t"))),
            (
                vec![source(None, token("a")), source(Some("joe"), password("b"))],
                Some("joe"),
                Login::Token(Secret::new("a")),
            ),
            // A user name above a token asks for that user's password, not for another user's token.
            (vec![source(Some("joe"), None), source(None, token("t"))], Some("joe"), Login::Missing),
            (
                vec![source(Some("joe"), None), source(Some("ann"), password("p"))],
                Some("joe"),
                Login::Password(Secret::new("p")),
            ),
            (
                vec![source(None, password("p")), source(Some("ann"), token("t"))],
                Some("ann"),
                Login::Password(Secret::new("p")),
            ),
            (vec![], None, Login::Missing),
        ];
        for (sources, username, login) in cases {
            let settings = combine(sources.clone()).unwrap();
            assert_eq!((settings.username.as_deref(), &settings.login), (*username, login), "{sources:?}");
        }
    }

    #[test]
    fn options_override_environment_overrides_file() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join(".config/eccluster");
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("eccfg.toml"), "server = \"https://c\"\nca = \"ca.pem\"\ntoken = \"from-file\"\n")
            .unwrap();
        let env = Environment::empty("/").with("HOME", home.path()).with("ECCFG_SERVER", "a:1, b ,");
        let settings = Settings::resolve(&CommonOptions::default(), &env).unwrap();
        assert_eq!(names(&settings), ["https://a:1", "https://b:2027"]);
        assert_eq!(settings.ca, Some(dir.join("ca.pem")));
        assert_eq!(settings.login, Login::Token(Secret::new("from-file")));
        assert_eq!(settings.warnings.len(), 1, "the file is readable by others: {:?}", settings.warnings);
        let options = CommonOptions { server: vec!["z".into()], password: Some("p".into()), ..Default::default() };
        let settings = Settings::resolve(&options, &env).unwrap();
        assert_eq!(names(&settings), ["https://z:2027"]);
        assert_eq!(settings.login, Login::Password(Secret::new("p")));
        assert!(!format!("{settings:?}").contains("\"p\""));
    }

    #[test]
    fn line_break_after_a_token_is_ignored() {
        let home = tempfile::tempdir().unwrap();
        let env =
            Environment::empty("/").with("HOME", home.path()).with("ECCFG_SERVER", "a:1").with("ECCFG_TOKEN", "t\n");
        let settings = Settings::resolve(&CommonOptions::default(), &env).unwrap();
        assert_eq!(settings.login, Login::Token(Secret::new("t")));
    }

    #[test]
    fn invalid_file_names_the_line() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join(".config/eccluster");
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("eccfg.toml"), "username = \"joe\"\nservr = \"c\"\n").unwrap();
        let env = Environment::empty("/").with("HOME", home.path());
        let error = Settings::resolve(&CommonOptions::default(), &env).unwrap_err().to_string();
        assert!(error.contains("eccfg.toml:2:1: ") && error.contains("servr"), "{error}");
    }

    #[test]
    fn secret_is_the_first_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "hush\nmore\n").unwrap();
        assert_eq!(read_secret(file.path(), "token").unwrap().expose(), "hush");
        let utf16: Vec<u8> = "\u{feff}hush\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [b"\xef\xbb\xbfhush\r\n".as_slice(), b"hush  \n\n", b"hush\rmore\r", &utf16] {
            std::fs::write(file.path(), saved).unwrap();
            assert_eq!(read_secret(file.path(), "token").unwrap().expose(), "hush", "{saved:?}");
        }
        std::fs::write(file.path(), &utf16[2..]).unwrap();
        assert!(matches!(read_secret(file.path(), "token"), Err(SettingsError::Read { .. })));
        std::fs::write(file.path(), "\n").unwrap();
        assert!(matches!(read_secret(file.path(), "token"), Err(SettingsError::EmptySecret { .. })));
    }
}
