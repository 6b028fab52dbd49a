//! Linearizability: a read of a head sees every commit that was acknowledged before it began, and never an
//! older state than an earlier read.

use std::collections::BTreeMap;

use lab::linear;

use super::super::history::History;
use super::Violation;

pub(crate) fn check(history: &History) -> Result<(), Violation> {
    let mut repos: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (repo, op) in &history.heads {
        repos.entry(repo).or_default().push(op.clone());
    }
    for (repo, ops) in repos {
        linear::check(&ops).map_err(|error| format!("the head of {repo} is not linearizable: {error}"))?;
    }
    Ok(())
}
