//! What the replicated state records of an issued certificate.

use ec_daemon::identity::{IdentityError, Peer};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, PEMError, X509Certificate, X509Error};

use crate::entry::CertificateRecord;
use crate::environment::now_ms;

/// The record of a certificate in the replicated state.
pub fn certificate_record(pem: &str, not_after: jiff::Timestamp) -> Result<CertificateRecord, UnreadableCertificate> {
    let (_, pem) = parse_x509_pem(pem.as_bytes())?;
    let (_, certificate) = X509Certificate::from_der(&pem.contents)?;
    let fingerprint = ec_daemon::identity::Fingerprint::of(&pem.contents.as_slice().into());
    Ok(CertificateRecord {
        serial: hex::encode(certificate.raw_serial()),
        fingerprint: fingerprint.to_string(),
        issued_time_ms: now_ms(),
        not_after_time_ms: u64::try_from(not_after.as_second()).unwrap_or(0) * 1000,
    })
}

/// The node and the key that the first certificate of a PEM text names.
pub fn peer_of(pem: &str) -> Result<Peer, UnreadableCertificate> {
    let (_, pem) = parse_x509_pem(pem.as_bytes())?;
    Ok(Peer::from_certificate(&pem.contents.as_slice().into())?)
}

/// Hash of a certificate's public key, which identifies a member that repeats its join.
pub fn public_key_sha256(pem: &str) -> Result<[u8; 32], UnreadableCertificate> {
    use sha2::Digest as _;
    let (_, pem) = parse_x509_pem(pem.as_bytes())?;
    let (_, certificate) = X509Certificate::from_der(&pem.contents)?;
    Ok(sha2::Sha256::digest(certificate.public_key().raw).into())
}

/// When a certificate in DER expires. `None` if it cannot be parsed.
pub fn expiry_ms(der: &[u8]) -> Option<u64> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0) * 1000)
}

/// An issued certificate that cannot be parsed, which is a bug.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableCertificate {
    #[error("the issued certificate is not PEM: {0}")]
    Pem(#[from] x509_parser::nom::Err<PEMError>),
    #[error("the issued certificate is not X.509: {0}")]
    Der(#[from] x509_parser::nom::Err<X509Error>),
    #[error(transparent)]
    Fields(#[from] IdentityError),
}
