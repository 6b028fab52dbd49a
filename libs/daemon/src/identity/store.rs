//! The files of a node's identity.
//!
//! ```text
//! DIR/current        -> g-<random>            one rename replaces key and certificate
//! DIR/g-<random>/    key.pem (0600)  cert.pem (node, CA)  ca.pem (the issuer first)
//! DIR/key.pem        -> current/key.pem       stable paths for users and other programs
//! DIR/cert.pem       -> current/cert.pem
//! DIR/ca.pem         -> current/ca.pem
//! DIR/.store.lock                             held by the one writer
//! ```
//! A directory with three regular files and no `current`, created by hand, is read as well.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::RootCertStore;
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use zeroize::Zeroizing;

use super::ca::random;
use super::chains::Chains;
use super::{Fingerprint, IdentityError, Peer, check_node_name, peer, pem};
use crate::identity::tls;
use crate::os::files;

const CURRENT: &str = "current";
const GENERATION_PREFIX: &str = "g-";
const LOCK: &str = ".store.lock";
const KEY: &str = "key.pem";
const CERT: &str = "cert.pem";
const CA: &str = "ca.pem";
/// The largest file. A chain of a few certificates has a few kilobytes.
const FILE_LIMIT_BYTES: u64 = 1 << 20;

/// A node's key, certificate and CA, which are known to match.
#[derive(Clone)]
pub struct Identity {
    key_pem: Arc<Zeroizing<String>>,
    cert_pem: Arc<str>,
    ca_pem: Arc<str>,
    chains: Arc<Chains>,
    /// The CAs of `ca_pem`.
    cas: Arc<[CertificateDer<'static>]>,
    roots: Arc<RootCertStore>,
    peer: Peer,
}

/// A new private key with its certificate request. Only [`KeyRequest::csr_pem`] is sent to the CA.
#[derive(derive_more::Debug)]
#[debug("KeyRequest {{ .. }}")]
pub struct KeyRequest {
    key_pem: Zeroizing<String>,
    csr_pem: String,
}

impl KeyRequest {
    /// Generates an ECDSA P-384 key for a node.
    pub fn generate(node: &str) -> Result<Self, IdentityError> {
        check_node_name(node)?;
        let key = KeyPair::generate().map_err(IdentityError::crypto("generate a key"))?;
        Self::for_key(&key, node)
    }

    fn for_key(key: &KeyPair, node: &str) -> Result<Self, IdentityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, node);
        let request = params.serialize_request(key).map_err(IdentityError::crypto("create a certificate request"))?;
        let csr_pem = request.pem().map_err(IdentityError::crypto("encode a certificate request"))?;
        Ok(Self { key_pem: Zeroizing::new(key.serialize_pem()), csr_pem })
    }

    /// Loads the key from `path`, or generates one and stores it there. So a repeated attempt to join, after
    /// an interrupted one, uses the same key.
    pub fn load_or_generate(path: &Path, node: &str) -> Result<Self, IdentityError> {
        check_node_name(node)?;
        let key_pem = match files::read_limited(path, FILE_LIMIT_BYTES)? {
            Some(bytes) => Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned()),
            None => {
                let fresh = Self::generate(node)?;
                files::write_atomic(path, fresh.key_pem.as_bytes(), 0o600)?;
                return Ok(fresh);
            }
        };
        let key = KeyPair::from_pem(&key_pem).map_err(IdentityError::crypto("read the stored key"))?;
        Self::for_key(&key, node)
    }

    pub fn csr_pem(&self) -> &str {
        &self.csr_pem
    }

    /// Combines the key with the certificate that the CA issued for it.
    pub fn into_identity(self, cert_pem: &str, ca_pem: &str) -> Result<Identity, IdentityError> {
        Identity::from_pem("the issued certificate", self.key_pem, cert_pem, ca_pem)
    }
}

impl Identity {
    /// Loads the identity of a directory.
    pub fn load(dir: &Path) -> Result<Self, IdentityError> {
        let current = || fs::read_link(dir.join(CURRENT)).map_or_else(|_| dir.into(), |name| dir.join(name));
        loop {
            let from = current();
            let loaded = Self::load_files(dir, &from);
            // A concurrent `store` may have replaced this generation, and begun to remove it.
            if loaded.is_ok() || current() == from {
                return loaded;
            }
        }
    }

    fn load_files(dir: &Path, from: &Path) -> Result<Self, IdentityError> {
        let read = |name: &str| {
            let path = from.join(name);
            let bytes = files::read_limited(&path, FILE_LIMIT_BYTES)?;
            let bytes = bytes.ok_or_else(|| IdentityError::Missing { dir: dir.into() })?;
            String::from_utf8(bytes)
                .map_err(|_| IdentityError::invalid(path.display().to_string(), "it is not a PEM file"))
        };
        let key = Zeroizing::new(read(KEY)?);
        Self::from_pem(&dir.display().to_string(), key, &read(CERT)?, &read(CA)?)
    }

    /// A certificate request for the key that this identity has.
    pub fn request_with_same_key(&self) -> Result<KeyRequest, IdentityError> {
        let key = KeyPair::from_pem(&self.key_pem).map_err(IdentityError::crypto("read the node's key"))?;
        KeyRequest::for_key(&key, self.node())
    }

    /// Checks that key, certificate and CA match. `what` names the source in errors.
    pub fn from_pem(
        what: &str,
        key_pem: Zeroizing<String>,
        cert_pem: &str,
        ca_pem: &str,
    ) -> Result<Self, IdentityError> {
        let certificates = pem::certificates(what, cert_pem.as_bytes())?;
        let mut cas = pem::certificates(what, ca_pem.as_bytes())?;
        let key = pem::private_key(what, key_pem.as_bytes())?;
        let chains = Chains::read(what, &certificates, &key, &cas)?;
        // Programs that were built with a former release take the first certificate of each file.
        cas.sort_by_key(|ca| *ca != chains.newest().ca);
        let ca_pem: String = cas.iter().map(pem::encode_certificate).collect();
        Ok(Self {
            key_pem: Arc::new(key_pem),
            cert_pem: chains.pem().into(),
            roots: tls::roots(&ca_pem)?,
            ca_pem: ca_pem.into(),
            peer: Peer::from_certificate(&chains.newest().certified.cert[0])?,
            chains: Arc::new(chains),
            cas: cas.into(),
        })
    }

    /// Makes the identity in a directory trust these CAs, and no other. Its certificates of other CAs are dropped.
    pub(super) fn store_cas(dir: &Path, ca_pem: &str) -> Result<(), IdentityError> {
        // Read under the lock, so that a key which another program has just stored is not replaced by the former one.
        let _lock = files::lock(&dir.join(LOCK))?;
        let stored = Self::load(dir)?;
        let key_pem = Zeroizing::new(stored.key_pem.to_string());
        let changed = Self::from_pem("this node's certificate", key_pem, &stored.cert_pem, ca_pem)?;
        if changed.ca_pem == stored.ca_pem { Ok(()) } else { changed.store_locked(dir) }
    }

    /// Stores the identity atomically: concurrent readers get the old or the new one, never a key with
    /// another certificate. If it fails before the new one is in use, nothing remains of it.
    pub fn store(&self, dir: &Path) -> Result<(), IdentityError> {
        files::create_dirs(dir, 0o755)?;
        // Otherwise one writer would remove the generation of another, also one that is in use.
        let _lock = files::lock(&dir.join(LOCK))?;
        self.store_locked(dir)
    }

    fn store_locked(&self, dir: &Path) -> Result<(), IdentityError> {
        let name = format!("{GENERATION_PREFIX}{}", hex::encode(random::<8>()));
        let generation = dir.join(&name);
        let previous = fs::read_link(dir.join(CURRENT)).ok();
        let written = self.write_generation(&generation, dir);
        if let Err(error) = written.and_then(|()| files::symlink_atomic(Path::new(&name), &dir.join(CURRENT))) {
            let _ = fs::remove_dir_all(&generation);
            return Err(error.into());
        }
        for file in [KEY, CERT, CA] {
            let target = Path::new(CURRENT).join(file);
            if fs::read_link(dir.join(file)).ok().as_ref() != Some(&target) {
                files::symlink_atomic(&target, &dir.join(file))?;
            }
        }
        remove_generations(dir, &[Some(PathBuf::from(name)), previous]);
        Ok(())
    }

    /// On a server, the programs of root renew the identity of ecconfigd, which runs as another user.
    fn write_generation(&self, generation: &Path, dir: &Path) -> Result<(), files::FileError> {
        files::create_dirs(generation, 0o755)?;
        files::write_new(&generation.join(KEY), self.key_pem.as_bytes(), 0o600)?;
        files::write_new(&generation.join(CERT), self.cert_pem.as_bytes(), 0o644)?;
        files::write_new(&generation.join(CA), self.ca_pem.as_bytes(), 0o644)?;
        for name in [KEY, CERT, CA] {
            files::give_to_owner_of(dir, &generation.join(name))?;
        }
        files::give_to_owner_of(dir, generation)?;
        files::sync_dir(generation)
    }

    /// The paths in a directory that [`Identity::store`] sets, beside a generation's own.
    pub fn paths(dir: &Path) -> [PathBuf; 4] {
        [CURRENT, KEY, CERT, CA].map(|name| dir.join(name))
    }

    /// The name of the cluster that issued the certificate.
    pub fn cluster_name(&self) -> String {
        peer::cluster_name_of(self.ca())
    }

    /// The node that the certificate identifies.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    pub fn node(&self) -> &str {
        &self.peer.node
    }

    /// The CAs that the node trusts: two while the cluster's CA is replaced, otherwise one.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The node's certificate and the CA's.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The CA that issued the certificate.
    pub fn ca(&self) -> &CertificateDer<'static> {
        &self.chains.newest().ca
    }

    pub fn ca_fingerprint(&self) -> Fingerprint {
        Fingerprint::of(self.ca())
    }

    /// The CA whose certificate a client gets that does not say which CAs it trusts: the old one during a rotation.
    pub fn default_ca_fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.chains.for_peer(&[]).ca)
    }

    /// When the CA expires.
    pub fn ca_not_after(&self) -> Option<jiff::Timestamp> {
        peer::end_of(self.ca())
    }

    pub(super) fn ca_fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        self.cas.iter().map(Fingerprint::of)
    }

    /// Whether one of the CAs in a PEM text is trusted by this node.
    pub fn shares_a_ca(&self, ca_pem: &str) -> bool {
        let others = Fingerprint::of_pem_bundle(ca_pem);
        self.ca_fingerprints().any(|own| others.contains(&own))
    }

    pub(super) fn trusts_issuer_of(&self, other: &Peer) -> bool {
        self.cas.iter().any(|ca| Fingerprint::of_bytes(&peer::subject_of(ca)) == other.issuer)
    }

    pub(super) fn trusts_all_cas_of(&self, other: &Self) -> bool {
        other.cas.iter().all(|ca| self.cas.contains(ca))
    }

    pub(super) fn roots(&self) -> Arc<RootCertStore> {
        self.roots.clone()
    }

    /// True when the certificate is valid for all of these names and addresses, in the format of
    /// [`super::NodeCert::with_address`].
    pub fn covers(&self, names: &[String]) -> bool {
        let normalize =
            |host: &str| host.parse().map_or_else(|_| host.to_ascii_lowercase(), |ip: IpAddr| ip.to_string());
        let mut hosts = names.iter().filter_map(|name| super::ca::connectable_host(name)).map(normalize);
        let named = self.names();
        hosts.all(|name| named.contains(&name))
    }

    /// The host names (in lower case) and IP addresses that the certificate is valid for.
    pub fn names(&self) -> Vec<String> {
        self.chains.newest().certified.cert.first().map(peer::names_of).unwrap_or_default()
    }

    /// The same for a peer that has named the CAs which it trusts.
    pub(super) fn certified_key_for(&self, trusted: &[&[u8]]) -> Arc<CertifiedKey> {
        self.chains.for_peer(trusted).certified.clone()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// Removes old generations except the one that was just replaced, which concurrent readers may still use.
/// Errors are ignored: the next `store` tries again.
fn remove_generations(dir: &Path, keep: &[Option<PathBuf>]) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let name = PathBuf::from(entry.file_name());
        let ours = name.to_str().is_some_and(|name| name.starts_with(GENERATION_PREFIX));
        if ours && !keep.contains(&Some(name)) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
