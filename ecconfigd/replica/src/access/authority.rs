//! The rotation of the cluster's CA, and the keys of nodes on record.
//!
//! A rotation has three steps, each of which begins with a log entry:
//! 1. The new CA is trusted, and the voters fetch its key (`ca_key.rs`).
//! 2. Once a majority of them has the key, the new CA issues, and the leader encrypts the secrets again.
//! 3. An operator ends the old CA.
//!
//! Invariant: nothing depends on the new key before it survives the loss of any minority. Until then a leader that
//! cannot get the key makes another one.

use std::sync::Arc;

use ec_daemon::identity::{Ca, IdentityError, Peer};
use ec_wire::error::Chain;
use ec_wire::sync::blocking;

use crate::actor::Actor;
use crate::ca_keys::{self, CaKeys};
use crate::core::Core;
use crate::entry::{AuthorityChange, NodeKey, NodeName, Op, RotationRecord, SecretId};
use crate::error::{Error, Result};
use crate::secret_key::Key;
use crate::state::{View, node_key};

/// The values in one log entry, unless a single one is larger.
const RESEAL_BATCH_BYTES: usize = 1 << 20;

#[derive(Clone, Copy)]
pub struct Authority<'a> {
    core: &'a Core,
}

/// What [`Authority::advance`] has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advanced {
    Done,
    /// This server leads, and lacks the key of a new CA that has issued nothing yet.
    LacksNewKey,
}

impl Core {
    pub fn authority(&self) -> Authority<'_> {
        Authority { core: self }
    }
}

impl Authority<'_> {
    /// The state that judges certificates.
    pub fn view(self) -> Arc<View> {
        self.core.view()
    }

    /// This server's keys of the CAs. Blocks.
    pub fn keys(self) -> Result<CaKeys, IdentityError> {
        CaKeys::load(self.core.data_dir(), self.core.view().authority.clone())
    }

    /// The same for a request. Without the keys, the error sends the client to the next server. Blocks.
    pub(crate) fn required_keys(self) -> Result<CaKeys> {
        self.keys().map_err(|error| match error {
            IdentityError::Missing { .. } => {
                Error::NotDone("only voters have the key of the CA and the secrets".into())
            }
            error => Error::NotDone(format!("this voter's copy of the CA's key is damaged: {}", Chain(&error))),
        })
    }

    /// Begins a rotation, unless one is running.
    pub async fn begin(self, actor: &Actor) -> Result<()> {
        self.core.catch_up().await?;
        if self.view().rotation().is_some() {
            return Ok(());
        }
        let (current, next) = self.successor().await?;
        let change = AuthorityChange::Begin { ca: ca_keys::record_of(&current), next: ca_keys::record_of(&next) };
        match self.change(actor, change).await {
            Ok(()) => self.store_next(next).await,
            Err(Error::Exists { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Ends the old CA. The caller has judged whom that cuts off.
    pub async fn finish(self, actor: &Actor, rotation: &RotationRecord, cut_off: Vec<NodeName>) -> Result<()> {
        self.change(actor, AuthorityChange::Finish { next: rotation.next.subject, cut_off }).await
    }

    /// Does this server's part of a running rotation. Idempotent.
    pub async fn advance(self) -> Result<Advanced> {
        let view = self.view();
        let own = view.members.get(self.core.node_name()).filter(|own| own.voter);
        let (Some(rotation), Some(own)) = (view.rotation(), own) else { return Ok(Advanced::Done) };
        let data = self.core.data_dir().to_owned();
        let pem = rotation.next.pem.clone();
        let has_new_key = blocking(move || ca_keys::find(&data, &pem).is_ok()).await.map_err(Error::internal)?;
        if !has_new_key {
            let may_replace = self.core.is_leader() && !rotation.is_renewing;
            return Ok(if may_replace { Advanced::LacksNewKey } else { Advanced::Done });
        }
        // The removal of a voter can complete a majority, too.
        let completes_step = !rotation.is_renewing && rotation.is_held_by_majority(&view.members);
        if !rotation.holders.contains(&own.raft_id) || completes_step {
            let hold = AuthorityChange::Hold { next: rotation.next.subject, raft_id: own.raft_id };
            self.change(&Actor::Server, hold).await?;
        }
        if rotation.is_renewing && !rotation.is_resealed && self.core.is_leader() {
            self.reseal(rotation).await?;
        }
        Ok(Advanced::Done)
    }

    /// Goes on with another new CA, because no voter that answers has the key of the present one.
    pub async fn replace_lost_key(self) -> Result<()> {
        let Some(lost) = self.view().rotation().map(|rotation| rotation.next.subject) else { return Ok(()) };
        let (_, next) = self.successor().await?;
        self.change(&Actor::Server, AuthorityChange::ReplaceNext { lost, next: ca_keys::record_of(&next) }).await?;
        tracing::warn!("no voter that answers has the key of the new CA; the rotation continues with another one");
        self.store_next(next).await
    }

    /// Records that a node which has proven `former` gets a certificate for `new`.
    pub async fn record_renewal(self, node: &NodeName, former: NodeKey, new: NodeKey) -> Result<()> {
        let change = AuthorityChange::KeyRenewed { node: node.clone(), former, new };
        self.core.replicated().propose_simple(&Actor::Server, Op::Authority(change), "node", node.as_str()).await
    }

    /// Whether [`Authority::record_use`] would write something.
    pub fn is_use_unrecorded(self, peer: &Peer) -> bool {
        let view = self.view();
        let fingerprint = peer.fingerprint.to_string();
        let is_issued = || {
            let node = peer.node.parse::<NodeName>().ok().and_then(|name| view.nodes.get(&name));
            node.is_some_and(|node| node.certificates.iter().any(|issued| issued.fingerprint == fingerprint))
        };
        view.is_use_unrecorded(peer) && (view.key_record(peer).is_some() || is_issued())
    }

    /// Records that a node has authenticated with this certificate. Idempotent.
    pub async fn record_use(self, peer: &Peer) -> Result<()> {
        if !self.is_use_unrecorded(peer) {
            return Ok(());
        }
        let node: NodeName = peer.node.parse().map_err(Error::internal)?;
        let change = AuthorityChange::KeyUsed { node, key: node_key(peer), certificate: peer.fingerprint.to_string() };
        self.core.replicated().propose_simple(&Actor::Server, Op::Authority(change), "node", &peer.node).await
    }

    /// The present CA, and a new one to follow it.
    async fn successor(self) -> Result<(Ca, Ca)> {
        let core = self.core.clone();
        let current = blocking(move || core.authority().required_keys()).await.map_err(Error::internal)??.current;
        let next = current.successor().map_err(Error::internal)?;
        Ok((current, next))
    }

    /// Only after its entry was accepted: a request that loses a race must not overwrite the key of the winner.
    async fn store_next(self, next: Ca) -> Result<()> {
        let data = self.core.data_dir().to_owned();
        let stored = blocking(move || ca_keys::store_next(&data, &next)).await.map_err(Error::internal)?;
        stored.map_err(Error::internal)
    }

    /// Encrypts all values with the new key. No value gets the old one meanwhile: see [`AuthorityChange::StoreSecret`].
    async fn reseal(self, rotation: &RotationRecord) -> Result<()> {
        let core = self.core.clone();
        let mut left = blocking(move || core.authority().resealed_values()).await.map_err(Error::internal)??;
        loop {
            let mut values = Vec::new();
            let mut bytes = 0;
            while bytes < RESEAL_BATCH_BYTES
                && let Some(value) = left.pop()
            {
                bytes += value.1.len();
                values.push(value);
            }
            let is_last = left.is_empty();
            self.change(&Actor::Server, AuthorityChange::Reseal { next: rotation.next.subject, values, is_last })
                .await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// The values that have the old key, encrypted with the new one. Blocks.
    fn resealed_values(self) -> Result<Vec<(SecretId, Vec<u8>)>> {
        let keys = self.required_keys()?;
        let old = Key::of(&keys.current)?;
        let new = Key::of(keys.issuing())?;
        let mut values = Vec::new();
        for (id, sealed) in self.core.replicated().state().all_sealed()? {
            if let Some(value) = old.open(&id, &sealed) {
                let sealed = new.seal(&id, &value)?;
                values.push((id, sealed));
            }
        }
        Ok(values)
    }

    async fn change(self, actor: &Actor, change: AuthorityChange) -> Result<()> {
        self.core.replicated().propose_simple(actor, Op::Authority(change), "rotation", "of the CA").await
    }
}
