//! Notices programs that still follow the former subcluster of their node.
//!
//! What such a program reports or asks is about another repository. Taken at its word, it would pass for healthy,
//! or for being ahead of servers that went back in time.

use std::collections::BTreeMap;

use ec_wire::{GLOBAL, NodeReport};
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{NodeName, RepoName};
use ecconfigd_replica::error::Result;

/// Among a node's reports: [`Formers`] as JSON.
const NAME: &str = "+moved";
/// A node chooses the names of its programs. Further ones are not recorded.
const MAX_PROGRAMS: usize = 16;
/// As in reports.
const MAX_PROGRAM_BYTES: usize = 32;

/// The subcluster that each program has followed before.
pub(super) type Formers = BTreeMap<String, String>;

/// The programs that have not arrived in the node's subcluster, according to its reports. Blocks.
pub(super) fn left_behind(core: &Core, node: &NodeName, reports: &[NodeReport]) -> Result<Formers> {
    let mut formers: Formers = core.node_note(node, NAME)?;
    formers.retain(|program, _| !reports.iter().any(|report| report.program == *program));
    Ok(formers)
}

/// Whether a program that has these repositories follows another subcluster than its node's. That becomes a finding.
pub(crate) async fn is_left_behind(core: &Core, node: &NodeName, program: &str, repos: &[&String]) -> Result<bool> {
    if foreign(core, node, repos)?.is_none() {
        return Ok(false);
    }
    // The program may know of a move before this server does.
    core.catch_up().await?;
    let Some(former) = foreign(core, node, repos)? else { return Ok(false) };
    record(core, node, program, former.as_str()).await;
    Ok(true)
}

fn foreign(core: &Core, node: &NodeName, repos: &[&String]) -> Result<Option<RepoName>> {
    let record = core.nodes().get(node)?;
    let is_foreign = |repo: &str| repo != GLOBAL && repo != record.subcluster.as_str();
    Ok(repos.iter().find(|repo| is_foreign(repo)).and_then(|repo| repo.parse().ok()))
}

/// Records that a program has followed this subcluster, if that is new.
pub(crate) async fn record(core: &Core, node: &NodeName, program: &str, former: &str) {
    let add = |formers: &mut Formers| {
        if formers.len() < MAX_PROGRAMS && program.len() <= MAX_PROGRAM_BYTES {
            formers.entry(program.to_owned()).or_insert_with(|| former.to_owned());
        }
    };
    if let Err(error) = core.change_node_note(node, NAME, add).await {
        tracing::warn!(%node, %error, "the diagnosis does not know yet that a program has to follow a move");
    }
}
