//! The public key that each member last showed in a valid certificate, on disk.
//!
//! The dates of a certificate do not count for such a key. So members that know each other serve with wrong clocks,
//! and while no server renews their certificates.
//!
//! ```text
//! keys: JSON object of names and the SHA-256 of their public keys in hex
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use ec_daemon::identity::{KnownKeys, Peer};
use ec_daemon::os::files;
use ec_wire::error::Chain;
use ec_wire::sync::locked;

/// Limit of the file: 64 members with the longest names have a third of this.
const FILE_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub struct MemberKeys {
    file: PathBuf,
    keys: Mutex<BTreeMap<String, String>>,
    /// What the file has. Locked during a write, which no handshake waits for.
    saved: Mutex<BTreeMap<String, String>>,
}

impl MemberKeys {
    /// Without the file, or with a damaged one, no key is known.
    pub fn open(dir: &Path) -> Self {
        let file = dir.join("keys");
        let bytes = files::read_limited(&file, FILE_BYTES).ok().flatten().unwrap_or_default();
        let keys: BTreeMap<String, String> = serde_json::from_slice(&bytes).unwrap_or_default();
        Self { file, saved: Mutex::new(keys.clone()), keys: Mutex::new(keys) }
    }

    /// Takes the key of a member whose certificate a handshake has accepted: it was valid, or the key is known.
    pub fn learn(&self, member: &Peer) {
        locked(&self.keys).insert(member.node.clone(), member.key.to_string());
    }

    /// Forgets the keys of nodes that are no members any more.
    pub fn retain(&self, is_member: impl Fn(&str) -> bool) {
        locked(&self.keys).retain(|name, _| is_member(name));
    }

    /// Writes the file if the keys have changed. Blocks.
    pub fn save(&self) {
        let mut saved = locked(&self.saved);
        let keys = locked(&self.keys).clone();
        if keys == *saved {
            return;
        }
        let text = serde_json::to_vec(&keys).expect("names and keys are valid JSON");
        match files::write_atomic(&self.file, &text, 0o600) {
            Ok(()) => *saved = keys,
            Err(error) => tracing::warn!(error = %Chain(&error), "the members' keys are not saved"),
        }
    }
}

impl KnownKeys for MemberKeys {
    fn knows(&self, peer: &Peer) -> bool {
        locked(&self.keys).get(&peer.node) == Some(&peer.key.to_string())
    }
}
