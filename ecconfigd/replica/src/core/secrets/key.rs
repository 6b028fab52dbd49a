//! Encrypts values. The key is derived from that of the CA, so it is wherever that is: on voters, and in backups.
//!
//! ```text
//! 0..12   a random nonce
//! 12..    ChaCha20-Poly1305 of the value, with `REPO:NAME@VERSION` as associated data
//! ```

use std::path::Path;

use cluster_api::SecretBytes;
use cluster_api::error::Chain;
use cluster_daemon::identity::{Ca, IdentityError};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

use crate::entry::SecretId;
use crate::error::{Error, Result};

/// Part of the format.
const PURPOSE: &[u8] = b"eccluster secrets 1";

pub(super) struct Key(LessSafeKey);

impl Key {
    /// On a learner, the error sends the client to the next server. Blocks.
    pub(super) fn load(data: &Path) -> Result<Self> {
        let ca = Ca::load(data).map_err(|error| match error {
            IdentityError::Missing { .. } => Error::NotDone("only voters have the key of the secrets".into()),
            error => Error::internal(Chain(&error)),
        })?;
        // Without what another library may write differently.
        let material: Zeroizing<String> =
            Zeroizing::new(ca.key_pem().lines().filter(|line| !line.starts_with('-')).collect());
        let extracted = Salt::new(HKDF_SHA256, PURPOSE).extract(material.as_bytes());
        let key = extracted.expand(&[], &CHACHA20_POLY1305).map_err(Error::internal)?;
        Ok(Self(LessSafeKey::new(UnboundKey::from(key))))
    }

    pub(super) fn seal(&self, id: &SecretId, value: SecretBytes) -> Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(Error::internal)?;
        let mut data = value.0;
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(id.to_string()), &mut data)
            .map_err(Error::internal)?;
        Ok([&nonce[..], &data[..]].concat())
    }

    pub(super) fn open(&self, id: &SecretId, sealed: Vec<u8>) -> Result<SecretBytes> {
        let damaged = || Error::Internal(format!("the secret {id} cannot be decrypted"));
        let mut sealed = Zeroizing::new(sealed);
        let (nonce, data) = sealed.split_first_chunk_mut::<NONCE_LEN>().ok_or_else(damaged)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let value = self.0.open_in_place(nonce, Aad::from(id.to_string()), data).map_err(|_| damaged())?;
        Ok(SecretBytes(value.to_vec()))
    }
}
