//! The gate for an author who may read everything.

use config_plan::gate::{self, Context, GateLimits, Proposal, Report, Tree};
use ec_wire::spec::{Declarations, NodeSpec};

/// Checks a change for nodes without services.
pub fn check(proposal: &Proposal<'_>, limits: &GateLimits) -> Report {
    let nodes = proposal.nodes.iter().map(|node| NodeSpec::new(&node.name, &node.subcluster, Declarations::default()));
    check_for(proposal, &nodes.collect::<Vec<_>>(), limits)
}

pub fn check_for(proposal: &Proposal<'_>, nodes: &[NodeSpec], limits: &GateLimits) -> Report {
    with_context(nodes, limits, |context| gate::check(proposal, context).unwrap())
}

/// Checks a working copy without registered nodes.
pub fn check_tree(tree: &Tree<'_>) -> Report {
    with_context(&[], &GateLimits::default(), |context| gate::check_tree(tree, context).unwrap())
}

fn with_context(nodes: &[NodeSpec], limits: &GateLimits, run: impl FnOnce(Context<'_>) -> Report) -> Report {
    run(Context {
        nodes,
        limits,
        may_quote: true,
        claims_revert: false,
        was_accepted: &|_, _| false,
        former_trees: &Default::default(),
    })
}
