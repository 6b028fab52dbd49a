//! The cluster's CA while and after it is replaced, and the keys by which the servers know the nodes.
//!
//! The order of all variants and fields is the format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{MemberRecord, NodeName, SecretId, SecretRecord};

/// A SHA-256 hash: of a public key, of a certificate, or of the subject by which a CA is known.
pub type Sha256 = [u8; 32];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AuthorityChange {
    /// Begins a rotation, and ends all unused one-time tokens.
    Begin { ca: CaRecord, next: CaRecord },
    /// Replaces a new CA whose key was lost before anything was issued with it.
    ReplaceNext { lost: Sha256, next: CaRecord },
    /// A voter has the key of the new CA on its disk. With a majority of them, the second step begins.
    Hold { next: Sha256, raft_id: u64 },
    /// Replaces values of secrets by those that are encrypted for the new CA.
    Reseal { next: Sha256, values: Vec<(SecretId, Vec<u8>)>, is_last: bool },
    /// Ends the old CA, and all unused one-time tokens. `cut_off` is for the audit log.
    Finish { next: Sha256, cut_off: Vec<NodeName> },
    /// Stores a version of a secret. Refused unless `ca` is the one that issues, whose key outlasts the rotation.
    StoreSecret { ca: Sha256, record: SecretRecord, sealed: Vec<u8> },
    /// A node has proven `former`, and gets a certificate for `new`. After an expiry, both are one key.
    KeyRenewed { node: NodeName, former: NodeKey, new: NodeKey },
    /// A node has used a key. `certificate` is the fingerprint in hex, which has to be on record if the key is not.
    KeyUsed { node: NodeName, key: NodeKey, certificate: String },
}

/// Exists from the first rotation on. Before that, the CA is the one in the servers' files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityRecord {
    /// The old CA while a rotation runs.
    pub ca: CaRecord,
    pub rotation: Option<RotationRecord>,
    /// The subjects of all former CAs.
    pub ended: Vec<Sha256>,
    /// When the last rotation was finished, by the leader's wall clock; 0 before that.
    pub finished_time_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRecord {
    pub subject: Sha256,
    /// The certificate.
    pub pem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationRecord {
    pub next: CaRecord,
    pub began_time_ms: u64,
    /// The Raft ids of the voters that have the new key.
    pub holders: BTreeSet<u64>,
    /// The second step has begun: the new CA issues certificates and encrypts secrets.
    pub is_renewing: bool,
    /// No value of a secret needs the old key any more.
    pub is_resealed: bool,
}

/// A public key with what its certificate says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKey {
    pub hash: Sha256,
    /// The subject of the CA.
    pub issuer: Sha256,
    /// A machine may have two identities under one name: a client's, and that of a server which has joined later.
    pub is_client: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    pub key: NodeKey,
    pub state: KeyState,
    /// The key with which the node has asked for this one.
    pub replaces: Option<Sha256>,
    /// It was certified again after an expiry, and is due to be replaced.
    pub is_reissued: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyState {
    /// Certified, but the answer may not have reached the node's disk.
    Offered,
    Used,
    /// Its successor was used.
    Superseded,
}

/// A certificate or key of a machine that was removed or replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedRecord {
    pub hash: Sha256,
    /// After this time, nothing would accept it anyway.
    pub until_time_ms: u64,
}

impl AuthorityRecord {
    /// The CA that issues certificates and encrypts secrets.
    pub fn issuing(&self) -> &CaRecord {
        match &self.rotation {
            Some(rotation) if rotation.is_renewing => &rotation.next,
            _ => &self.ca,
        }
    }

    /// The CAs that nodes trust, the older one first.
    pub fn trusted(&self) -> impl Iterator<Item = &CaRecord> {
        std::iter::once(&self.ca).chain(self.rotation.as_ref().map(|rotation| &rotation.next))
    }

    /// Their certificates.
    pub fn ca_pem(&self) -> String {
        self.trusted().map(|ca| ca.pem.as_str()).collect()
    }

    /// Whether a rotation is replacing the CA with this subject.
    pub fn is_ending(&self, subject: &Sha256) -> bool {
        self.rotation.is_some() && self.ca.subject == *subject
    }
}

impl RotationRecord {
    /// Whether the new key would survive the loss of any minority of the voters.
    pub fn is_held_by_majority(&self, members: &BTreeMap<NodeName, Arc<MemberRecord>>) -> bool {
        let voters: Vec<u64> = members.values().filter(|member| member.voter).map(|member| member.raft_id).collect();
        let holders = voters.iter().filter(|raft_id| self.holders.contains(raft_id)).count();
        holders > voters.len() / 2
    }
}
