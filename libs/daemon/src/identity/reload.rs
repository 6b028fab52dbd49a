//! Identities that are replaced at run time: each new handshake, as server or client, uses the current one.
//!
//! The directory is polled by its path. A watch of the kernel would stay with a directory that was moved away, and
//! would miss the exchange of a symbolic link on the way to it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use ec_wire::timestamps;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::chains::name_bytes;
use super::trusted::Refusals;
use super::{Identity, IdentityError, Peer, Trusted};
use ec_wire::authority::Trust;
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};

/// How often the directory is read. For so long, a program still accepts a machine that its node refuses.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The identity of this node; it is reloaded when the files in its directory change.
pub struct ReloadingIdentity {
    dir: PathBuf,
    current: ArcSwap<Identity>,
    refused: ArcSwap<Refusals>,
    changed: watch::Sender<u64>,
    /// Of two concurrent reloads, the one that has read the older files could be the last to end.
    reloading: Mutex<()>,
}

impl ReloadingIdentity {
    /// Loads the identity of a directory.
    pub fn load(dir: impl Into<PathBuf>) -> Result<Arc<Self>, IdentityError> {
        let dir = dir.into();
        let (identity, refusals) = read(&dir)?;
        let current = ArcSwap::from_pointee(identity);
        let refused = ArcSwap::from_pointee(refusals);
        Ok(Arc::new(Self { dir, current, refused, changed: watch::Sender::new(0), reloading: Mutex::new(()) }))
    }

    pub fn current(&self) -> Arc<Identity> {
        self.current.load_full()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The number of replacements, for waiting for the next one.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Loads the directory again; true if the identity has changed. On an error the current one remains in
    /// use.
    pub fn reload(&self) -> Result<bool, IdentityError> {
        let _reloading = locked(&self.reloading);
        let (loaded, refused) = read(&self.dir)?;
        let current = self.current();
        let is_same = loaded.cert_pem() == current.cert_pem() && loaded.ca_pem() == current.ca_pem();
        if is_same && refused == **self.refused.load() {
            return Ok(false);
        }
        if loaded.peer().cluster_id != current.peer().cluster_id || loaded.node() != current.node() {
            let what = self.dir.display().to_string();
            return Err(IdentityError::invalid(what, "it now has the identity of another node or cluster"));
        }
        if !is_same {
            self.current.store(Arc::new(loaded));
        }
        self.refused.store(Arc::new(refused));
        self.changed.send_modify(|count| *count += 1);
        Ok(true)
    }

    /// Stores a renewed identity and uses it from now on.
    pub fn replace(&self, identity: &Identity) -> Result<(), IdentityError> {
        identity.store(&self.dir)?;
        self.reload().map(drop)
    }

    /// What this node trusts and refuses at present.
    pub fn trusted(&self) -> Trusted {
        Trusted { cas: self.current().ca_fingerprints().collect(), refusals: self.refused.load_full().as_ref().clone() }
    }

    /// Stores what the servers have said about CAs and removed machines, and uses it from now on. Blocks.
    pub fn adopt(&self, trust: &Trust) -> Result<(), IdentityError> {
        let wanted = Trusted::of(trust);
        let present = self.trusted();
        if wanted.refusals != present.refusals {
            wanted.refusals.write(&self.dir)?;
        }
        if wanted.cas != present.cas {
            Identity::store_cas(&self.dir, &trust.ca_pem)?;
        }
        self.reload().map(drop)
    }

    /// Whether the servers have removed or replaced the machine of a certificate. A machine never refuses itself: its
    /// own server tells it why it was removed.
    pub(super) fn knows_as_removed(&self, peer: &Peer) -> bool {
        self.refused.load().is_removed(peer) && !self.is_own(peer)
    }

    /// Whether a daemon refuses a certificate: of a removed machine, or of an ending CA without a key on record.
    pub(super) fn refuses(&self, peer: &Peer) -> bool {
        self.knows_as_removed(peer) || (self.refused.load().may_be_forged(peer) && !self.is_own(peer))
    }

    fn is_own(&self, peer: &Peer) -> bool {
        peer.key == self.current.load().peer().key
    }

    /// Returns once a new connection of this peer would be refused, because its machine was removed or its CA has
    /// ended. A daemon closes the peer's open connections then.
    pub async fn until_distrusted(&self, peer: &Peer) {
        let mut changes = self.changes();
        while !self.refuses(peer) && self.current().trusts_issuer_of(peer) {
            // The sender is a field of `self`, so this cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// Returns once a CA that `former` trusts is no longer trusted.
    pub(crate) async fn until_ca_ends(&self, former: &Identity) {
        let mut changes = self.changes();
        while self.current().trusts_all_cas_of(former) {
            // The sender is a field of `self`, so this cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// Reloads every second, until `stop`. While the directory has no usable identity, the current one remains in use.
    pub async fn watch(self: Arc<Self>, stop: CancellationToken) {
        let mut last_failure = None;
        while stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            let identity = self.clone();
            let Some(Ok(reloaded)) = stop.run_until_cancelled(blocking(move || identity.reload())).await else {
                continue;
            };
            let dir = self.dir.display();
            let failure = reloaded.as_ref().err().map(|error| Chain(error).to_string());
            if let Some(error) = failure.as_ref().filter(|_| failure != last_failure) {
                tracing::warn!(%dir, %error, "cannot reload the identity");
            }
            if matches!(reloaded, Ok(true)) {
                tracing::info!(%dir, until = %timestamps::certificate_date(self.current().peer().not_after), "certificate reloaded");
            }
            last_failure = failure;
        }
    }
}

/// Reads an identity with its refusals. A directory that is absent for a moment must not count as one without refusals.
fn read(dir: &Path) -> Result<(Identity, Refusals), IdentityError> {
    loop {
        let refusals = Refusals::read(dir)?;
        let identity = Identity::load(dir)?;
        if Refusals::read(dir)? == refusals {
            return Ok((identity, refusals));
        }
    }
}

impl std::fmt::Debug for ReloadingIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReloadingIdentity").field("dir", &self.dir).field("peer", self.current().peer()).finish()
    }
}

impl ResolvesServerCert for ReloadingIdentity {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load().certified_key_for(&name_bytes(hello.certificate_authorities())))
    }
}

impl ResolvesClientCert for ReloadingIdentity {
    fn resolve(&self, hints: &[&[u8]], _schemes: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load().certified_key_for(hints))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
