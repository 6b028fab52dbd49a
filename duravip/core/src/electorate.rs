//! The voters and their quorums. The set follows the configuration by joint consensus, as in Raft: it changes
//! only through a table version that a quorum of the old and of the new set has acknowledged. So any two
//! quorums, whatever the members currently believe the set to be, have a member in common.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::config::Spec;
use crate::ids::MemberId;

/// The current voters and, during a membership change, their successors.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Electorate {
    pub voters: BTreeSet<MemberId>,
    /// Set while a change is in progress: a quorum of these voters is required as well.
    pub next: Option<BTreeSet<MemberId>>,
}

impl Electorate {
    pub fn new(voters: impl IntoIterator<Item = MemberId>) -> Self {
        Self { voters: voters.into_iter().collect(), next: None }
    }

    /// Whether the members for which `granted` holds form a quorum.
    pub fn has_quorum(&self, granted: impl Fn(MemberId) -> bool) -> bool {
        self.quorum_value(granted).unwrap_or(false)
    }

    /// The largest value that a quorum has reached; `None` without voters. With a monotonic position per
    /// member this is Raft's commit index.
    pub fn quorum_value<T: Ord + Copy>(&self, reached: impl Fn(MemberId) -> T) -> Option<T> {
        let median = |set: &BTreeSet<MemberId>| {
            let mut values: Vec<T> = set.iter().map(|member| reached(*member)).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(values.len() / 2).copied()
        };
        let old = median(&self.voters)?;
        match &self.next {
            Some(next) => Some(old.min(median(next)?)),
            None => Some(old),
        }
    }

    pub fn contains(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.next.as_ref().is_some_and(|next| next.contains(&member))
    }

    /// Whether every majority of a configuration's members has a member of every majority of the voters. Otherwise those
    /// members can elect a leader of their own, with the help of a voter that has restarted.
    pub(crate) fn meets_every_majority_of(&self, spec: &Spec) -> bool {
        let newcomers = spec.members.keys().filter(|member| !self.voters.contains(member)).count();
        let fewest_voters = (spec.members.len() / 2 + 1).saturating_sub(newcomers);
        let largest_minority = self.voters.len().saturating_sub(1) / 2;
        fewest_voters > largest_minority
    }

    /// All voters, current and future.
    pub fn all_voters(&self) -> BTreeSet<MemberId> {
        self.voters.iter().chain(self.next.iter().flatten()).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u64]) -> BTreeSet<MemberId> {
        numbers.iter().map(|number| MemberId(*number)).collect()
    }

    #[test]
    fn a_majority_is_more_than_half() {
        for n in 1..=7_u64 {
            let electorate = Electorate::new((1..=n).map(MemberId));
            for granted in 0..=n {
                assert_eq!(electorate.has_quorum(|member| member.0 <= granted), granted * 2 > n, "{granted} of {n}");
            }
        }
        assert!(!Electorate::default().has_quorum(|_| true), "an empty set has no quorum");
    }

    #[test]
    fn a_change_needs_both_sets() {
        let electorate = Electorate { voters: ids(&[1, 2, 3]), next: Some(ids(&[3, 4, 5])) };
        assert!(!electorate.has_quorum(|member| member.0 <= 3), "1 2 3 hold only one of the new set");
        assert!(electorate.has_quorum(|member| [2, 3, 4].contains(&member.0)));
        assert!(!electorate.has_quorum(|member| member.0 >= 3));
        assert_eq!(electorate.quorum_value(|member| member.0), Some(2));
        assert_eq!(electorate.all_voters(), ids(&[1, 2, 3, 4, 5]));
    }
}
