//! Remembers what a step between two targets means for each node.
//!
//! Comparing plans may render templates. The leader's rollout, the node's agent and each client that waits need the same
//! comparison, so the first of them makes it for all.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use config_plan::Impact;
use ec_wire::spec::Declarations;
use ec_wire::sync::locked;

use super::view::View;
use crate::entry::{Head, Heads, NodeName, NodeRecord, RepoName};

/// Results of one kind, enough for the waiting revisions of several nodes. With one more, all are forgotten.
pub(crate) const REMEMBERED: usize = 20_000;

/// [`Heads`] in a key. A map allocates space for eleven entries, and each commit that a client follows adds keys.
pub(crate) type CompactHeads = Vec<(RepoName, Head)>;

pub(crate) fn compact(heads: &Heads) -> CompactHeads {
    let mut entries = Vec::with_capacity(heads.len());
    entries.extend(heads.iter().map(|(repo, head)| (repo.clone(), *head)));
    entries
}

#[derive(Default)]
pub(crate) struct KnownImpacts(Mutex<Results>);

#[derive(Default)]
struct Results {
    by_step: HashMap<(CompactHeads, CompactHeads), HashMap<NodeName, KnownImpact>>,
    count: usize,
}

/// It holds for as long as its own node declares the same. A commit may change the declarations of one node after the other.
struct KnownImpact {
    declarations: Option<Arc<Declarations>>,
    impact: Arc<Impact>,
}

impl KnownImpacts {
    /// Returns the impact on each node. `compare` gets the nodes for which it is unknown. Concurrent callers wait for the first.
    pub(crate) fn get<E>(
        &self,
        view: &View,
        nodes: &[&NodeRecord],
        (from, to): (&Heads, &Heads),
        compare: impl FnOnce(&[&NodeRecord]) -> Result<Vec<Impact>, E>,
    ) -> Result<Vec<Arc<Impact>>, E> {
        if nodes.is_empty() {
            return Ok(Vec::new());
        }
        let mut results = locked(&self.0);
        if results.count > REMEMBERED {
            *results = Results::default();
        }
        let Results { by_step, count } = &mut *results;
        let known = by_step.entry((compact(from), compact(to))).or_default();
        let declarations = |node: &NodeRecord| view.declarations.get(&node.name).cloned();
        let is_known =
            |node: &NodeRecord| known.get(&node.name).is_some_and(|own| own.declarations == declarations(node));
        let new: Vec<&NodeRecord> = nodes.iter().copied().filter(|node| !is_known(node)).collect();
        *count += new.len();
        for (node, impact) in new.iter().zip(compare(&new)?) {
            known.insert(node.name.clone(), KnownImpact { declarations: declarations(node), impact: Arc::new(impact) });
        }
        Ok(nodes.iter().map(|node| Arc::clone(&known[&node.name].impact)).collect())
    }
}
