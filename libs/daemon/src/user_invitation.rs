//! The argument of `eccfg connect`: all that a person's machine needs to find a cluster, to trust it, and to log in.
//!
//! The text form is `ecinvite_`, followed by the unpadded base64url of these lines and of the first four bytes of their
//! SHA-256. That checksum detects a truncated or mistyped invitation.
//!
//! ```text
//! line 1          the version: 1
//! line 2          the fingerprint of the CA
//! line 3          ACCOUNT:SECRET, or nothing for a login through the provider
//! further lines   HOST:PORT#NODE, for each address of a server
//! ```

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ec_wire::ServerUrl;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::identity::Fingerprint;
use crate::invitation::line_of;

/// Begins the text of every invitation.
pub const PREFIX: &str = "ecinvite_";
const VERSION: &str = "1";
const CHECK_BYTES: usize = 4;

pub struct UserInvitation {
    pub ca: Fingerprint,
    /// `None` for a login through the provider.
    pub account: Option<InvitedAccount>,
    pub servers: Vec<ServerUrl>,
}

/// A local account, with the secret that sets its password once.
pub struct InvitedAccount {
    pub name: String,
    pub secret: Zeroizing<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvitationError {
    #[error("this is not an invitation, which begins with {PREFIX}")]
    OtherText,
    #[error("the invitation is truncated or mistyped")]
    Damaged,
    #[error("the invitation was created by a newer version of eccluster")]
    Newer,
}

impl UserInvitation {
    /// Returns the text form, which includes the secret.
    pub fn expose(&self) -> Zeroizing<String> {
        let account = self.account.as_ref().map(|account| format!("{}:{}", account.name, *account.secret));
        let mut lines = Zeroizing::new(vec![VERSION.to_owned(), self.ca.to_string(), account.unwrap_or_default()]);
        lines.extend(self.servers.iter().map(line_of));
        let mut bytes = Zeroizing::new(lines.join("\n").into_bytes());
        let digest = Sha256::digest(bytes.as_slice());
        bytes.extend_from_slice(&digest[..CHECK_BYTES]);
        Zeroizing::new(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes.as_slice())))
    }
}

impl FromStr for UserInvitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let encoded = text.trim().strip_prefix(PREFIX).ok_or(InvitationError::OtherText)?;
        let text = decode(encoded).ok_or(InvitationError::Damaged)?;
        let mut lines = text.lines();
        if lines.next() != Some(VERSION) {
            return Err(InvitationError::Newer);
        }
        let ca = lines.next().unwrap_or_default().parse().map_err(|_| InvitationError::Damaged)?;
        let account = lines.next().and_then(|line| line.split_once(':'));
        let account = account
            .map(|(name, secret)| InvitedAccount { name: name.to_owned(), secret: Zeroizing::new(secret.to_owned()) });
        let servers: Result<_, _> = lines.map(str::parse).collect();
        Ok(Self { ca, account, servers: servers.map_err(|_| InvitationError::Damaged)? })
    }
}

/// Returns the lines, if they match their checksum.
fn decode(encoded: &str) -> Option<Zeroizing<String>> {
    let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(encoded).ok()?);
    let (lines, check) = bytes.split_last_chunk::<CHECK_BYTES>()?;
    if !Sha256::digest(lines).starts_with(check) {
        return None;
    }
    Some(Zeroizing::new(std::str::from_utf8(lines).ok()?.to_owned()))
}
