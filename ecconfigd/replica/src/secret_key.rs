//! Encrypts the values of secrets. The key is derived from that of a CA, so it is wherever that is: on voters, and in
//! backups. It is replaced together with the CA.
//!
//! ```text
//! 0..12   a random nonce
//! 12..    ChaCha20-Poly1305 of the value, with `REPO:NAME@VERSION` as associated data
//! ```

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use ec_daemon::identity::Ca;
use ec_wire::SecretBytes;
use zeroize::Zeroizing;

use crate::entry::SecretId;
use crate::error::{Error, Result};

/// Part of the format.
const PURPOSE: &[u8] = b"eccluster secrets 1";

pub struct Key(LessSafeKey);

impl Key {
    pub fn of(ca: &Ca) -> Result<Self> {
        // Without what another library may write differently.
        let material: Zeroizing<String> =
            Zeroizing::new(ca.key_pem().lines().filter(|line| !line.starts_with('-')).collect());
        let extracted = Salt::new(HKDF_SHA256, PURPOSE).extract(material.as_bytes());
        let key = extracted.expand(&[], &CHACHA20_POLY1305).map_err(|error| Error::Internal(error.to_string()))?;
        Ok(Self(LessSafeKey::new(UnboundKey::from(key))))
    }

    pub(crate) fn seal(&self, id: &SecretId, value: &SecretBytes) -> Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(|error| Error::Internal(error.to_string()))?;
        let mut data = value.0.clone();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(id.to_string()), &mut data)
            .map_err(|error| Error::Internal(error.to_string()))?;
        Ok([&nonce[..], &data[..]].concat())
    }

    /// `None` if another key has encrypted the value, or if it is damaged.
    pub(crate) fn open(&self, id: &SecretId, sealed: &[u8]) -> Option<SecretBytes> {
        let mut sealed = Zeroizing::new(sealed.to_vec());
        let (nonce, data) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let value = self.0.open_in_place(nonce, Aad::from(id.to_string()), data).ok()?;
        Some(SecretBytes(value.to_vec()))
    }
}
