//! Identifiers of members, incarnations, terms, table versions and configurations. They are compared and
//! never interpreted.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A member's number. Every node derives it from the name alone, so members need not agree on a numbering.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug)]
#[debug("{self}")]
pub struct MemberId(pub u64);

impl MemberId {
    /// Hashes the name. [`crate::Config::new`] refuses configurations in which two names collide (2⁻⁵⁴ for 32
    /// members).
    pub fn from_name(name: &str) -> Self {
        let digest = Sha256::digest(name.as_bytes());
        Self(digest.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Hashed ids use all 64 bits; small ones only occur in tests.
        if self.0 < 1 << 16 { write!(f, "n{}", self.0) } else { write!(f, "{:016x}", self.0) }
    }
}

/// Number of a daemon process of a member (SWIM's incarnation number). A restart increases it even when the
/// disk was lost: the daemon takes the larger of "stored + 1" and the wall clock in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// A Raft term. The leader's id is part of it, so that two leaders with the same term number (possible only
/// after a majority lost its disks) are never confused.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display, derive_more::Debug,
)]
#[display("{number}@{leader}")]
#[debug("{self}")]
pub struct Term {
    pub number: u64,
    pub leader: MemberId,
}

/// Version of the ownership table. Only the leader of a term creates versions in that term, so equal versions
/// mean equal tables.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display, derive_more::Debug,
)]
#[display("{}.{step}", term.number)]
#[debug("{self}")]
pub struct Version {
    pub term: Term,
    /// Counts within the term; step 0 is the table that the leader inherited.
    pub step: u64,
}

impl Version {
    /// The empty table, before any election.
    pub const ZERO: Self = Self { term: Term { number: 0, leader: MemberId(0) }, step: 0 };
}

impl Default for Version {
    fn default() -> Self {
        Self::ZERO
    }
}

/// Orders the owners of an address, for hooks and the systems that they call. In decimal it is the table's term,
/// followed by ten digits for its step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct FencingNumber(pub u64);

impl FencingNumber {
    const PER_TERM: u64 = 10_000_000_000;

    pub(crate) fn of(version: Version) -> Self {
        Self(version.term.number.saturating_mul(Self::PER_TERM).saturating_add(version.step))
    }

    /// Above all numbers of the cluster's last term, and below those of its next. Members without a quorum have
    /// nothing in common but the wall clock.
    pub(crate) fn without_quorum(term: u64, wall_clock_s: u64) -> Self {
        let half = Self::PER_TERM / 2;
        Self(term.saturating_mul(Self::PER_TERM).saturating_add(half + wall_clock_s.min(half - 1)))
    }
}

/// Identifies a configuration. Revisions are ordered, so that a leader that lags behind never rolls the table
/// back.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, derive_more::Debug)]
#[debug("r{revision}")]
pub struct ConfigId {
    /// Increases with every change. A plain directory has no revisions: there it is 0, and any other content
    /// may replace it.
    pub revision: u64,
    /// The commit (20 bytes, zero-padded), or the hash of a plain directory's effective documents.
    pub commit: [u8; 32],
}

impl ConfigId {
    pub const NONE: Self = Self { revision: 0, commit: [0; 32] };

    /// Whether the leader may adopt this configuration in place of `other`.
    pub fn can_replace(self, other: Self) -> bool {
        self != other && self.revision >= other.revision
    }
}
