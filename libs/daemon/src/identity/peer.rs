//! The node that a certificate names, and the fingerprint that identifies a CA.

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use ec_wire::timestamps;
use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{ASN1Time, FromDer as _, GeneralName, ParsedExtension, X509Certificate, X509Name};

use super::IdentityError;
use super::ca::BACKDATE;
use ec_wire::NodeRole;

/// The SHA-256 hash of the DER of a certificate, or of a part of it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Debug)]
#[debug("{self}")]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        Self::of_bytes(certificate)
    }

    pub(super) fn of_bytes(der: &[u8]) -> Self {
        Self(Sha256::digest(der).into())
    }

    /// The fingerprints of all certificates in a PEM text; anything else in it is ignored.
    pub fn of_pem_bundle(pem: &str) -> Vec<Self> {
        CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().map(|certificate| Self::of(&certificate)).collect()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for Fingerprint {
    type Err = IdentityError;

    /// Accepts hex digits of either case with or without colons, such as the output of `openssl x509
    /// -fingerprint -sha256`.
    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let digits: String = text.chars().filter(|c| *c != ':').collect();
        let mut bytes = [0; 32];
        hex::decode_to_slice(&digits, &mut bytes)
            .map_err(|_| IdentityError::invalid("fingerprint", "64 hex digits are expected"))?;
        Ok(Self(bytes))
    }
}

/// The node that a certificate names. Meaningful only if the certificate was verified against the cluster's
/// CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub cluster_id: String,
    pub node: String,
    pub subcluster: String,
    /// The role when the certificate was issued; the replicated state has the current one.
    pub role: NodeRole,
    /// The fingerprint of the certificate itself.
    pub fingerprint: Fingerprint,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The fingerprint of its public key.
    pub key: Fingerprint,
    /// The fingerprint of its issuer's name, which tells the CAs of one cluster apart.
    pub issuer: Fingerprint,
}

impl Peer {
    /// Parses a certificate, which the caller (rustls) must have verified.
    pub fn from_certificate(der: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let bad = |why: &str| IdentityError::invalid("certificate", why);
        let (_, certificate) = X509Certificate::from_der(der).map_err(|_| bad("it cannot be parsed"))?;
        let (cluster_id, subcluster, node) =
            node_uri(&certificate).ok_or_else(|| bad("it has no URI of an eccluster node"))?;
        let subject = certificate.subject();
        let unit = attribute(subject.iter_organizational_unit().next());
        let role = role_from(&unit).ok_or_else(|| bad("its role is unknown"))?;
        if attribute(subject.iter_common_name().next()) != node || organization(subject) != subcluster {
            return Err(bad("its subject and its URI identify different nodes"));
        }
        let validity = certificate.validity();
        Ok(Self {
            cluster_id,
            node,
            subcluster,
            role,
            fingerprint: Fingerprint::of(der),
            not_before: timestamp(validity.not_before),
            not_after: timestamp(validity.not_after),
            key: Fingerprint::of_bytes(certificate.public_key().raw),
            issuer: Fingerprint::of_bytes(certificate.issuer().as_raw()),
        })
    }

    /// The client of a TLS connection, if it presented a certificate; rustls has verified it.
    pub fn from_connection(connection: &rustls::ServerConnection) -> Result<Option<Self>, IdentityError> {
        match connection.peer_certificates() {
            Some([leaf, ..]) => Self::from_certificate(leaf).map(Some),
            _ => Ok(None),
        }
    }

    /// Whether the certificate will only become valid: a clock was ahead when it was issued, or is behind.
    pub fn is_of_the_future(&self) -> bool {
        self.not_before > Timestamp::now()
    }

    /// Whether the certificate has expired by this machine's clock.
    pub fn has_expired(&self) -> bool {
        self.not_after <= Timestamp::now()
    }

    /// When the CA issued the certificate, which it backdates.
    pub fn issued(&self) -> Timestamp {
        self.not_before + BACKDATE.min(self.validity() / 2)
    }

    /// The time of renewal: after two thirds of the certificate's validity, which leaves a third to retry
    /// while servers are unavailable.
    pub fn renewal_due(&self) -> Timestamp {
        self.not_before + self.validity() * 2 / 3
    }

    fn validity(&self) -> Duration {
        timestamps::between(self.not_before, self.not_after).unwrap_or_default()
    }
}

/// The URI that identifies a node in its certificate.
pub(super) fn uri_of(cluster_id: &str, subcluster: &str, node: &str) -> String {
    format!("eccluster://{cluster_id}/{subcluster}/{node}")
}

/// The URI that identifies the cluster in its CA certificate.
pub(super) fn uri_of_cluster(cluster_id: &str) -> String {
    format!("eccluster://{cluster_id}")
}

pub(super) fn cluster_id_of(ca: &CertificateDer<'_>) -> Result<String, IdentityError> {
    let bad = |why: &str| IdentityError::invalid("CA certificate", why);
    let (_, certificate) = X509Certificate::from_der(ca).map_err(|_| bad("it cannot be parsed"))?;
    if !certificate.is_ca() {
        return Err(bad("it is not the certificate of a CA"));
    }
    uris(&certificate)
        .find_map(|uri| uri.strip_prefix("eccluster://").map(str::to_owned))
        .ok_or_else(|| bad("it has no URI of a cluster"))
}

/// Whether two PEM texts have different CAs, all of one cluster: a rotation lies between them.
pub fn are_other_cas_of_cluster(one: &str, other: &str) -> bool {
    let cas = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<HashSet<_>>();
    let one = cas(one);
    let other = cas(other);
    let clusters: HashSet<Option<String>> = one.union(&other).map(|ca| cluster_id_of(ca).ok()).collect();
    !one.is_empty() && !other.is_empty() && one != other && clusters.len() == 1 && !clusters.contains(&None)
}

/// Whether `other` is what a rotation has made of the CAs in `one`: it has a later CA, or lacks the old one.
pub fn are_later_cas_of_cluster(one: &str, other: &str) -> bool {
    let age = |pem: &str| {
        let ends: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().map(|ca| end_of(&ca)).collect();
        (ends.iter().max().copied(), ends.iter().min().copied())
    };
    are_other_cas_of_cluster(one, other) && age(other) > age(one)
}

pub(super) fn cluster_name_of(ca: &CertificateDer<'_>) -> String {
    X509Certificate::from_der(ca).map(|(_, certificate)| organization(certificate.subject())).unwrap_or_default()
}

/// The DER of a certificate's subject.
pub(super) fn subject_of(ca: &CertificateDer<'_>) -> Vec<u8> {
    X509Certificate::from_der(ca).map(|(_, certificate)| certificate.subject().as_raw().to_vec()).unwrap_or_default()
}

pub(super) fn end_of(ca: &CertificateDer<'_>) -> Option<Timestamp> {
    X509Certificate::from_der(ca).ok().map(|(_, certificate)| timestamp(certificate.validity().not_after))
}

/// A certificate without an end has the last second of 9999, which is after the last timestamp.
fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX)
}

/// The host names (in lower case) and IP addresses that a certificate is valid for.
pub(crate) fn names_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let named = alternative_names(&certificate).filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => ip(bytes).map(|ip| ip.to_string()),
        _ => None,
    });
    named.collect()
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn node_uri(certificate: &X509Certificate<'_>) -> Option<(String, String, String)> {
    uris(certificate).find_map(|uri| {
        let mut parts = uri.strip_prefix("eccluster://")?.split('/').map(str::to_owned);
        let found = (parts.next()?, parts.next()?, parts.next()?);
        parts.next().is_none().then_some(found)
    })
}

fn uris<'a>(certificate: &'a X509Certificate<'_>) -> impl Iterator<Item = &'a str> {
    alternative_names(certificate).filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    })
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> impl Iterator<Item = &'a GeneralName<'a>> {
    certificate.extensions().iter().flat_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.as_slice(),
        _ => &[],
    })
}

fn organization(subject: &X509Name<'_>) -> String {
    attribute(subject.iter_organization().next())
}

fn attribute(value: Option<&x509_parser::x509::AttributeTypeAndValue<'_>>) -> String {
    value.and_then(|value| value.as_str().ok()).unwrap_or_default().to_owned()
}

fn role_from(text: &str) -> Option<NodeRole> {
    [NodeRole::Voter, NodeRole::Learner, NodeRole::Client].into_iter().find(|role| role.to_string() == text)
}
