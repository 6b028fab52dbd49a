//! The pre-shared key of members without certificates of a cluster, and the identities that are derived from
//! it.
//!
//! Every member derives the same CA from the key and issues its own certificate, so that authentication and
//! encryption use the same code as with the cluster's CA. Every holder of the key can be a member under any
//! name.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::text::encoding::{DecodeError, decoded};
use jiff::Timestamp;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, SanType, SerialNumber};
use rustls_pki_types::PrivatePkcs8KeyDer;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::ca::ia5;
use super::peer::uri_of_cluster;
use super::{Ca, IdentityError, KeyRequest, NodeCert, NodeRole, ReloadingIdentity};
use crate::os::files;

/// Members issue their own certificate, so an expiry date would protect nothing, and dates would only lock out
/// members with a wrong clock. Certificates are therefore valid from 1970 for five centuries.
const VALIDITY: Duration = Duration::from_secs(500 * 365 * 86_400);
/// The DER prefix of an Ed25519 private key, which the seed follows (RFC 8410).
const ED25519_PKCS8: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// 32 bytes, which are the same on all members; the file has them as 64 hex digits. `Debug` does not show
/// them.
#[derive(Clone, derive_more::Debug)]
#[debug("ClusterKey(…)")]
pub struct ClusterKey(Zeroizing<[u8; 32]>);

impl ClusterKey {
    pub fn load(path: &Path) -> Result<Self, IdentityError> {
        let bad = || IdentityError::invalid(path.display().to_string(), "a cluster key must have 64 hex digits");
        let text = files::read_limited(path, 1024)?.map(Zeroizing::new).ok_or_else(|| {
            IdentityError::invalid(path.display().to_string(), "the file of the cluster key does not exist")
        })?;
        let mut key = Zeroizing::new([0; 32]);
        let text = match decoded(&text) {
            Ok(text) => Zeroizing::new(text),
            Err(DecodeError::Malformed) => return Err(bad()),
            Err(unmarked) => return Err(IdentityError::invalid(path.display().to_string(), unmarked)),
        };
        hex::decode_to_slice(text.trim(), key.as_mut_slice()).map_err(|_| bad())?;
        if key.iter().all(|byte| *byte == 0) {
            return Err(IdentityError::invalid(path.display().to_string(), "the cluster key must not be all zeros"));
        }
        Ok(Self(key))
    }

    /// For a cipher or a MAC.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// A member's identity, which all holders of the key trust. It is stored in `dir`, but not again at each start:
    /// the disk may be full.
    pub fn identity(&self, node: &str, subcluster: &str, dir: &Path) -> Result<Arc<ReloadingIdentity>, IdentityError> {
        let ca = self.ca()?;
        if let Ok(stored) = ReloadingIdentity::load(dir) {
            let current = stored.current();
            let is_own = current.node() == node && current.peer().subcluster == subcluster;
            if is_own && current.ca_fingerprint() == ca.fingerprint() {
                return Ok(stored);
            }
        }
        let request = KeyRequest::generate(node)?;
        let certificate = NodeCert::new(node, subcluster, NodeRole::Client);
        // Issued certificates are backdated by a day, and must not begin before 1970.
        let start = Timestamp::UNIX_EPOCH + Duration::from_hours(24);
        let chain = ca.issue_at(request.csr_pem(), &certificate, VALIDITY, start)?;
        request.into_identity(&chain.pem, &chain.ca_pem)?.store(dir)?;
        ReloadingIdentity::load(dir)
    }

    /// Derives the CA. The result must be identical on all members: Ed25519 signatures are deterministic.
    fn ca(&self) -> Result<Ca, IdentityError> {
        let derived = |what: &str| Sha256::new().chain_update(what).chain_update(self.as_bytes()).finalize();
        let der = Zeroizing::new([&ED25519_PKCS8[..], &derived("eccluster members' CA")].concat());
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der.as_slice()), &rcgen::PKCS_ED25519)
                .map_err(IdentityError::crypto("derive the members' CA"))?;
        let cluster_id = hex::encode(&derived("eccluster members' id")[..8]);
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from_slice(&[1]));
        params.distinguished_name.push(DnType::CommonName, "eccluster members");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.subject_alt_names = vec![SanType::URI(ia5(&uri_of_cluster(&cluster_id))?)];
        let certificate = params.self_signed(&key).map_err(IdentityError::crypto("sign the members' CA"))?;
        Ca::from_pem(&certificate.pem(), &Zeroizing::new(key.serialize_pem()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn same_key_derives_same_ca() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (ClusterKey(Zeroizing::new([11; 32])), ClusterKey(Zeroizing::new([12; 32])));
        let identity = |key: &ClusterKey, node: &str| key.identity(node, "default", &dir.path().join(node)).unwrap();
        let (n1, n2, n3) = (identity(&first, "n1"), identity(&first, "n2"), identity(&second, "n3"));
        let (n1, n2, n3) = (n1.current(), n2.current(), n3.current());
        assert_eq!(n1.ca_fingerprint(), n2.ca_fingerprint());
        assert_ne!(n1.ca_fingerprint(), n3.ca_fingerprint());
        assert_eq!((n1.node(), n2.node()), ("n1", "n2"));
    }

    /// The fingerprint is that of release 0.6.0, whose daemons have to talk to ours.
    #[test]
    fn derived_ca_never_changes() {
        let ca = ClusterKey(Zeroizing::new([11; 32])).ca().unwrap();
        assert_eq!(ca.fingerprint().to_string(), "287c77b7ded30df70bc0a2c3660eb6cbfb50fe5a396b2b3ce0c0b73d069b9adc");
    }

    #[test]
    fn certificates_are_valid_for_any_clock() {
        let dir = tempfile::tempdir().unwrap();
        let key = ClusterKey(Zeroizing::new([11; 32]));
        let identity = key.identity("n1", "default", dir.path()).unwrap().current();
        let own = identity.peer();
        let (start, year) = (Timestamp::UNIX_EPOCH, Duration::from_hours(365 * 24));
        assert!(own.not_before <= start && own.not_after > start + year * 499, "{own:?}");
    }

    #[test]
    fn key_file_must_have_32_hex_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let load = |text: &str| {
            std::fs::write(&path, text).unwrap();
            ClusterKey::load(&path)
        };
        let key = load(&format!("{}\n", "0b".repeat(32))).unwrap();
        assert_eq!(key.as_bytes(), &[11; 32]);
        assert!(!format!("{key:?}").contains("11"));
        for bad in ["", "0b", &"0b".repeat(33), &"zz".repeat(32), &"00".repeat(32)] {
            assert!(load(bad).is_err(), "{bad:?}");
        }
    }
}
