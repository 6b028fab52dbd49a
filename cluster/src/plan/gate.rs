//! The gate: the checks that every change passes before it is proposed.

use cluster_api::spec::{Declarations, DeclaredService, NodeSpec};
use cluster_api::version::Reached;
pub use cluster_plan::control::documents::{Controls, controlled_change, controls};
use cluster_plan::gate::{self, Context};
pub use cluster_plan::gate::{
    Change, ChangeKind, Files, FilesError, Finding, GLOBAL, GateLimits, MAX_FINDINGS, MAX_NOTES, Proposal,
    ProposedRepo, RegisteredNode, Report, Tree, check_syntax, oversized,
};

/// Validates a change. Blocks while it reads files. An error means that a tree could not be read; invalid
/// content results in findings.
pub fn check(proposal: &Proposal<'_>, limits: &GateLimits) -> Result<Report, FilesError> {
    check_for(proposal, limits, true)
}

/// Like [`check`]. Without `may_quote`, the report does not say why a template fails: that can show any of its inputs.
pub fn check_for(proposal: &Proposal<'_>, limits: &GateLimits, may_quote: bool) -> Result<Report, FilesError> {
    let nodes = &specs(&proposal.nodes);
    gate::check(
        proposal,
        Context {
            nodes,
            limits,
            may_quote,
            claims_revert: false,
            was_accepted: &|_, _| false,
            former_trees: &Default::default(),
        },
    )
}

/// Runs the gate as a server would for a push of these changes. Findings have paths relative to the root.
pub fn check_tree(tree: &Tree<'_>, limits: &GateLimits) -> Result<Report, FilesError> {
    let nodes = &specs(&tree.nodes);
    gate::check_tree(
        tree,
        Reached::newest(),
        Context {
            nodes,
            limits,
            may_quote: true,
            claims_revert: false,
            was_accepted: &|_, _| false,
            former_trees: &Default::default(),
        },
    )
}

fn specs(nodes: &[RegisteredNode]) -> Vec<NodeSpec> {
    let mut specs = Vec::new();
    for node in nodes {
        let services = node.installs.iter().map(|from| DeclaredService::of_directory(from)).collect();
        specs.push(NodeSpec::new(&node.name, &node.subcluster, Declarations { services, systems: None }));
    }
    specs
}
