//! The keys of the cluster's CAs in a voter's data directory. All functions block.
//!
//! ```text
//! ca-key.pem         the key of the CA; during a rotation, of the old one
//! ca-next-key.pem    the key of the new CA, until the old one has ended
//! ```
//!
//! Invariant: the replicated state says which CA counts, and a key is found by its certificate in either file. So a
//! crash between a step of a rotation and the renaming of a file does no harm.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ec_daemon::identity::{Ca, CertChain, IdentityError, NodeCert};
use ec_daemon::os::files;
use zeroize::Zeroizing;

use crate::entry::{AuthorityRecord, CaRecord};

/// A key has a few hundred bytes.
const KEY_LIMIT_BYTES: u64 = 1 << 20;

/// The CAs of one state, with their keys.
pub struct CaKeys {
    /// The old CA while a rotation runs.
    pub current: Ca,
    /// `None` without a rotation, and in its first step until this voter has the key.
    pub next: Option<Ca>,
    record: Option<Arc<AuthorityRecord>>,
}

impl CaKeys {
    /// [`IdentityError::Missing`] unless this server has the keys with which the cluster issues and decrypts.
    pub fn load(data: &Path, record: Option<Arc<AuthorityRecord>>) -> Result<Self, IdentityError> {
        let Some(known) = &record else { return Ok(Self { current: Ca::load(data)?, next: None, record }) };
        let current = find(data, &known.ca.pem)?;
        let next = known.rotation.as_ref().and_then(|rotation| find(data, &rotation.next.pem).ok());
        if next.is_none() && known.issuing() != &known.ca {
            return Err(IdentityError::Missing { dir: data.into() });
        }
        Ok(Self { current, next, record })
    }

    /// The CA that issues certificates and encrypts secrets.
    pub fn issuing(&self) -> &Ca {
        let is_issuing = |ca: &&Ca| self.record.as_ref().is_some_and(|known| known.issuing().subject == ca.subject().0);
        self.next.as_ref().filter(is_issuing).unwrap_or(&self.current)
    }

    /// Issues a certificate. In the second step of a rotation, one of the old CA follows it for the same key.
    pub fn issue(&self, csr_pem: &str, node: &NodeCert, validity: Duration) -> Result<CertChain, IdentityError> {
        let old = self.issue_old(csr_pem, node, validity)?;
        if self.issuing().subject() == self.current.subject() {
            return Ok(old);
        }
        let new = self.issuing().issue(csr_pem, node, validity)?;
        Ok(CertChain { pem: new.pem + &old.pem, ca_pem: old.ca_pem, not_after: new.not_after })
    }

    /// Issues a certificate without the new CA, which certifies only new keys.
    pub fn issue_old(&self, csr_pem: &str, node: &NodeCert, validity: Duration) -> Result<CertChain, IdentityError> {
        let chain = self.current.issue(csr_pem, node, validity)?;
        Ok(match &self.record {
            Some(record) => CertChain { ca_pem: record.ca_pem(), ..chain },
            None => chain,
        })
    }
}

pub fn record_of(ca: &Ca) -> CaRecord {
    CaRecord { subject: ca.subject().0, pem: ca.certificate_pem().to_owned() }
}

pub fn next_key_file(data: &Path) -> PathBuf {
    data.join("ca-next-key.pem")
}

/// The CA with the first certificate in `ca_pem`, if this server has its key. Otherwise the error is that of
/// `ca-key.pem`.
pub fn find(data: &Path, ca_pem: &str) -> Result<Ca, IdentityError> {
    read(&Ca::key_file(data), ca_pem).or_else(|error| read(&next_key_file(data), ca_pem).map_err(|_| error))
}

pub fn store_next(data: &Path, ca: &Ca) -> Result<(), IdentityError> {
    Ok(files::write_atomic(&next_key_file(data), ca.key_pem().as_bytes(), 0o600)?)
}

/// Replaces the key of a CA that has ended by that of `ca`, which followed it. Idempotent.
pub fn promote(data: &Path, ca: &CaRecord) -> Result<(), IdentityError> {
    if read(&next_key_file(data), &ca.pem).is_ok() {
        files::rename(&next_key_file(data), &Ca::key_file(data))?;
    }
    Ok(())
}

fn read(file: &Path, ca_pem: &str) -> Result<Ca, IdentityError> {
    let key = files::read_limited(file, KEY_LIMIT_BYTES)?.map(Zeroizing::new);
    let key = key.ok_or_else(|| IdentityError::Missing { dir: file.parent().unwrap_or(file).into() })?;
    Ca::from_pem(ca_pem, &Zeroizing::new(String::from_utf8_lossy(&key).into_owned()))
}
