//! The CAs that a node trusts, and the machines that it refuses, in a form that can be compared.
//!
//! ```text
//! DIR/refused    one SHA-256 in hex to a line: of a certificate, or of a public key
//! ```

use std::collections::BTreeSet;
use std::path::Path;

use cluster_api::authority::Trust;
use sha2::{Digest as _, Sha256};

use super::{Fingerprint, IdentityError};
use crate::os::files;

const REFUSED: &str = "refused";
/// The servers list a few thousand at most, with 65 bytes each.
const REFUSED_LIMIT_BYTES: u64 = 4 << 20;

#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trusted {
    pub(super) cas: BTreeSet<Fingerprint>,
    pub(super) refused: BTreeSet<Fingerprint>,
}

impl Trusted {
    pub fn of(trust: &Trust) -> Self {
        let refused = trust.refused.iter().filter_map(|hash| hash.parse().ok());
        Self { cas: Fingerprint::of_pem_bundle(&trust.ca_pem).into_iter().collect(), refused: refused.collect() }
    }

    /// An entity tag of HTTP, which nodes and servers compute alike.
    pub fn tag(&self) -> String {
        let mut hash = Sha256::new();
        for list in [&self.cas, &self.refused] {
            hash.update((list.len() as u64).to_le_bytes());
            list.iter().for_each(|fingerprint| hash.update(fingerprint.0));
        }
        format!("\"{}\"", hex::encode(&hash.finalize()[..16]))
    }
}

/// Skips damaged lines. The list then differs from that of the servers, and is written again.
pub(super) fn read_refused(dir: &Path) -> Result<BTreeSet<Fingerprint>, IdentityError> {
    let bytes = files::read_limited(&dir.join(REFUSED), REFUSED_LIMIT_BYTES)?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect())
}

pub(super) fn write_refused(dir: &Path, refused: &BTreeSet<Fingerprint>) -> Result<(), IdentityError> {
    let text: String = refused.iter().map(|fingerprint| fingerprint.to_string() + "\n").collect();
    files::write_atomic(&dir.join(REFUSED), text.as_bytes(), 0o644)?;
    Ok(files::give_to_owner_of(dir, &dir.join(REFUSED))?)
}
