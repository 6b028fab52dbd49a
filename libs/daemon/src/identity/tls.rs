//! The cluster's TLS configuration: rustls with AWS-LC, versions 1.2 and 1.3, and only the cluster's own CA.
//!
//! Session resumption is disabled. A resumed session keeps the certificate of its first handshake, so a
//! renewed certificate would not be seen, and a removed or expired one would remain valid. Connections here
//! are few and long, so full handshakes cost little.
//!
//! A configuration for an identity and that identity's own CAs follows the identity: it trusts a new CA, and refuses a
//! removed machine, as soon as the identity does.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, DistinguishedName, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::verifier::Verifier;
use crate::identity::{Admission, Fingerprint, IdentityError, NodeRole, Peer, ReloadingIdentity};

/// The protocols that servers and clients offer.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// A cluster has two CAs at most, and a user may add some.
const MAX_NAMED_CAS: usize = 8;

/// The cryptography provider, which is passed explicitly: the process-wide default is not installed.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider())).clone()
}

/// Configures a server that presents the current certificate of `identity`, and verifies client certificates
/// against `ca_pem`.
///
/// Clients without a certificate are accepted: they authenticate by password or token.
/// [`crate::identity::Peer::from_connection`] returns the node of a client certificate.
pub fn server_config(identity: Arc<ReloadingIdentity>, ca_pem: &str) -> Result<ServerConfig, IdentityError> {
    if has_only_cas_of(&identity, ca_pem) {
        return node_server_config(identity, Admission::Present);
    }
    let clients = WebPkiClientVerifier::builder_with_provider(roots(ca_pem)?, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| IdentityError::invalid("client CA", error))?;
    server_with(clients, identity)
}

/// Like [`server_config`], with the CAs of the identity.
pub fn node_server_config(
    identity: Arc<ReloadingIdentity>,
    admission: Admission,
) -> Result<ServerConfig, IdentityError> {
    server_with(Verifier::new(identity.clone(), admission), identity)
}

fn server_with(
    clients: Arc<dyn ClientCertVerifier>,
    identity: Arc<ReloadingIdentity>,
) -> Result<ServerConfig, IdentityError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .map_err(tls_error("the server's configuration"))?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(identity);
    config.alpn_protocols = ALPN.map(Vec::from).into();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Configures a client that trusts only the CA in `ca_pem`, and presents the current certificate of
/// `identity`, if given.
pub fn client_config(ca_pem: &str, identity: Option<Arc<ReloadingIdentity>>) -> Result<ClientConfig, IdentityError> {
    client_with(verifier_of(ca_pem, identity.as_ref(), Admission::Present)?, identity)
}

/// Like [`client_config`], with the CAs of the identity.
pub fn node_client_config(
    identity: Arc<ReloadingIdentity>,
    admission: Admission,
) -> Result<ClientConfig, IdentityError> {
    client_with(Verifier::new(identity.clone(), admission), Some(identity))
}

/// For connections between servers. A removed server is needed until the others have agreed to do without it.
pub(crate) fn config_between_servers(identity: Arc<ReloadingIdentity>) -> Result<ClientConfig, IdentityError> {
    let verifier = Verifier::new(identity.clone(), Admission::AlsoRemoved);
    client_with(Arc::new(ServersOnly { verifier, names_of_cas: Vec::new() }), Some(identity))
}

pub(crate) fn verifier_of_servers(
    ca_pem: &str,
    identity: Option<&Arc<ReloadingIdentity>>,
) -> Result<Arc<dyn ServerCertVerifier>, IdentityError> {
    let verifier = verifier_of(ca_pem, identity, Admission::AlsoUnrecorded)?;
    Ok(Arc::new(ServersOnly { verifier, names_of_cas: roots(ca_pem)?.subjects() }))
}

pub(crate) fn verifier_of(
    ca_pem: &str,
    identity: Option<&Arc<ReloadingIdentity>>,
    admission: Admission,
) -> Result<Arc<dyn ServerCertVerifier>, IdentityError> {
    if let Some(identity) = identity.filter(|identity| has_only_cas_of(identity, ca_pem)) {
        return Ok(Verifier::new(identity.clone(), admission));
    }
    let builder = WebPkiServerVerifier::builder_with_provider(roots(ca_pem)?, provider());
    Ok(builder.build().map_err(|error| IdentityError::invalid("CA", error))?)
}

fn has_only_cas_of(identity: &ReloadingIdentity, ca_pem: &str) -> bool {
    let own: Vec<Fingerprint> = identity.current().ca_fingerprints().collect();
    let named = Fingerprint::of_pem_bundle(ca_pem);
    !named.is_empty() && named.iter().all(|ca| own.contains(ca))
}

pub(crate) fn pinned_verifier(ca: Fingerprint) -> (Arc<dyn ServerCertVerifier>, Arc<PinnedCa>) {
    let pinned = Arc::new(PinnedCa { fingerprint: ca, verified: OnceLock::new() });
    let verifier = ServersOnly { verifier: pinned.clone(), names_of_cas: Vec::new() };
    (Arc::new(verifier), pinned)
}

pub(crate) fn client_with(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<Arc<ReloadingIdentity>>,
) -> Result<ClientConfig, IdentityError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .map_err(tls_error("the client's configuration"))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = ALPN.map(Vec::from).into();
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn tls_error(what: &'static str) -> impl FnOnce(rustls::Error) -> IdentityError {
    move |source| IdentityError::Tls { what: what.into(), source }
}

pub(super) fn roots(ca_pem: &str) -> Result<Arc<RootCertStore>, IdentityError> {
    let mut roots = RootCertStore::empty();
    for certificate in crate::identity::pem::certificates("CA", ca_pem.as_bytes())? {
        roots.add(certificate).map_err(tls_error("the CA"))?;
    }
    Ok(Arc::new(roots))
}

/// Verifies the signature of `leaf` by `ca`. Ignores names and dates, so that an expired identity can still
/// be loaded and reported.
pub(crate) fn verify_issued_by(leaf: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> Result<(), rustls::Error> {
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    let bad = |_| rustls::Error::InvalidCertificate(rustls::CertificateError::BadEncoding);
    let (_, leaf) = X509Certificate::from_der(leaf).map_err(bad)?;
    let (_, ca) = X509Certificate::from_der(ca).map_err(bad)?;
    if leaf.issuer().as_raw() != ca.subject().as_raw() || leaf.verify_signature(Some(ca.public_key())).is_err() {
        return Err(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer));
    }
    Ok(())
}

/// Verifies servers against the fingerprint of their CA, and stores the CA's certificate.
#[derive(Debug)]
pub struct PinnedCa {
    fingerprint: Fingerprint,
    verified: OnceLock<CertificateDer<'static>>,
}

impl PinnedCa {
    /// The CA's certificate as PEM; `None` before the first successful handshake.
    pub fn ca_pem(&self) -> Option<String> {
        self.verified.get().map(crate::identity::pem::encode_certificate)
    }
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let pinned = intermediates
            .iter()
            .find(|certificate| Fingerprint::of(certificate) == self.fingerprint)
            .ok_or(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(pinned.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        let verified = verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, now)?;
        let _ = self.verified.set(pinned.clone().into_owned());
        Ok(verified)
    }

    crate::verify_handshake_signatures!();
}

/// Refuses the certificates of clients. They are of the same CA, and valid for `localhost` and for addresses that a
/// server may have had.
#[derive(Debug)]
struct ServersOnly {
    verifier: Arc<dyn ServerCertVerifier>,
    /// The CAs that the ClientHello names, unless `verifier` names its own.
    names_of_cas: Vec<DistinguishedName>,
}

impl ServerCertVerifier for ServersOnly {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?;
        match Peer::from_certificate(end_entity) {
            Ok(peer) if peer.role == NodeRole::Client => {
                let refusal =
                    IdentityError::invalid(format!("the certificate of {}", peer.node), "it is not a server's");
                Err(rustls::Error::Other(rustls::OtherError(Arc::new(refusal))))
            }
            // The CA issues none without a role. That is a proxy's, whose CA the user has named.
            _ => Ok(verified),
        }
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        let names = self.verifier.root_hint_subjects().unwrap_or(&self.names_of_cas);
        // A file with all of a machine's CAs would not fit into a ClientHello.
        (1..=MAX_NAMED_CAS).contains(&names.len()).then_some(names)
    }

    crate::verify_handshake_signatures!();
}
