//! The commit of a managed node's own `facts.toml`.
//!
//! Invariants: a node makes one such commit for each enrolment. It has no `control` over other nodes, so the Committer
//! refuses facts that would change their controlled plans. The members of [pools](super::pools) are exempt: the templates
//! of other nodes see only their addresses, which are in the pool's networks.

use config_plan::templates::facts;
use ec_wire::RevisionSpec;
use ec_wire::sync::blocking;
use repos::{Content, TreeChange};

use crate::actor::Actor;
use crate::commit::{CommitRequest, RepoChange};
use crate::core::Core;
use crate::entry::{Author, NodeName, ReportRecord};
use crate::error::{Error, Result};

/// Among a node's reports: the time of the enrolment whose facts were committed.
const NAME: &str = "+facts";

impl Core {
    /// Returns whether that has made a revision.
    pub async fn commit_first_facts(&self, actor: &Actor, node: &NodeName, text: String) -> Result<bool> {
        self.catch_up().await?;
        let record = self.nodes().get(node)?;
        let path = format!("{node}/{}", facts::FILE);
        facts::parse(&path, text.as_bytes()).map_err(|mistakes| Error::Invalid(mistakes.to_string()))?;
        if let Some(pool) = self.pools().of_node(node) {
            return self.pools().offer_facts(&pool, record, &text).await;
        }
        let json = record.joined_time_ms.to_string().into_bytes();
        let (core, name) = (self.clone(), node.clone());
        let last = blocking(move || core.diagnosis().condition(&name, NAME)).await.map_err(Error::internal)??;
        if last.is_some_and(|last| last.json == json) {
            return Ok(false);
        }
        let path = path.parse().map_err(|_| Error::Invalid(format!("{node} cannot have a directory")))?;
        let changes = vec![TreeChange::Put { path, mode: None, content: Content::Bytes(text.into()) }];
        let base = RevisionSpec::Number(self.repos().head(&record.subcluster)?.revision);
        let repos = [(record.subcluster.clone(), RepoChange { base, changes })].into();
        let request =
            CommitRequest::new(Author::of_cluster(&self.cluster()), format!("Add the facts of {node}"), repos);
        let answer = self.commit(actor, request).await?;
        self.reports().store(ReportRecord { node: node.clone(), program: NAME.to_owned(), json }).await?;
        Ok(answer.repos.values().any(|committed| committed.changed))
    }
}
