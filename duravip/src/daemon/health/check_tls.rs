//! Trust of checks over https: server certificates issued by an authority that the machine trusts, or by one
//! in the check's own `ca` file. That file may also contain a server's own certificate, which is then
//! accepted whatever its name and dates are: the operator has pinned that server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ec_daemon::identity::tls;
use ec_daemon::os::files::{self, FileError};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, VerifierBuilderError, WebPkiServerVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use rustls_pki_types::pem::{self, PemObject as _};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// Locations of the system's trusted authorities.
const SYSTEM: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// All public authorities together take a quarter of a megabyte.
const FILE_BYTES: u64 = 16 << 20;

/// Why the trusted certificates of a check cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("this machine has no list of trusted authorities; give the check a ca file")]
    NoSystemAuthorities,
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is not there", .0.display())]
    Missing(PathBuf),
    #[error("{} is not valid PEM", path.display())]
    Pem { path: PathBuf, source: pem::Error },
    #[error("{} holds no certificate", .0.display())]
    Empty(PathBuf),
    #[error("the certificates in {} cannot be used", path.display())]
    Authorities { path: PathBuf, source: VerifierBuilderError },
    #[error("TLS cannot be configured")]
    Protocol(#[source] rustls::Error),
}

/// The TLS configuration of a client that trusts the certificates in this file, or those of the system.
pub fn client(ca: Option<&Path>) -> Result<Arc<ClientConfig>, TrustError> {
    let path = match ca {
        Some(path) => path.to_owned(),
        None => system().ok_or(TrustError::NoSystemAuthorities)?,
    };
    let pem = files::read_limited(&path, FILE_BYTES)?.ok_or_else(|| TrustError::Missing(path.clone()))?;
    let listed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let listed: Vec<CertificateDer<'static>> =
        listed.map_err(|source| TrustError::Pem { path: path.clone(), source })?;
    let mut roots = RootCertStore::empty();
    // Certificates that rustls cannot use are skipped.
    roots.add_parsable_certificates(listed.iter().cloned());
    if listed.is_empty() {
        return Err(TrustError::Empty(path));
    }
    let authorities = match roots.is_empty() {
        true => None,
        false => Some(
            WebPkiServerVerifier::builder_with_provider(roots.into(), tls::provider())
                .build()
                .map_err(|source| TrustError::Authorities { path, source })?,
        ),
    };
    let own = if ca.is_some() { listed } else { Vec::new() };
    let mut config = ClientConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .map_err(TrustError::Protocol)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustVerifier { own, authorities }))
        .with_no_client_auth();
    // Each check verifies the server again.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn system() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    named.into_iter().chain(SYSTEM.map(PathBuf::from)).find(|path| path.is_file())
}

#[derive(Debug)]
struct TrustVerifier {
    /// Pinned certificates of servers.
    own: Vec<CertificateDer<'static>>,
    authorities: Option<Arc<WebPkiServerVerifier>>,
}

impl ServerCertVerifier for TrustVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.own.iter().any(|own| own.as_ref() == end_entity.as_ref()) {
            return Ok(ServerCertVerified::assertion());
        }
        match &self.authorities {
            Some(verifier) => verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    ec_daemon::verify_handshake_signatures!();
}
