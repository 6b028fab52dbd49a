//! On whose behalf a write is done.
//!
//! Every write takes an [`Actor`] as an argument. The Committer limits a client to its permissions, and the audit log
//! names it. There is no default: work that is exempt from both has to name [`Actor::Server`].

use std::net::IpAddr;
use std::sync::Arc;

use crate::entry::{ActorRecord, AuditEvent, AuditOutcome};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Actor {
    /// The server's own work, such as a revert or a renewal. It has all permissions, and the audit log has only
    /// reverts.
    Server,
    /// A user, a node, or a machine that has no login yet.
    Client(Arc<ActorRecord>),
}

impl Actor {
    /// An account, with the id of the API token that it has logged in with.
    pub fn user(name: &str, token: Option<&str>, address: IpAddr) -> Self {
        let address = address.to_canonical().to_string();
        Self::Client(Arc::new(ActorRecord { user: name.to_owned(), token: token.map(str::to_owned), address }))
    }

    pub fn node(name: &str, address: IpAddr) -> Self {
        Self::user(&format!("node:{name}"), None, address)
    }

    /// The leader, when it maintains the members of a pool. It has all permissions.
    pub fn pool(name: &str) -> Self {
        Self::Client(Arc::new(ActorRecord { user: format!("pool:{name}"), ..ActorRecord::default() }))
    }

    /// A client without a login, such as a machine that enrols.
    pub fn anonymous(address: IpAddr) -> Self {
        Self::user("", None, address)
    }

    /// `None` for the server.
    pub fn client(&self) -> Option<&ActorRecord> {
        match self {
            Self::Server => None,
            Self::Client(record) => Some(record),
        }
    }

    /// The actor as the audit log names it.
    pub fn record(&self) -> ActorRecord {
        self.client().cloned().unwrap_or_default()
    }

    /// The event for the audit log that this actor has done something.
    pub fn event(&self, action: &str, on: impl Into<String>) -> AuditEvent {
        AuditEvent {
            origin: self.record(),
            action: action.to_owned(),
            on: on.into(),
            result: AuditOutcome::Done,
            detail: String::new(),
            count: 1,
        }
    }
}
