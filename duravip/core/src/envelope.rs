//! The wire format: sender, receiver incarnation, sequence number, and a MAC over all of it.
//!
//! Replay protection needs no clock. A message names the sender's incarnation and sequence number, and the
//! receiver's incarnation: a message to an earlier incarnation of the receiver is rejected. Only a *greeting*
//! is valid for any incarnation; it carries nothing but the sender's incarnation, and the reply to it
//! establishes the association. Within an incarnation, a sliding window of 128 sequence numbers accepts
//! reordered messages and rejects duplicates.
//!
//! ```text
//!  0  u8   version (1)         1  u8   kind: 0 greeting, 1 message, 2 bytes
//!  2  u64  sender             10  u64  its incarnation      18  u64  sequence number, +1 per datagram
//! 26  u64  receiver           34  u64  its incarnation; 0 in a greeting
//! 42  …    postcard of the message; nothing in a greeting; opaque bytes of the daemon (fragments)
//!  …  16   the first half of HMAC-SHA256 over everything before it
//! ```
//! Integers are little-endian.

use std::collections::BTreeMap;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use thiserror::Error;

use crate::ids::{Incarnation, MemberId};
use crate::message::Message;

/// Version of the format.
pub const VERSION: u8 = 1;
const HEADER_BYTES: usize = 42;
const MAC_BYTES: usize = 16;
const GREETING: u8 = 0;
const MESSAGE: u8 = 1;
const BYTES: u8 = 2;
/// Size of the replay window. UDP within one segment reorders only a handful of packets.
const WINDOW: u64 = 128;

/// A shared secret: the cluster key, or one that two nodes derived over TLS.
#[derive(Clone, derive_more::Debug)]
#[debug("Key(…)")]
pub struct Key([u8; 32]);

impl Key {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

#[derive(Debug, Error, PartialEq, Eq)]
pub enum DropReason {
    /// The datagram does not have this format.
    #[error("{0} bytes do not form a message of version {VERSION}")]
    Format(usize),
    /// It is addressed to another member.
    #[error("addressed to {0}")]
    Receiver(MemberId),
    /// The MAC does not match: forged, damaged, or sealed with another key.
    #[error("wrong MAC on a message that claims to come from {0}")]
    BadMac(MemberId),
    /// The sender has a newer incarnation.
    #[error("{0} has a newer incarnation")]
    OldIncarnation(MemberId),
    /// It is addressed to an earlier incarnation of this member.
    #[error("addressed by {0} to an earlier incarnation of this member")]
    EarlierIncarnation(MemberId),
    /// It is addressed to a later incarnation, of a time when this member's clock was ahead.
    #[error("addressed by {0} to a later incarnation of this member")]
    LaterIncarnation(MemberId, Incarnation),
    /// A duplicate, or older than the replay window.
    #[error("duplicate message of {0}")]
    Replayed(MemberId),
    /// The body does not decode as a message of this version.
    #[error("the message of {0} cannot be decoded")]
    Body(MemberId),
}

/// The content of a valid datagram.
#[derive(Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, moved and dropped once")]
pub enum Opened {
    /// The sender has started, or does not know this incarnation. Reply with a greeting.
    Greeting(MemberId),
    /// A message, with the sender and its incarnation.
    Message(MemberId, Incarnation, Message),
    /// Opaque bytes for the daemon, with the sender and its incarnation.
    Bytes(MemberId, Incarnation, Vec<u8>),
}

impl Opened {
    pub fn sender(&self) -> MemberId {
        match self {
            Self::Greeting(from) | Self::Message(from, ..) | Self::Bytes(from, ..) => *from,
        }
    }
}

/// One member's side of its associations with all others.
#[derive(Debug, Clone)]
pub struct Envelope {
    me: MemberId,
    incarnation: Incarnation,
    key: Key,
    /// Pairwise keys; each replaces the common key for that member.
    pairwise_keys: BTreeMap<MemberId, Key>,
    next: u64,
    peers: BTreeMap<MemberId, Peer>,
}

#[derive(Debug, Clone, Default)]
struct Peer {
    incarnation: Incarnation,
    newest: u64,
    /// The replay window: bit n stands for the sequence number `newest - n`.
    seen: u128,
}

impl Envelope {
    pub fn new(me: MemberId, incarnation: Incarnation, key: Key) -> Self {
        Self { me, incarnation, key, pairwise_keys: BTreeMap::new(), next: 1, peers: BTreeMap::new() }
    }

    /// Uses a pairwise key with this member from now on.
    pub fn set_key(&mut self, member: MemberId, key: Key) {
        self.pairwise_keys.insert(member, key);
    }

    /// Whether a key was derived for this member.
    pub fn has_key(&self, member: MemberId) -> bool {
        self.pairwise_keys.contains_key(&member)
    }

    /// Continues with a higher incarnation number.
    pub fn set_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
    }

    /// The newest incarnation received from a member.
    pub fn incarnation_of(&self, member: MemberId) -> Option<Incarnation> {
        self.peers.get(&member).map(|peer| peer.incarnation)
    }

    /// Builds a greeting, for a member that has sent nothing yet or does not know this incarnation.
    pub fn greet(&mut self, to: MemberId) -> Vec<u8> {
        self.write(GREETING, to, Incarnation(0), &[])
    }

    /// Seals a message; `None` if the receiver's incarnation is unknown, and it must be greeted first.
    pub fn seal(&mut self, to: MemberId, message: &Message) -> Option<Vec<u8>> {
        let incarnation = self.peers.get(&to)?.incarnation;
        let body = postcard::to_vec(message).ok()?;
        Some(self.write(MESSAGE, to, incarnation, &body))
    }

    /// Seals opaque bytes; `None` as for [`Envelope::seal`].
    pub fn seal_bytes(&mut self, to: MemberId, bytes: &[u8]) -> Option<Vec<u8>> {
        let incarnation = self.peers.get(&to)?.incarnation;
        Some(self.write(BYTES, to, incarnation, bytes))
    }

    /// Seals the last message of this incarnation, to be sent by the guard after the process has ended. It
    /// has the highest sequence number, so everything that the incarnation sent before and that arrives later
    /// is rejected.
    pub fn seal_last(&self, to: MemberId, message: &Message) -> Option<Vec<u8>> {
        let mut last = Self { next: u64::MAX, ..self.clone() };
        let incarnation = self.peers.get(&to)?.incarnation;
        Some(last.write(MESSAGE, to, incarnation, &postcard::to_vec(message).ok()?))
    }

    /// Opens a datagram: rejects whatever is not authentic, new, and addressed to this incarnation.
    pub fn open(&mut self, bytes: &[u8]) -> Result<Opened, DropReason> {
        let fields = Fields::read(bytes).ok_or(DropReason::Format(bytes.len()))?;
        if fields.to != self.me {
            return Err(DropReason::Receiver(fields.to));
        }
        let signed = &bytes[..bytes.len() - MAC_BYTES];
        let authentic = self.mac(fields.from, signed).verify_truncated_left(&bytes[bytes.len() - MAC_BYTES..]).is_ok();
        if !authentic {
            return Err(DropReason::BadMac(fields.from));
        }
        let greeting = fields.kind == GREETING;
        if !greeting && fields.to_incarnation > self.incarnation {
            return Err(DropReason::LaterIncarnation(fields.from, fields.to_incarnation));
        }
        if !greeting && fields.to_incarnation != self.incarnation {
            return Err(DropReason::EarlierIncarnation(fields.from));
        }
        self.admit(fields.from, fields.from_incarnation, fields.sequence)?;
        if greeting {
            return Ok(Opened::Greeting(fields.from));
        }
        let body = &signed[HEADER_BYTES..];
        if fields.kind == BYTES {
            return Ok(Opened::Bytes(fields.from, fields.from_incarnation, body.to_vec()));
        }
        let message = postcard::from_bytes(body).map_err(|_| DropReason::Body(fields.from))?;
        Ok(Opened::Message(fields.from, fields.from_incarnation, message))
    }

    fn write(&mut self, kind: u8, to: MemberId, to_incarnation: Incarnation, body: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len() + MAC_BYTES);
        bytes.extend([VERSION, kind]);
        for number in [self.me.0, self.incarnation.0, self.next, to.0, to_incarnation.0] {
            bytes.extend(number.to_le_bytes());
        }
        self.next = self.next.saturating_add(1);
        bytes.extend(body);
        let mac = self.mac(to, &bytes).finalize().into_bytes();
        bytes.extend(&mac[..MAC_BYTES]);
        bytes
    }

    fn mac(&self, other: MemberId, bytes: &[u8]) -> Hmac<Sha256> {
        let key = self.pairwise_keys.get(&other).unwrap_or(&self.key);
        let mut mac = Hmac::<Sha256>::new_from_slice(&key.0).expect("HMAC takes keys of any length");
        mac.update(bytes);
        mac
    }

    fn admit(&mut self, from: MemberId, incarnation: Incarnation, sequence: u64) -> Result<(), DropReason> {
        let peer = self.peers.entry(from).or_default();
        if incarnation < peer.incarnation {
            return Err(DropReason::OldIncarnation(from));
        }
        if incarnation > peer.incarnation {
            *peer = Peer { incarnation, newest: 0, seen: 0 };
        }
        if sequence > peer.newest {
            let ahead = sequence - peer.newest;
            peer.seen = if ahead >= WINDOW { 0 } else { peer.seen << ahead };
            peer.newest = sequence;
        }
        let behind = peer.newest - sequence;
        if behind >= WINDOW || peer.seen >> behind & 1 == 1 {
            return Err(DropReason::Replayed(from));
        }
        peer.seen |= 1 << behind;
        Ok(())
    }
}

struct Fields {
    kind: u8,
    from: MemberId,
    from_incarnation: Incarnation,
    sequence: u64,
    to: MemberId,
    to_incarnation: Incarnation,
}

impl Fields {
    fn read(bytes: &[u8]) -> Option<Self> {
        let valid = bytes.len() >= HEADER_BYTES + MAC_BYTES && bytes[0] == VERSION && bytes[1] <= BYTES;
        let number = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        valid.then_some(())?;
        Some(Self {
            kind: bytes[1],
            from: MemberId(number(2)?),
            from_incarnation: Incarnation(number(10)?),
            sequence: number(18)?,
            to: MemberId(number(26)?),
            to_incarnation: Incarnation(number(34)?),
        })
    }
}
