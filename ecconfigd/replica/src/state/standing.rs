//! What the replicated state says about a certificate that TLS has verified.
//!
//! Invariant: a holder of the old CA's key can write anything into a certificate, except a public key whose private
//! key it lacks. So during a rotation only the key of an old certificate counts.

use ec_daemon::identity::Peer;
use ec_wire::NodeRole;

use super::View;
use crate::entry::{
    CertificateRecord, KeyRecord, KeyState, NodeKey, NodeKind, NodeName, NodeRecord, RotationRecord, Sha256,
};

/// The key of a certificate, as it is recorded.
pub fn node_key(peer: &Peer) -> NodeKey {
    NodeKey { hash: peer.key.0, issuer: peer.issuer.0, is_client: peer.role == NodeRole::Client }
}

impl View {
    pub fn rotation(&self) -> Option<&RotationRecord> {
        self.authority.as_ref()?.rotation.as_ref()
    }

    /// Whether a rotation is replacing the CA with this subject.
    pub fn is_ca_ending(&self, subject: &Sha256) -> bool {
        self.authority.as_ref().is_some_and(|authority| authority.is_ending(subject))
    }

    pub fn has_ca_ended(&self, subject: &Sha256) -> bool {
        self.authority.as_ref().is_some_and(|authority| authority.ended.contains(subject))
    }

    pub fn keys_of(&self, node: &NodeName) -> &[KeyRecord] {
        self.keys.get(node).map_or(&[], |records| records)
    }

    /// The record of a certificate's key, if that key was certified for this node and for such a role.
    pub fn key_record(&self, peer: &Peer) -> Option<&KeyRecord> {
        let key = node_key(peer);
        let records = self.keys_of(&peer.node.parse().ok()?);
        records.iter().find(|record| record.key.hash == key.hash && record.key.is_client == key.is_client)
    }

    /// Whether the node's present key is that of the certificate. The newest certificate on record vouches for a key
    /// that has no record of its own yet.
    pub fn has_present_key(&self, peer: &Peer) -> bool {
        if let Some(record) = self.key_record(peer) {
            return record.state != KeyState::Superseded;
        }
        let node = peer.node.parse::<NodeName>().ok().and_then(|name| self.nodes.get(&name));
        let newest = node.and_then(|node| node.certificates.last());
        newest.is_some_and(|newest| newest.fingerprint == peer.fingerprint.to_string())
    }

    /// Whether the node has used a newer key than that of the certificate.
    pub fn is_superseded(&self, peer: &Peer) -> bool {
        self.key_record(peer).is_some_and(|record| record.state == KeyState::Superseded)
    }

    /// Whether the certificate or its key is of a machine that was removed or replaced.
    pub fn is_refused(&self, peer: &Peer) -> bool {
        self.refused.iter().any(|refused| refused.hash == peer.fingerprint.0 || refused.hash == peer.key.0)
    }

    /// Whether the certificate's CA still vouches for it.
    pub fn believes_issuer(&self, peer: &Peer) -> bool {
        let issuer = &peer.issuer.0;
        !self.has_ca_ended(issuer) && (!self.is_ca_ending(issuer) || self.has_present_key(peer))
    }

    /// Whether the use of this certificate would change the records.
    pub fn is_use_unrecorded(&self, peer: &Peer) -> bool {
        match self.key_record(peer) {
            Some(record) => record.state == KeyState::Offered,
            None => !self.is_ca_ending(&peer.issuer.0),
        }
    }

    /// Whether the node has to renew this certificate before it is due.
    pub fn needs_new_key(&self, peer: &Peer) -> bool {
        let record = self.key_record(peer);
        let issuer = record.map_or(peer.issuer.0, |record| record.key.issuer);
        let is_renewing = self.rotation().is_some_and(|rotation| rotation.is_renewing);
        let node = peer.node.parse::<NodeName>().ok().and_then(|name| self.nodes.get(&name));
        let has_moved = node.is_some_and(|node| node.subcluster.as_str() != peer.subcluster);
        has_moved || (is_renewing && self.is_ca_ending(&issuer)) || record.is_some_and(|record| record.is_reissued)
    }

    /// Whether the end of a CA, by a rotation or a restore, has left a node without a certificate.
    pub fn is_cut_off(&self, node: &NodeRecord) -> bool {
        let Some(newest) = node.certificates.last() else { return false };
        if newest.not_after_time_ms == CertificateRecord::ENDED_WITH_CA {
            return true;
        }
        let rotated_ms = self.authority.as_ref().map_or(0, |authority| authority.finished_time_ms);
        let keys = self.keys_of(&node.name);
        newest.issued_time_ms < rotated_ms && keys.iter().all(|record| self.has_ca_ended(&record.key.issuer))
    }

    /// Whether a node will work without the old CA: it has used a key of the new one, and as a voter has its key.
    pub fn has_new_ca(&self, node: &NodeRecord, rotation: &RotationRecord) -> bool {
        let counts = |record: &KeyRecord| {
            let fits_role = node.kind == NodeKind::Client || !record.key.is_client;
            fits_role && record.state == KeyState::Used && record.key.issuer == rotation.next.subject
        };
        let member = self.members.get(&node.name);
        let lacks_ca_key = member.is_some_and(|member| member.voter && !rotation.holders.contains(&member.raft_id));
        !lacks_ca_key && self.keys_of(&node.name).iter().any(counts)
    }
}
