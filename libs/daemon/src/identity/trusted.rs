//! The CAs that a node trusts, and the certificates of those CAs that it refuses, in a form that can be compared.
//!
//! ```text
//! DIR/refused    a rule to a line, each with a SHA-256 in hex:
//!     HASH                 a certificate or a public key of a removed machine
//!     ending HASH          the subject of the old CA of a rotation, whose certificates are refused …
//!     except HASH NODE     … unless the certificate or its key is on record for that node
//! ```

use std::collections::BTreeSet;
use std::path::Path;

use ec_wire::authority::Trust;
use sha2::{Digest as _, Sha256};

use super::{Fingerprint, IdentityError, Peer};
use crate::os::files;

const REFUSED: &str = "refused";
/// The servers list some thousands of rules at most, with about 100 bytes each.
const REFUSED_LIMIT_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trusted {
    pub(super) cas: BTreeSet<Fingerprint>,
    pub(super) refusals: Refusals,
}

/// The lines of the file. A damaged one matches nothing, and makes the node ask for the rules again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusals(BTreeSet<String>);

impl Trusted {
    pub fn of(trust: &Trust) -> Self {
        let mut rules: BTreeSet<String> = trust.refused.iter().cloned().collect();
        if let Some(ending) = &trust.ending {
            rules.insert(format!("ending {}", ending.subject));
            rules.extend(ending.on_record.iter().map(|known| format!("except {known}")));
        }
        Self { cas: Fingerprint::of_pem_bundle(&trust.ca_pem).into_iter().collect(), refusals: Refusals(rules) }
    }

    /// An entity tag of HTTP, which nodes and servers compute alike.
    pub fn tag(&self) -> String {
        let mut hash = Sha256::new();
        self.cas.iter().for_each(|ca| hash.update(ca.0));
        hash.update(self.refusals.text());
        format!("\"{}\"", hex::encode(&hash.finalize()[..16]))
    }
}

impl Refusals {
    pub fn read(dir: &Path) -> Result<Self, IdentityError> {
        let bytes = files::read_limited(&dir.join(REFUSED), REFUSED_LIMIT_BYTES)?.unwrap_or_default();
        Ok(Self(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()))
    }

    pub fn write(&self, dir: &Path) -> Result<(), IdentityError> {
        files::write_atomic(&dir.join(REFUSED), self.text().as_bytes(), 0o644)?;
        Ok(files::give_to_owner_of(dir, &dir.join(REFUSED))?)
    }

    /// Whether the certificate is of a machine that was removed or replaced.
    pub fn is_removed(&self, peer: &Peer) -> bool {
        [peer.fingerprint, peer.key].iter().any(|hash| self.0.contains(&hash.to_string()))
    }

    /// Whether a holder of the old CA's key could have made the certificate.
    pub fn may_be_forged(&self, peer: &Peer) -> bool {
        let is_on_record = |hash: &Fingerprint| self.0.contains(&format!("except {hash} {}", peer.node));
        self.0.contains(&format!("ending {}", peer.issuer)) && ![peer.fingerprint, peer.key].iter().any(is_on_record)
    }

    fn text(&self) -> String {
        self.0.iter().flat_map(|rule| [rule.as_str(), "\n"]).collect()
    }
}
