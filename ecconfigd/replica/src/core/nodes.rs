//! Nodes, their one-time tokens, certificates and reports.

use std::sync::Arc;

use crate::actor::Actor;
use cluster::sync::locked;

use super::options::RegisterNode;
use super::{Core, reports, stopping};
use crate::entry::{CertificateRecord, NodeName, NodeRecord, NodeTokenRecord, Op, Outcome, ReportRecord};
use crate::error::{Error, Result};

impl Core {
    /// An unexpired and unused one-time token by its public part.
    pub fn node_token(&self, id: &str) -> Result<Option<NodeTokenRecord>> {
        let now = self.clock_ms();
        Ok(self.inner.proposer.state.node_token(id)?.filter(|token| token.expires_clock_ms > now))
    }

    /// Creates a one-time token; its subcluster must exist.
    pub async fn put_node_token(&self, actor: &Actor, token: NodeTokenRecord) -> Result<()> {
        let subcluster = token.subcluster.to_string();
        self.propose_simple(actor, Op::PutNodeToken(token), "subcluster", &subcluster).await
    }

    /// Registers a node and consumes its one-time token, atomically.
    pub async fn register_node(&self, actor: &Actor, node: RegisterNode) -> Result<NodeRecord> {
        let name = node.record.name.clone();
        self.propose_simple(actor, Op::RegisterNode { record: node.record, token: node.token }, "node", name.as_str())
            .await?;
        Ok(self.node(&name)?.as_ref().clone())
    }

    /// Records a certificate; the newest four per node are kept.
    pub async fn certificate_issued(
        &self,
        actor: &Actor,
        node: &NodeName,
        certificate: CertificateRecord,
    ) -> Result<()> {
        self.propose_simple(actor, Op::AddCertificate { node: node.clone(), certificate }, "node", node.as_str()).await
    }

    pub fn node(&self, node: &NodeName) -> Result<Arc<NodeRecord>> {
        self.view().nodes.get(node).cloned().ok_or_else(|| Error::no_node(node))
    }

    /// All nodes by name.
    pub fn nodes(&self) -> Vec<Arc<NodeRecord>> {
        self.view().nodes.values().cloned().collect()
    }

    /// Stores a program's newest report. Queued reports share a log entry; returns after it was applied.
    ///
    /// It has no actor: the entry is the server's, and the audit log has no reports.
    pub async fn report(&self, report: ReportRecord) -> Result<()> {
        let limit = reports::MAX_REPORT_BYTES;
        if report.json.len() > limit {
            return Err(Error::TooLarge { what: "the report".into(), limit_bytes: limit as u64 });
        }
        self.ensure_writable()?;
        let node = report.node.clone();
        match self.collect_reports(vec![report], false).await?.pop() {
            Some(Outcome::Done) => Ok(()),
            Some(Outcome::NotFound) => Err(Error::no_node(&node)),
            Some(Outcome::Refused(why)) => Err(Error::Invalid(why)),
            other => Err(Error::Internal(format!("unexpected outcome for a report: {other:?}"))),
        }
    }

    /// Stores reports together with others that arrive at the same time. Forwarded ones are stored only if
    /// this server leads.
    pub(super) async fn collect_reports(&self, reports: Vec<ReportRecord>, forwarded: bool) -> Result<Vec<Outcome>> {
        let reporter = locked(&self.inner.reporter).clone().ok_or_else(stopping)?;
        let answered = reports.into_iter().map(|report| reporter.submit(report, forwarded));
        let answered: Vec<_> = answered.collect::<Result<_>>()?;
        drop(reporter);
        let mut outcomes = Vec::with_capacity(answered.len());
        for answer in answered {
            outcomes.push(answer.await.map_err(|_| stopping())??);
        }
        Ok(outcomes)
    }

    /// The newest reports of all programs on all nodes, in the order of the nodes' names.
    pub fn all_reports(&self) -> Result<Vec<ReportRecord>> {
        Ok(self.inner.proposer.state.all_reports()?)
    }

    /// The newest report of each program on the node.
    pub fn reports(&self, node: &NodeName) -> Result<Vec<ReportRecord>> {
        Ok(self.inner.proposer.state.reports(node)?)
    }
}
