//! At the end every member has all objects that its refs reach, each object matches its id, and no pack is
//! damaged.

use super::Violation;
use crate::state::State;

pub(crate) fn check(node: u64, state: &State) -> Result<(), Violation> {
    for (name, repo) in state.view().repos.iter() {
        let problems = repo.store.verify(&repo.tips()).map_err(|error| format!("n{node}, {name}: {error}"))?;
        if let Some(first) = problems.first() {
            return Err(Violation(format!(
                "n{node} has an incomplete {name}: {} problems, the first one is {first:?}",
                problems.len()
            )));
        }
        let bad = repo.store.check_packs(&mut |_| true).map_err(|error| format!("n{node}, {name}: {error}"))?;
        if let Some(bad) = bad.first() {
            return Err(Violation(format!("n{node} uses a damaged pack of {name}: {bad:?}")));
        }
    }
    Ok(())
}
