//! Which commits tie the waiting services of a node to a failed one.
//!
//! A commit reaches a node whole or not at all, so a service that one commit changes together with a held service is
//! held too. Agents report only the failed service at the end of such a chain. Ties by `after` or by paths are left out.

use std::collections::{BTreeMap, VecDeque};

use ec_wire::Head;
use ec_wire::changes::CommitEffect;
use ec_wire::report::HeldService;

/// A commit that makes one service wait for another.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{waiting} waits for {awaited}, because r{revision} of {repo} changes both")]
pub(crate) struct Tie {
    waiting: String,
    /// The failed service, or one that is tied to it.
    awaited: String,
    repo: String,
    revision: u64,
}

/// The shortest chains of commits from a failed service to those that wait for it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ties {
    by_waiting: BTreeMap<String, Tie>,
}

impl Ties {
    /// `commits` lead from what the held services run to the revisions that the node has tried, oldest first.
    pub(crate) fn find(
        failed: &str,
        held: &BTreeMap<String, HeldService>,
        tried: &BTreeMap<String, Head>,
        commits: &[CommitEffect],
    ) -> Self {
        let mut by_waiting = BTreeMap::new();
        let mut open = VecDeque::from([failed]);
        while let Some(awaited) = open.pop_front() {
            for commit in commits {
                let lacking = lacking(commit, held, tried);
                let Some(part) = commit.parts.first().filter(|_| lacking.contains(&awaited)) else { continue };
                for waiting in lacking {
                    if waiting == failed || by_waiting.contains_key(waiting) {
                        continue;
                    }
                    let tie = Tie {
                        waiting: waiting.to_owned(),
                        awaited: awaited.to_owned(),
                        repo: part.repo.clone(),
                        revision: part.revision,
                    };
                    by_waiting.insert(waiting.to_owned(), tie);
                    open.push_back(waiting);
                }
            }
        }
        Self { by_waiting }
    }

    /// Returns the ties from a service to the failed one. Empty if commits alone do not tie it.
    pub(crate) fn chain(&self, service: &str) -> Vec<&Tie> {
        std::iter::successors(self.by_waiting.get(service), |tie| self.by_waiting.get(&tie.awaited)).collect()
    }
}

/// Returns the held services that a commit changes and has not reached.
fn lacking<'a>(
    commit: &'a CommitEffect,
    held: &BTreeMap<String, HeldService>,
    tried: &BTreeMap<String, Head>,
) -> Vec<&'a str> {
    let mut lacking = Vec::new();
    for name in &commit.services {
        if held.get(name).is_some_and(|service| commit.lies_between(&service.runs, tried)) {
            lacking.push(name.as_str());
        }
    }
    lacking
}

#[cfg(test)]
mod tests {
    use ec_wire::changes::CommitPart;

    use super::*;

    fn heads(revision: u64) -> BTreeMap<String, Head> {
        BTreeMap::from([("default".to_owned(), Head { revision, commit: String::new() })])
    }

    #[test]
    fn chain_names_only_waiting_commits() {
        let mut held = BTreeMap::new();
        for (name, runs) in [("web", 1), ("db", 2), ("mail", 1), ("app", 1)] {
            let service = HeldService { runs: heads(runs), behind: None, failure: None, reason: String::new() };
            held.insert(name.to_owned(), service);
        }
        let mut commits = Vec::new();
        for (revision, services) in (2..).zip(["web db", "db mail", "web db", "app"]) {
            let parts = vec![CommitPart { repo: "default".into(), revision, undone: None }];
            commits.push(CommitEffect { parts, services: services.split(' ').map(str::to_owned).collect() });
        }
        let ties = Ties::find("web", &held, &heads(5), &commits);
        let chain: Vec<String> = ties.chain("mail").iter().map(ToString::to_string).collect();
        let expected = [
            "mail waits for db, because r3 of default changes both",
            "db waits for web, because r4 of default changes both",
        ];
        assert_eq!(chain, expected);
        assert!(ties.chain("app").is_empty() && ties.chain("web").is_empty());
    }
}
