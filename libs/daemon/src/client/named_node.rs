//! Verifies a server by its node's name, for an address that ends in `#NODE`.
//!
//! A certificate cannot contain every address at which its server is reached, such as that of a provider's NAT. The CA
//! and the role are checked as for any other address.

use std::sync::Arc;

use rustls::DistinguishedName;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::identity::Peer;

#[derive(Debug)]
pub(super) struct NamedNode {
    pub(super) node: String,
    pub(super) verifier: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for NamedNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let found = Peer::from_certificate(end_entity).map_or_else(|_| "no node".to_owned(), |peer| peer.node);
        if found != self.node {
            return Err(rustls::Error::General(format!("the certificate is of {found}, not of {}", self.node)));
        }
        // For a node whose name is no valid host name, such as `7`, the certificate has to contain the host too.
        let name = ServerName::try_from(found).unwrap_or_else(|_| host.to_owned());
        self.verifier.verify_server_cert(end_entity, intermediates, &name, ocsp_response, now)
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.verifier.root_hint_subjects()
    }

    crate::verify_handshake_signatures!();
}
