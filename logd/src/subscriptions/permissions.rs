//! Which nodes may read and change this node's subscribers, according to `logd.toml`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use config_documents::schema::logd::{Logd, MASTER};

use crate::wire::PeerIdentity;

/// An authenticated client of the log service.
#[derive(Debug)]
pub struct Caller {
    pub node: String,
    pub identity: PeerIdentity,
}

#[derive(Debug)]
pub struct Permissions {
    /// This node.
    node: String,
    conf: ArcSwap<Logd>,
    configured: AtomicBool,
}

impl Permissions {
    pub fn new(node: &str) -> Self {
        Self { node: node.into(), conf: ArcSwap::default(), configured: AtomicBool::new(false) }
    }

    pub fn configure(&self, conf: &Logd) {
        self.conf.store(Arc::new(conf.clone()));
        self.configured.store(true, Ordering::Release);
    }

    /// False until the first configuration is applied.
    pub fn is_configured(&self) -> bool {
        self.configured.load(Ordering::Acquire)
    }

    /// The configuration in use.
    pub fn conf(&self) -> Arc<Logd> {
        self.conf.load_full()
    }

    /// True for a node that aggregates logs.
    pub fn is_manager(&self, node: &str) -> bool {
        self.conf.load().managers.contains_key(node)
    }

    /// A manager reads as its own subscriber or as `master`, unless it is configured not to pull from this
    /// node.
    pub fn may_read(&self, caller: &Caller, subscriber: &str) -> bool {
        let conf = self.conf.load();
        let Some(manager) = conf.managers.get(&caller.node) else { return false };
        let special = manager.nodes.get(&self.node);
        let own = special.and_then(|special| special.subscriber.as_ref()).unwrap_or(&manager.subscriber);
        special.is_none_or(|special| special.pull) && (own == subscriber || subscriber == MASTER)
    }

    /// Managers, voters and this node itself may add and remove subscribers.
    pub fn may_change_subscribers(&self, caller: &Caller) -> bool {
        let trusted = matches!(caller.identity, PeerIdentity::Node { voter: true, .. } | PeerIdentity::Member);
        self.is_manager(&caller.node) || trusted || caller.node == self.node
    }

    /// The sink that reads a log as this subscriber.
    pub fn sink_of(&self, log: &str, subscriber: &str) -> Option<String> {
        let conf = self.conf.load();
        let mut sinks = conf.sinks.iter();
        let found = sinks.find(|(_, sink)| sink.subscriber == subscriber && sink.accepts(log));
        found.map(|(name, _)| name.clone())
    }
}
