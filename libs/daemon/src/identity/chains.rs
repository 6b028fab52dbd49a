//! The certificates that a node has for its one key.
//!
//! Usually that is one. While the cluster's CA is replaced, `cert.pem` has two: that of the new CA, and then that of
//! the old one. Each peer gets the one that it can verify, so no node has to wait for another one, and programs that
//! know only the old CA work until that CA ends.

use std::sync::Arc;

use rustls::DistinguishedName;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{IdentityError, Peer, peer, pem, tls};

/// A node's certificate with its key, and the CA that issued it.
pub(super) struct Chain {
    pub certified: Arc<CertifiedKey>,
    pub ca: CertificateDer<'static>,
    /// The subject of `ca`, by which TLS names it.
    ca_name: Vec<u8>,
}

/// The chains whose CA is trusted, the newest first. Never empty.
pub(super) struct Chains(Vec<Chain>);

impl Chains {
    /// Reads the certificates of `cert.pem`. `what` names the source in errors.
    pub fn read(
        what: &str,
        certificates: &[CertificateDer<'static>],
        key: &PrivateKeyDer<'static>,
        trusted: &[CertificateDer<'static>],
    ) -> Result<Self, IdentityError> {
        let unusable = |source| IdentityError::Tls { what: what.into(), source };
        let mut chains = Vec::new();
        for chain in certificates.chunk_by(|_, next| Peer::from_certificate(next).is_err()) {
            Peer::from_certificate(&chain[0])?;
            let Some(ca) = trusted.iter().find(|ca| tls::verify_issued_by(&chain[0], ca).is_ok()) else { continue };
            let certified = CertifiedKey::from_der(chain.to_vec(), key.clone_key(), &tls::provider());
            let certified = Arc::new(certified.map_err(unusable)?);
            chains.push(Chain { certified, ca: ca.clone(), ca_name: peer::subject_of(ca) });
        }
        if chains.is_empty() {
            return Err(unusable(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)));
        }
        Ok(Self(chains))
    }

    pub fn newest(&self) -> &Chain {
        &self.0[0]
    }

    /// The chain for a peer that has named the CAs which it trusts. A peer that names none gets the oldest.
    pub fn for_peer(&self, trusted: &[&[u8]]) -> &Chain {
        let named = self.0.iter().find(|chain| trusted.contains(&chain.ca_name.as_slice()));
        named.unwrap_or(&self.0[self.0.len() - 1])
    }

    /// The content of `cert.pem`.
    pub fn pem(&self) -> String {
        self.0.iter().flat_map(|chain| &chain.certified.cert).map(pem::encode_certificate).collect()
    }
}

/// The bytes of the names in a ClientHello.
pub(super) fn name_bytes(names: Option<&[DistinguishedName]>) -> Vec<&[u8]> {
    names.unwrap_or_default().iter().map(AsRef::as_ref).collect()
}
