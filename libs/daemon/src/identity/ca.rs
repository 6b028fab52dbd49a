//! The cluster's certificate authority, which issues the certificates of all nodes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use zeroize::Zeroizing;

use super::peer::{cluster_id_of, cluster_name_of, subject_of, uri_of, uri_of_cluster};
use super::{Fingerprint, IdentityError, NodeRole, check_node_name, check_subcluster_name, pem};
use crate::os::files;

/// The default validity of a node's certificate.
pub const DEFAULT_VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);

/// Certificates are valid from this time before they are issued: so a node with a slow clock accepts them,
/// and those issued by a node with a fast clock are accepted by others. A certificate with a shorter validity
/// is backdated by that validity only; otherwise two thirds of its life, after which it is renewed, would
/// have passed at the start.
pub(super) const BACKDATE: Duration = Duration::from_hours(24);
/// Longer than the life of any machine that trusts the CA.
const CA_VALIDITY: Duration = Duration::from_hours(30 * 365 * 24);

/// The CA is valid from 2020-01-01, before any cluster was created: nothing could replace a CA that is not
/// valid yet, because the clock was ahead when the cluster was created.
const CA_VALID_FROM: Timestamp = Timestamp::constant(1_577_836_800, 0);

const CA_FILE: &str = "ca.pem";
const CA_KEY_FILE: &str = "ca-key.pem";

/// The cluster's certificate authority with its private key.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    certificate_pem: String,
    cluster_id: String,
}

/// The content of a certificate to issue.
#[derive(Debug, Clone)]
pub struct NodeCert {
    pub node: String,
    pub subcluster: String,
    pub role: NodeRole,
    /// Host names and IP addresses at which others connect, without ports; duplicates are allowed.
    pub names: Vec<String>,
}

impl NodeCert {
    /// Includes the name of the node, `localhost` and both loopback addresses.
    pub fn new(node: &str, subcluster: &str, role: NodeRole) -> Self {
        let names = [node, "localhost", "127.0.0.1", "::1"].map(String::from).into();
        Self { node: node.into(), subcluster: subcluster.into(), role, names }
    }

    /// Adds a name or address; ports and brackets of `host:port`, `[v6]:port` and `[v6]` are removed.
    /// Wildcards such as `0.0.0.0` are ignored, because no client connects to them.
    pub fn with_address(mut self, address: &str) -> Self {
        self.names.extend(connectable_host(address).map(str::to_owned));
        self
    }
}

/// The host of an address; `None` if clients cannot connect to it.
pub(super) fn connectable_host(address: &str) -> Option<&str> {
    let host = host_of(address);
    let wildcard = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    (!host.is_empty() && !wildcard).then_some(host)
}

/// A certificate and the CA that issued it.
#[derive(Debug, Clone)]
pub struct CertChain {
    /// The node's certificate followed by the CA's, in the order of a TLS handshake.
    pub pem: String,
    pub ca_pem: String,
    /// The end of the node's certificate's validity.
    pub not_after: Timestamp,
}

impl Ca {
    /// Creates the CA of a new cluster with a new ECDSA P-384 key and a random cluster id.
    pub fn create(cluster_name: &str) -> Result<Self, IdentityError> {
        let key = KeyPair::generate().map_err(IdentityError::crypto("generate a CA key"))?;
        Self::create_for(cluster_name, &key)
    }

    /// Like [`Ca::create`], with the key in a directory that has no certificate yet: an interrupted
    /// [`Ca::store`] leaves one.
    pub fn create_with_key_of(dir: &Path, cluster_name: &str) -> Result<Self, IdentityError> {
        let pem = files::read_limited(&dir.join(CA_KEY_FILE), 1 << 20)?;
        let pem = Zeroizing::new(pem.ok_or_else(|| IdentityError::Missing { dir: dir.into() })?);
        let key =
            KeyPair::from_pem(&String::from_utf8_lossy(&pem)).map_err(IdentityError::crypto("read the CA's key"))?;
        Self::create_for(cluster_name, &key)
    }

    fn create_for(cluster_name: &str, key: &KeyPair) -> Result<Self, IdentityError> {
        Self::self_signed("eccluster CA", cluster_name, &hex::encode(random::<8>()), key)
    }

    /// Creates another CA for the same cluster, with a new key. Its subject differs from that of all earlier ones.
    pub fn successor(&self) -> Result<Self, IdentityError> {
        let key = KeyPair::generate().map_err(IdentityError::crypto("generate a CA key"))?;
        let name = format!("eccluster CA {}", hex::encode(random::<4>()));
        Self::self_signed(&name, &self.cluster_name(), &self.cluster_id, &key)
    }

    fn self_signed(name: &str, cluster_name: &str, cluster_id: &str, key: &KeyPair) -> Result<Self, IdentityError> {
        let now = Timestamp::now();
        let mut params = valid_between(CA_VALID_FROM.min(now - BACKDATE), now + CA_VALIDITY);
        params.serial_number = Some(serial());
        params.distinguished_name = names([
            (DnType::CommonName, name),
            (DnType::OrganizationName, cluster_name),
            (DnType::OrganizationalUnitName, cluster_id),
        ]);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.subject_alt_names = vec![SanType::URI(ia5(&uri_of_cluster(cluster_id))?)];
        let certificate = params.self_signed(key).map_err(IdentityError::crypto("sign the CA's certificate"))?;
        Self::from_pem(&certificate.pem(), &Zeroizing::new(key.serialize_pem()))
    }

    /// Checks that the key belongs to the certificate.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, IdentityError> {
        let mut certificates = pem::certificates("CA certificate", certificate_pem.as_bytes())?;
        let certificate = certificates.swap_remove(0);
        let cluster_id = cluster_id_of(&certificate)?;
        let key = KeyPair::from_pem(key_pem).map_err(IdentityError::crypto("read the CA's key"))?;
        check_key_matches(&certificate, &key)?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(IdentityError::crypto("read the CA"))?;
        let certificate_pem = pem::encode_certificate(&certificate);
        Ok(Self { issuer, certificate, certificate_pem, cluster_id })
    }

    /// Reads `ca.pem` and `ca-key.pem` of a directory.
    pub fn load(dir: &Path) -> Result<Self, IdentityError> {
        let read = |name| {
            files::read_limited(&dir.join(name), 1 << 20)?.ok_or_else(|| IdentityError::Missing { dir: dir.into() })
        };
        let key = Zeroizing::new(read(CA_KEY_FILE)?);
        let text = |name: &str, bytes: &[u8]| {
            let path = dir.join(name).display().to_string();
            String::from_utf8(bytes.into()).map_err(|error| IdentityError::invalid(path, error.utf8_error()))
        };
        Self::from_pem(&text(CA_FILE, &read(CA_FILE)?)?, &Zeroizing::new(text(CA_KEY_FILE, &key)?))
    }

    /// The path of the key in a directory.
    pub fn key_file(dir: &Path) -> PathBuf {
        dir.join(CA_KEY_FILE)
    }

    /// Writes `ca-key.pem` (0600) and then `ca.pem`, each atomically.
    pub fn store(&self, dir: &Path) -> Result<(), IdentityError> {
        files::create_dirs(dir, 0o755)?;
        files::write_atomic(&dir.join(CA_KEY_FILE), self.key_pem().as_bytes(), 0o600)?;
        Ok(files::write_atomic(&dir.join(CA_FILE), self.certificate_pem.as_bytes(), 0o644)?)
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA's private key; wiped from memory when dropped.
    pub fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.issuer.key().serialize_pem())
    }

    /// The fingerprint by which a joining node authenticates this CA.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificate)
    }

    /// The [`Peer::issuer`](super::Peer::issuer) of the certificates that this CA issues.
    pub fn subject(&self) -> Fingerprint {
        Fingerprint::of_bytes(&subject_of(&self.certificate))
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    pub fn cluster_name(&self) -> String {
        cluster_name_of(&self.certificate)
    }

    /// Issues a certificate, which is valid for `validity` from now. It is backdated by up to a day, see
    /// `BACKDATE`.
    pub fn issue(&self, csr_pem: &str, node: &NodeCert, validity: Duration) -> Result<CertChain, IdentityError> {
        self.issue_at(csr_pem, node, validity, Timestamp::now())
    }

    /// Like [`Ca::issue`], with the time `now`.
    pub fn issue_at(
        &self,
        csr_pem: &str,
        node: &NodeCert,
        validity: Duration,
        now: Timestamp,
    ) -> Result<CertChain, IdentityError> {
        let params = self.node_params(node, now, validity)?;
        // This verifies the request's signature. Only its public key is used; its names and extensions are
        // ignored.
        let request = CertificateSigningRequestParams::from_pem(csr_pem)
            .map_err(IdentityError::crypto("read the certificate request"))?;
        let certificate = params
            .signed_by(&request.public_key, &self.issuer)
            .map_err(IdentityError::crypto("sign the node's certificate"))?;
        let pem = format!("{}{}", pem::encode_certificate(certificate.der()), self.certificate_pem);
        Ok(CertChain { pem, ca_pem: self.certificate_pem.clone(), not_after: now + validity })
    }

    fn node_params(
        &self,
        node: &NodeCert,
        now: Timestamp,
        validity: Duration,
    ) -> Result<CertificateParams, IdentityError> {
        check_node_name(&node.node)?;
        check_subcluster_name(&node.subcluster)?;
        let mut params = valid_between(now - BACKDATE.min(validity), now + validity);
        params.serial_number = Some(serial());
        params.distinguished_name = names([
            (DnType::CommonName, &node.node),
            (DnType::OrganizationName, &node.subcluster),
            (DnType::OrganizationalUnitName, &node.role.to_string()),
        ]);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.subject_alt_names = alternative_names(&self.cluster_id, node)?;
        Ok(params)
    }
}

impl std::fmt::Debug for Ca {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ca").field("fingerprint", &self.fingerprint()).finish_non_exhaustive()
    }
}

fn alternative_names(cluster_id: &str, node: &NodeCert) -> Result<Vec<SanType>, IdentityError> {
    let mut found = vec![SanType::URI(ia5(&uri_of(cluster_id, &node.subcluster, &node.node))?)];
    for name in &node.names {
        let entry = match name.parse::<IpAddr>() {
            Ok(ip) => SanType::IpAddress(ip),
            Err(_) => SanType::DnsName(ia5(&dns_name(name)?)?),
        };
        if !found.contains(&entry) {
            found.push(entry);
        }
    }
    Ok(found)
}

/// The one spelling of a host name or IP address, for comparisons. Refuses what cannot name one machine.
pub fn canonical_name(name: &str) -> Result<String, IdentityError> {
    match name.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
            Err(IdentityError::invalid(format!("{name:?}"), "it is not the address of one machine"))
        }
        Ok(ip) => Ok(ip.to_string()),
        Err(_) => dns_name(name),
    }
}

/// Refuses names that would make the certificate valid for more than the caller intended, such as wildcards.
fn dns_name(name: &str) -> Result<String, IdentityError> {
    let label_ok = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    if name.len() <= 253 && name.split('.').all(label_ok) {
        Ok(name.to_ascii_lowercase())
    } else {
        Err(IdentityError::invalid(format!("{name:?}"), "neither a host name nor an IP address"))
    }
}

/// The host of `host`, `host:port`, `[v6]`, `[v6]:port` or a bare IPv6 address.
fn host_of(address: &str) -> &str {
    if let Some(rest) = address.strip_prefix('[') {
        return rest.split(']').next().unwrap_or_default();
    }
    if address.parse::<IpAddr>().is_ok() {
        return address;
    }
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn check_key_matches(certificate: &CertificateDer<'_>, key: &KeyPair) -> Result<(), IdentityError> {
    use rcgen::PublicKeyData as _;
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|error| IdentityError::invalid("CA certificate", error))?;
    if parsed.public_key().raw == key.subject_public_key_info() {
        Ok(())
    } else {
        Err(IdentityError::invalid("CA key", "it does not match the CA's certificate"))
    }
}

fn names<const N: usize>(entries: [(DnType, &str); N]) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    for (kind, value) in entries {
        name.push(kind, value);
    }
    name
}

pub(super) fn ia5(text: &str) -> Result<rcgen::string::Ia5String, IdentityError> {
    text.try_into().map_err(IdentityError::crypto("write a name into a certificate"))
}

/// rcgen takes the times of another library, which are made from `SystemTime`.
fn valid_between(not_before: Timestamp, not_after: Timestamp) -> CertificateParams {
    let system_time = |time| SystemTime::try_from(time).expect("the system's time has 64 bits of seconds");
    let mut params = CertificateParams::default();
    params.not_before = system_time(not_before).into();
    params.not_after = system_time(not_after).into();
    params
}

/// A random 16-byte serial number, so that two voters never issue the same. The first bits make it positive
/// and of fixed length.
fn serial() -> SerialNumber {
    let mut bytes = random::<16>();
    bytes[0] = bytes[0] & 0x7f | 0x40;
    SerialNumber::from_slice(&bytes)
}

pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel's random source works once the machine is up");
    bytes
}
