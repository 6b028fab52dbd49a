//! Nodes, their one-time tokens and certificates.

use std::sync::Arc;

use super::Core;
use super::options::RegisterNode;
use super::replicated::Replicated;
use crate::actor::Actor;
use crate::entry::{CertificateRecord, NodeName, NodeRecord, NodeTokenRecord, Op};
use crate::error::{Error, Result};

/// The records of all nodes, and the tokens that admit new ones.
#[derive(Clone, Copy)]
pub struct Nodes<'a> {
    replicated: Replicated<'a>,
}

impl Core {
    pub fn nodes(&self) -> Nodes<'_> {
        Nodes { replicated: self.replicated() }
    }
}

impl Nodes<'_> {
    /// An unexpired and unused one-time token by its public part.
    pub fn token(self, id: &str) -> Result<Option<NodeTokenRecord>> {
        let now = self.replicated.clock_ms();
        Ok(self.replicated.state().node_token(id)?.filter(|token| token.expires_clock_ms > now))
    }

    /// Creates a one-time token; its subcluster must exist.
    pub async fn put_token(self, actor: &Actor, token: NodeTokenRecord) -> Result<()> {
        let subcluster = token.subcluster.to_string();
        self.replicated.propose_simple(actor, Op::PutNodeToken(token), "subcluster", &subcluster).await
    }

    /// Registers a node and consumes its one-time token, atomically.
    pub async fn register(self, actor: &Actor, node: RegisterNode) -> Result<NodeRecord> {
        let name = node.record.name.clone();
        self.replicated
            .propose_simple(actor, Op::RegisterNode { record: node.record, token: node.token }, "node", name.as_str())
            .await?;
        Ok(self.get(&name)?.as_ref().clone())
    }

    /// Records a certificate; the newest four per node are kept.
    pub async fn certificate_issued(
        self,
        actor: &Actor,
        node: &NodeName,
        certificate: CertificateRecord,
    ) -> Result<()> {
        self.replicated
            .propose_simple(actor, Op::AddCertificate { node: node.clone(), certificate }, "node", node.as_str())
            .await
    }

    pub fn get(self, node: &NodeName) -> Result<Arc<NodeRecord>> {
        self.replicated.view().nodes.get(node).cloned().ok_or_else(|| Error::no_node(node))
    }

    /// All nodes by name.
    pub fn all(self) -> Vec<Arc<NodeRecord>> {
        self.replicated.view().nodes.values().cloned().collect()
    }
}
