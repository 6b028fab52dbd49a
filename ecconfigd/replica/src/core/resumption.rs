//! Continues a stream after its connection broke.
//!
//! The sender keeps nothing. It produces the stream again, and leaves out what the receiver has, if the hashes agree.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::peer::Refusal;

/// The beginning of a stream that the receiver has. JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prefix {
    bytes: u64,
    sha256: [u8; 32],
}

/// The bytes of a stream so far.
#[derive(Default)]
pub(crate) struct Position {
    bytes: u64,
    hash: Sha256,
}

impl Position {
    pub(crate) fn advance(&mut self, piece: &[u8]) {
        self.bytes += piece.len() as u64;
        self.hash.update(piece);
    }

    pub(crate) fn prefix(&self) -> Option<Prefix> {
        (self.bytes > 0).then(|| Prefix { bytes: self.bytes, sha256: self.hash.clone().finalize().into() })
    }

    /// For the sender: the part of the next piece that is behind the receiver's prefix.
    pub(crate) fn skip(&mut self, prefix: Option<Prefix>, mut piece: Bytes) -> Result<Bytes, Refusal> {
        let Some(prefix) = prefix.filter(|prefix| self.bytes < prefix.bytes) else { return Ok(piece) };
        let left = usize::try_from(prefix.bytes - self.bytes).unwrap_or(usize::MAX);
        self.advance(&piece.split_to(left.min(piece.len())));
        if self.bytes == prefix.bytes && self.prefix() != Some(prefix) {
            return Err(Refusal::failed("the transfer cannot be resumed: its beginning has changed"));
        }
        Ok(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_beginning_is_skipped() {
        let rest_after = |received: &str| {
            let (mut receiver, mut sender) = (Position::default(), Position::default());
            receiver.advance(received.as_bytes());
            let pieces = ["abc", "def", "g"].map(|piece| sender.skip(receiver.prefix(), piece.into()).ok());
            pieces.into_iter().collect::<Option<Vec<Bytes>>>().map(|pieces| pieces.concat())
        };
        for length in 0..=7 {
            assert_eq!(rest_after(&"abcdefg"[..length]).as_deref(), Some(&b"abcdefg"[length..]));
        }
        assert_eq!(rest_after("aXcd"), None);
    }
}
