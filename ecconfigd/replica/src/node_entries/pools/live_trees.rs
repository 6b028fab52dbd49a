//! Validates new entries against the revisions that the nodes run.
//!
//! The gate judges a commit with the newest revisions. But the entries of pools pass the commits that are still in their
//! rings, so nodes combine them with older templates, variables and facts. A failure there would stop an innocent rollout.

use std::collections::BTreeMap;

use config_documents::{MemoryFiles, Overlay};
use config_plan::gate::{self, ChangeKind, GLOBAL, Proposal, ProposedRepo, RegisteredNode};

use crate::cluster_toml::FILE;
use crate::core::Core;
use crate::entry::{Head, RepoName};
use crate::error::{Error, Result};
use crate::node_entries::files;
use crate::state::View;

/// Refuses a new text of `cluster.toml` with which a node could not make the plan of its present target. `global` has the
/// former text. Blocks.
pub(super) fn check(core: &Core, global: Head, text: &str) -> Result<()> {
    let view = core.pools().view();
    for subcluster in view.targets.keys() {
        for head in view.live_heads(subcluster, subcluster).into_values() {
            if Some(head) != view.head(subcluster) {
                check_at(core, &view, subcluster, head, global, text)?;
            }
        }
    }
    Ok(())
}

fn check_at(core: &Core, view: &View, subcluster: &RepoName, head: Head, global: Head, text: &str) -> Result<()> {
    let own = files(core, subcluster, head)?;
    let before = files(core, &RepoName::global(), global)?;
    let written = MemoryFiles([(FILE.to_owned(), text.as_bytes().to_vec())].into());
    let after = Overlay::new(files(core, &RepoName::global(), global)?, written, [FILE]);
    let change = gate::Change { path: FILE.as_bytes().to_vec(), kind: ChangeKind::File { size: None } };
    let repos = BTreeMap::from([
        (subcluster.to_string(), ProposedRepo { files: &own, before: None, changes: Vec::new() }),
        (GLOBAL.to_owned(), ProposedRepo { files: &after, before: Some(&before), changes: vec![change] }),
    ]);

    let specs = view.specs(subcluster);
    let nodes = specs.iter().map(RegisteredNode::of).collect();
    let proposal = Proposal { repos, nodes, meanwhile: None };
    let context = gate::Context {
        nodes: &specs,
        limits: &core.pools().gate_limits(),
        may_quote: true,
        claims_revert: false,
        was_accepted: &|_, _| false,
        former_trees: &BTreeMap::new(),
    };
    let report = gate::check(&proposal, context).map_err(Error::internal)?;
    if report.is_pass() {
        return Ok(());
    }
    let hint = format!("nodes run r{} of {subcluster} until a rollout or a stop has ended", head.revision);
    Err(Error::Refused { mistakes: report.mistakes.into_iter().map(|found| found.with_hint(&hint).into()).collect() })
}
