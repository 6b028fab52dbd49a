//! A new certificate for a node whose present one is not valid now: the node was off until it expired, or a clock was
//! ahead when it was issued.
//!
//! TLS refuses such a certificate, so the node cannot authenticate with it. It sends the certificate in the
//! request, which it signs with the certificate's key: that proves as much as a handshake would. A recorded
//! request is worth nothing without the key.
//!
//! The new certificate has the same key. The servers then ask the node for an ordinary renewal, with a new key.

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::expect_successor;
use crate::client::{ApiClient, Credentials};
use crate::identity::{Identity, IdentityError, Peer, peer, pem, tls};
use ec_wire::{ReissueRequest, RenewResponse, ServerUrl};

/// What a [`ReissueRequest`] proves.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The node, with the dates of its present certificate.
    pub peer: Peer,
    /// The names and addresses in that certificate.
    pub names: Vec<String>,
}

/// Gets a new certificate for the same key.
pub async fn reissue(servers: Vec<ServerUrl>, current: &Identity) -> Result<Identity, IdentityError> {
    let action = "replace the certificate, which is not valid now";
    let failed = |source| IdentityError::Request { action, source: Box::new(source) };
    let client = ApiClient::new(servers, current.ca_pem(), Credentials::None).map_err(failed)?;
    let key = current.request_with_same_key()?;
    let body = ReissueRequest { certificate_pem: current.cert_pem().into(), csr_pem: key.csr_pem().into() };
    let answer: RenewResponse = client.post_json("/api/v1/reissue", &body).await.map_err(failed)?;
    let identity = key.into_identity(&answer.certificate_pem, &answer.ca_pem)?;
    expect_successor(&identity, current)?;
    Ok(identity)
}

/// Verifies that the certificate is of one of these CAs and the request of the certificate's key. The caller checks the
/// dates, and whether the certificate is on record.
pub fn verify(request: &ReissueRequest, ca_pem: &str) -> Result<Claim, IdentityError> {
    let invalid = |what: &str, why: &dyn std::fmt::Display| IdentityError::invalid(what, why);
    let leaf = pem::certificates("the certificate", request.certificate_pem.as_bytes())?.swap_remove(0);
    let cas = pem::certificates("the CA", ca_pem.as_bytes())?;
    if !cas.iter().any(|ca| tls::verify_issued_by(&leaf, ca).is_ok()) {
        return Err(invalid("the certificate", &"it is not of this cluster's CA"));
    }
    let (_, certificate) = X509Certificate::from_der(&leaf).map_err(|error| invalid("the certificate", &error))?;
    let (_, csr) =
        parse_x509_pem(request.csr_pem.as_bytes()).map_err(|error| invalid("the certificate request", &error))?;
    let (_, csr) = X509CertificationRequest::from_der(&csr.contents)
        .map_err(|error| invalid("the certificate request", &error))?;
    csr.verify_signature().map_err(|error| invalid("the certificate request", &error))?;
    if csr.certification_request_info.subject_pki.raw != certificate.public_key().raw {
        return Err(invalid("the certificate request", &"it is not signed with the certificate's key"));
    }
    Ok(Claim { peer: Peer::from_certificate(&leaf)?, names: peer::names_of(&leaf) })
}
