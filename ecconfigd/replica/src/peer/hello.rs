//! The handshake at the start of a connection: protocol version, caller, and intended recipient.
//!
//! The format of the hello itself never changes, so that builds of any two versions can report a mismatch to
//! each other.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::Lane;

/// Version of the protocol that follows the hello.
pub const VERSION: u16 = 1;
const MAGIC: &[u8; 6] = b"ECPEER";
/// Limit of a hello; names and ids take a small part of it.
const MAX_HELLO_BYTES: u32 = 16 << 10;

/// Sent by the caller. Serialized as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The caller's member id. Its name is in its certificate.
    pub from: u64,
    /// The member id of the intended recipient. If the recipient has another id, it was set up anew, or the
    /// address belongs to another node now.
    pub to: u64,
    /// What the connection is for.
    pub lane: Lane,
    /// The caller's address, `host:port`. Only a server of 0.6.0 that does not compare histories yet uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The caller's version, for logs.
    pub build: String,
}

/// The response to the hello. Serialized as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HelloResponse {
    /// The reason of a refusal; absent if the caller is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) refused: Option<String>,
    pub(super) build: String,
}

pub(super) fn build() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

/// Writes the version and a JSON message.
pub(super) async fn write<T: Serialize>(
    out: &mut (impl AsyncWrite + Unpin),
    version: u16,
    message: &T,
) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&u32::try_from(json.len()).map_err(io::Error::other)?.to_le_bytes());
    bytes.extend_from_slice(&json);
    out.write_all(&bytes).await?;
    out.flush().await
}

/// Reads the version and the message, which is not parsed because its version may differ.
pub(super) async fn read(input: &mut (impl AsyncRead + Unpin)) -> io::Result<(u16, Vec<u8>)> {
    let mut head = [0; 12];
    input.read_exact(&mut head).await?;
    if head[..6] != *MAGIC {
        return Err(invalid("the other end does not speak the peer protocol"));
    }
    let version = u16::from_le_bytes([head[6], head[7]]);
    let length = u32::from_le_bytes([head[8], head[9], head[10], head[11]]);
    if length > MAX_HELLO_BYTES {
        return Err(invalid(format!("a hello of {length} bytes")));
    }
    let mut message = vec![0; length as usize];
    input.read_exact(&mut message).await?;
    Ok((version, message))
}

/// The refusal of a protocol version that this build does not support.
pub(super) fn unsupported_version(theirs: u16) -> String {
    format!(
        "this node speaks version {VERSION} of the peer protocol, the other end speaks {theirs}: run the same ecconfigd, or a newer one, on both"
    )
}
