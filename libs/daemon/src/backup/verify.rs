//! Proves that a backup can be read whole.
//!
//! The server compares every pack with its checksum while it writes the backup, and the encryption
//! authenticates every byte since. So a file that decrypts to its end, with all parts that a restore needs,
//! has what the server had.

use std::io::{self, Read};

use super::{About, BackupError, BackupReader, Decryption, Part};
use crate::identity::Ca;
use ec_wire::error::Chain;

/// A certificate or a key has a few kilobytes.
const PEM_LIMIT_BYTES: u64 = 1 << 20;

/// What a complete backup has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    pub about: About,
    pub packs: u64,
    /// The size of state, audit log and packs.
    pub bytes: u64,
}

/// Reads a backup to its end. Blocks.
pub fn verify(input: impl Read, decryption: &Decryption) -> Result<Verified, BackupError> {
    let mut backup = BackupReader::open(input, decryption)?;
    let (mut about, mut certificate, mut has_ca, mut state_bytes) = (None, Vec::new(), false, 0);
    let (mut packs, mut other_bytes) = (0, 0);
    while let Some(part) = backup.next_part()? {
        match part {
            Part::About(found) => about = Some(found),
            Part::CaCertificate => certificate = backup.content(PEM_LIMIT_BYTES)?,
            Part::CaKey => {
                let key = zeroize::Zeroizing::new(backup.content(PEM_LIMIT_BYTES)?);
                let text = String::from_utf8_lossy;
                let ca = Ca::from_pem(&text(&certificate), &zeroize::Zeroizing::new(text(&key).into_owned()));
                ca.map_err(|error| BackupError::Damaged(Chain(&error).to_string()))?;
                has_ca = true;
            }
            Part::State => state_bytes = io::copy(&mut backup, &mut io::sink())?,
            Part::Entries => other_bytes += io::copy(&mut backup, &mut io::sink())?,
            Part::Audit { first, bytes } => {
                if io::copy(&mut backup, &mut io::sink())? != bytes {
                    return Err(BackupError::Damaged(format!("the audit log from entry {first} has another length")));
                }
                other_bytes += bytes;
            }
            Part::Pack { repo, id, bytes } => {
                if io::copy(&mut backup, &mut io::sink())? != bytes {
                    return Err(BackupError::Damaged(format!("the pack {id} of {repo} has another length")));
                }
                (packs, other_bytes) = (packs + 1, other_bytes + bytes);
            }
        }
    }
    match about {
        Some(about) if has_ca && state_bytes > 0 => Ok(Verified { about, packs, bytes: state_bytes + other_bytes }),
        _ => Err(BackupError::Damaged("it lacks the state or the CA".into())),
    }
}
