//! Which programs of the nodes have other CAs in effect than the cluster.
//!
//! The agent, the server and the daemons that follow the servers each report all programs of their machine, so the last
//! report of a node replaces the one before. Only the verdict is stored: starting a program writes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use ec_daemon::identity::Fingerprint;
use ec_wire::authority::{MAX_PROGRAMS, ProgramBehind, ProgramTrust};
use ec_wire::sync::blocking;
use ecconfigd_replica::entry::{NodeName, NodeRecord};
use ecconfigd_replica::error::{Error, Result};
use ecconfigd_replica::state::View;
use ecconfigd_replica::verdict::evidence::{AGENT, parse_reports};
use serde::{Deserialize, Serialize};

use super::App;
use crate::app::diagnosis::findings::one_line;

/// Among a node's reports: [`Verdict`] as JSON.
const NAME: &str = "+trust";
/// A node has to learn whom to trust also while nothing can be written. It repeats its report.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// What the last report of a node has shown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Verdict {
    /// The cluster's CAs at that time. Empty if the node has never reported.
    cas: Vec<String>,
    /// The programs that had others.
    behind: BTreeSet<String>,
}

impl App {
    /// Takes a node's report on its programs. Writes only if the verdict changes.
    pub async fn record_programs(&self, node: &NodeName, programs: &[ProgramTrust]) {
        if let Ok(Err(error)) = tokio::time::timeout(RECORD_TIMEOUT, self.store_verdict(node, programs)).await {
            tracing::debug!(%node, %error, "the CAs of a node's programs are recorded later");
        }
    }

    /// The programs that are not known to have the present CAs in effect. Blocks.
    pub(crate) fn programs_behind(&self, view: &View) -> Result<Vec<ProgramBehind>> {
        let present = self.present_cas(view);
        let mut behind = Vec::new();
        for node in view.nodes.values().filter(|node| !view.is_cut_off(node)) {
            let verdict: Verdict = self.core.node_note(&node.name, NAME)?;
            let entry = |program| ProgramBehind { node: node.name.to_string(), program };
            if verdict.cas == present {
                behind.extend(verdict.behind.into_iter().map(Some).map(entry));
            } else if self.owes_report(view, node, !verdict.cas.is_empty())? {
                behind.push(entry(None));
            }
        }
        Ok(behind)
    }

    async fn store_verdict(&self, node: &NodeName, programs: &[ProgramTrust]) -> Result<()> {
        let core = self.core.clone();
        let subject = node.clone();
        let stored: Verdict = blocking(move || core.node_note(&subject, NAME)).await.map_err(Error::internal)??;
        if stored == self.judge(programs) {
            return Ok(());
        }
        // The node may know of a step before this server does.
        self.core.catch_up().await?;
        let verdict = self.judge(programs);
        self.core.change_node_note(node, NAME, |stored: &mut Verdict| *stored = verdict).await
    }

    fn judge(&self, programs: &[ProgramTrust]) -> Verdict {
        let cas = self.present_cas(&self.core.authority().view());
        let behind = programs.iter().filter(|program| program.cas != cas).take(MAX_PROGRAMS);
        let behind = behind.map(|program| one_line(&program.program)).collect();
        Verdict { cas, behind }
    }

    /// What every program has to report: the CA that issues, and then the other one of a rotation.
    fn present_cas(&self, view: &View) -> Vec<String> {
        let pem = match &view.authority {
            Some(authority) => {
                let issuing = authority.issuing();
                let others = authority.trusted().filter(|ca| *ca != issuing);
                std::iter::once(issuing).chain(others).map(|ca| ca.pem.as_str()).collect()
            }
            None => self.identity.current().ca_pem().to_owned(),
        };
        Fingerprint::of_pem_bundle(&pem).iter().map(ToString::to_string).collect()
    }

    /// Whether the servers wait for a node's report on the present CAs. Blocks.
    fn owes_report(&self, view: &View, node: &NodeRecord, has_reported: bool) -> Result<bool> {
        // Such a node is listed as lacking the new CA.
        if view.rotation().is_some_and(|rotation| !view.has_new_ca(node, rotation)) {
            return Ok(false);
        }
        if view.members.contains_key(&node.name) {
            return Ok(true);
        }
        let reports = parse_reports(&self.core.reports().of_node(&node.name)?);
        // Every agent reports its programs. Of other programs, that is known only once they have done it.
        Ok(reports.iter().any(|report| has_reported || report.progress.program == AGENT))
    }
}
