//! Nodes, their one-time tokens and certificates.

use std::sync::Arc;

use crate::access::join_tokens::JoinTokens;
use crate::actor::Actor;
use crate::core::Core;
use crate::core::options::RegisterNode;
use crate::core::replicated::Replicated;
use crate::entry::{
    AddressRecord, CertificateRecord, EnrolmentRecord, NodeName, NodeRecord, NodeTokenRecord, Op, RepoName, TrustChange,
};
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
        JoinTokens { replicated: self.replicated }.get(id).map(|token| token.map(|token| token.record))
    }

    /// Registers a node and consumes its one-time token, atomically.
    pub async fn register(self, actor: &Actor, node: RegisterNode) -> Result<NodeRecord> {
        let name = node.record.name.clone();
        self.replicated
            .propose_simple(actor, Op::RegisterNode { record: node.record, token: node.token }, "node", name.as_str())
            .await?;
        Ok(self.get(&name)?.as_ref().clone())
    }

    /// Registers a client and consumes its one-time token. Earlier certificates of its name end.
    pub async fn enrol(self, actor: &Actor, record: NodeRecord, enrolment: EnrolmentRecord) -> Result<()> {
        let name = record.name.clone();
        self.change_trust(actor, &name, TrustChange::Enrol { record, enrolment }).await
    }

    /// Makes a node belong to another subcluster. Its entry in `cluster.toml` has to follow.
    pub(crate) async fn move_to(self, actor: &Actor, node: &NodeName, to: &RepoName) -> Result<()> {
        let op = Op::MoveNode { node: node.clone(), to: to.clone() };
        self.replicated.propose_simple(actor, op, "node", node.as_str()).await
    }

    /// How a node was admitted. `None` for the first server, and for nodes from before cluster version 3.
    pub fn enrolment(self, node: &NodeName) -> Result<Option<EnrolmentRecord>> {
        Ok(self.replicated.state().enrolment(node)?)
    }

    /// Records how a server was admitted.
    pub async fn record_join(self, actor: &Actor, node: &NodeName, enrolment: EnrolmentRecord) -> Result<()> {
        self.change_trust(actor, node, TrustChange::Joined { node: node.clone(), enrolment }).await
    }

    /// The names in a server's certificate, as far as they are on record.
    pub fn server_names(self, node: &NodeName) -> Result<Vec<String>> {
        Ok(self.replicated.state().server_names(node)?)
    }

    /// Records them if they have changed.
    pub async fn record_server_names(self, actor: &Actor, node: &NodeName, names: Vec<String>) -> Result<()> {
        if self.server_names(node)? == names {
            return Ok(());
        }
        self.change_trust(actor, node, TrustChange::ServerNames { node: node.clone(), names }).await
    }

    /// The address that was last set for a node in `cluster.toml`. `None` if none was since cluster version 3.
    pub fn last_address(self, node: &NodeName) -> Result<Option<AddressRecord>> {
        Ok(self.replicated.state().addresses(node)?.pop())
    }

    async fn change_trust(self, actor: &Actor, node: &NodeName, change: TrustChange) -> Result<()> {
        self.replicated.propose_simple(actor, Op::Trust(change), "node", node.as_str()).await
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
