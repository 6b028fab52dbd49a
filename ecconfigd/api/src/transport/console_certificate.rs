//! The operator's own certificate, which lets browsers open the console without a warning.
//!
//! A client gets it if it asks for one of the listed names, and is none of our programs. Those trust only the cluster's
//! CA. Released ones announce nothing of their own in a handshake, so they are [recognized by their cipher
//! suites](super::alpn). A client that imitates them only gets the cluster's certificate, which any client can get.
//!
//! Invariants:
//! * Files that cannot be used never stop the server, and never replace a certificate that is in use. A renewal writes
//!   its two files one after the other.
//! * A handshake reads no file.
//!
//! Non-goal: telling git and curl from browsers. By a listed name they get the operator's certificate too, so that a
//! check with `curl` or `openssl s_client` shows what a browser sees.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use config_documents::schema::console_certificate::ConsoleCertificate as Settings;
use ec_daemon::identity::tls::provider;
use ec_daemon::os::files::read_text;
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use ecconfigd_replica::certificates::expiry_ms;
use ecconfigd_replica::entry::rfc3339;
use ecconfigd_replica::environment::now_ms;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::alpn::is_own;

/// How often the files are read. Unlike a watch of their directories, that follows links, as certbot's.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The certificate of `[console_certificate]`, as its files change.
pub struct ConsoleCertificate {
    /// File names are relative to this directory.
    data: PathBuf,
    settings: watch::Sender<Option<Settings>>,
    presented: Arc<ArcSwapOption<Presented>>,
    /// Why the files cannot be used now.
    failure: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Presented {
    names: Vec<String>,
    certified: Arc<CertifiedKey>,
}

/// Chooses between the operator's certificate and the cluster's.
#[derive(Debug)]
struct Resolver {
    operator: Arc<ArcSwapOption<Presented>>,
    cluster: Arc<dyn ResolvesServerCert>,
}

/// No variant quotes a file, which may have a private key.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("cannot read {}", file.display())]
    Read { file: PathBuf, source: io::Error },
    #[error("{} has no valid certificate in PEM", .0.display())]
    NoCertificate(PathBuf),
    #[error("{} has no private key in PEM, or one with a passphrase", .0.display())]
    NoKey(PathBuf),
    #[error("the key in {} does not belong to the first certificate in {}", key.display(), certificate.display())]
    OtherKey { key: PathBuf, certificate: PathBuf },
    #[error("the key in {} cannot be used", file.display())]
    Key { file: PathBuf, source: rustls::Error },
    #[error("the first certificate in {} is not valid for {name}", file.display())]
    OtherName { file: PathBuf, name: String },
    #[error("the certificate in {} expired at {}", file.display(), rfc3339(*time_ms))]
    Expired { file: PathBuf, time_ms: u64 },
}

impl ConsoleCertificate {
    /// Reads the files, so that the first handshake has the certificate.
    pub(crate) fn new(data: &Path, settings: Option<Settings>) -> Arc<Self> {
        let certificate = Self {
            data: data.to_owned(),
            settings: watch::Sender::new(settings),
            presented: Arc::default(),
            failure: Mutex::default(),
        };
        certificate.reload();
        Arc::new(certificate)
    }

    /// Makes a TLS configuration present this certificate where it applies, and otherwise its own.
    pub fn add_to(&self, config: &mut ServerConfig) {
        let resolver = Resolver { operator: self.presented.clone(), cluster: config.cert_resolver.clone() };
        config.cert_resolver = Arc::new(resolver);
    }

    pub(crate) fn set(&self, settings: Option<Settings>) {
        self.settings.send_replace(settings);
    }

    /// The listed names.
    pub(crate) fn names(&self) -> Vec<String> {
        self.settings.borrow().as_ref().map(|settings| settings.names.clone()).unwrap_or_default()
    }

    /// Why the files cannot be used, if so.
    pub(crate) fn failure(&self) -> Option<String> {
        locked(&self.failure).clone()
    }

    /// Follows the files and the settings until `stop`.
    pub(crate) async fn watch(self: Arc<Self>, stop: CancellationToken) {
        let mut settings = self.settings.subscribe();
        let follow = async {
            loop {
                let has_files = settings.borrow_and_update().is_some();
                let this = self.clone();
                if blocking(move || this.reload()).await.is_err() {
                    return;
                }
                tokio::select! {
                    () = tokio::time::sleep(CHECK_INTERVAL), if has_files => {}
                    _ = settings.changed() => {}
                }
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Blocks.
    fn reload(&self) {
        let settings = self.settings.borrow().clone();
        let failure = match settings.map(|settings| load(&self.data, settings)).transpose() {
            Ok(loaded) => {
                self.present(loaded);
                None
            }
            Err(error) => Some(Chain(&error).to_string()),
        };
        let before = std::mem::replace(&mut *locked(&self.failure), failure.clone());
        if let Some(why) = failure.filter(|why| before.as_ref() != Some(why)) {
            tracing::warn!("the console's certificate is not loaded: {why}");
        }
    }

    fn present(&self, loaded: Option<Presented>) {
        let loaded = loaded.map(Arc::new);
        let before = self.presented.swap(loaded.clone());
        let Some(loaded) = loaded else { return };
        if before.is_none_or(|before| before.certified.cert != loaded.certified.cert) {
            tracing::info!(names = ?loaded.names, "the console's certificate is loaded");
        }
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match self.operator.load_full() {
            Some(presented) if presented.is_for(&hello) => Some(presented.certified.clone()),
            _ => self.cluster.resolve(hello),
        }
    }
}

impl Presented {
    fn is_for(&self, hello: &ClientHello<'_>) -> bool {
        let Some(asked) = hello.server_name() else { return false };
        let is_listed = self.names.iter().any(|name| name.eq_ignore_ascii_case(asked.trim_end_matches('.')));
        is_listed && !is_own(hello.cipher_suites())
    }
}

/// Reads the files, and checks what a browser would complain of, apart from the CA. Blocks.
fn load(data: &Path, settings: Settings) -> Result<Presented, LoadError> {
    let certificate_file = data.join(&settings.certificate_file);
    let key_file = data.join(&settings.key_file);
    let chain = read_chain(&certificate_file)?;
    check_first(&certificate_file, &chain, &settings.names)?;
    match CertifiedKey::from_der(chain, read_key(&key_file)?, &provider()) {
        Ok(certified) => Ok(Presented { names: settings.names, certified: Arc::new(certified) }),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(LoadError::OtherKey { key: key_file, certificate: certificate_file })
        }
        Err(source) => Err(LoadError::Key { file: key_file, source }),
    }
}

fn read_chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    let text = read(file)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    chain.map_err(|_| LoadError::NoCertificate(file.to_owned()))
}

fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, LoadError> {
    let text = read(file)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| LoadError::NoKey(file.to_owned()))
}

/// One file may have both the certificates and the key.
fn read(file: &Path) -> Result<Zeroizing<String>, LoadError> {
    read_text(file).map(Zeroizing::new).map_err(|source| LoadError::Read { file: file.to_owned(), source })
}

/// Checks that the first certificate of a chain has all names, and has not expired.
fn check_first(file: &Path, chain: &[CertificateDer<'_>], names: &[String]) -> Result<(), LoadError> {
    let invalid = || LoadError::NoCertificate(file.to_owned());
    let first = chain.first().ok_or_else(invalid)?;
    let parsed = ParsedCertificate::try_from(first).map_err(|_| invalid())?;
    for name in names {
        let is_valid = ServerName::try_from(name.as_str()).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok());
        if !is_valid {
            return Err(LoadError::OtherName { file: file.to_owned(), name: name.clone() });
        }
    }
    let time_ms = expiry_ms(first).ok_or_else(invalid)?;
    if time_ms < now_ms() {
        return Err(LoadError::Expired { file: file.to_owned(), time_ms });
    }
    Ok(())
}
