//! Decides which replica is wrong when hashes differ.
//!
//! A node judges only itself, by the hashes that the voters report for one index. It is wrong if a majority
//! of all voters, not only of those that answered, reports the same hash and its own differs. That majority
//! can go on without it, so it is safe for it to leave service. If no hash has a majority, no node can be
//! convicted: all stay in service and report the dispute.

use std::collections::BTreeMap;

use crate::state::Hash;

/// What the reported hashes say about a node's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All are equal.
    Equal,
    /// A majority of the voters agrees on another hash.
    Minority { majority: usize },
    /// This node agrees with the majority, others do not.
    Majority,
    /// No hash has a majority.
    Undecided,
}

/// Judges a node's own hash by those that other voters reported. `is_voter`: whether its own hash counts.
/// `voters`: the number of all voters, including this one.
pub(crate) fn judge(own: Hash, is_voter: bool, reported: &[Hash], voters: usize) -> Verdict {
    let mut counts: BTreeMap<Hash, usize> = BTreeMap::new();
    for hash in reported.iter().chain(is_voter.then_some(&own)) {
        *counts.entry(*hash).or_default() += 1;
    }
    if reported.iter().all(|hash| *hash == own) {
        return Verdict::Equal;
    }
    match counts.into_iter().find(|(_, count)| *count > voters / 2) {
        Some((hash, _)) if hash == own => Verdict::Majority,
        Some((_, majority)) => Verdict::Minority { majority },
        None => Verdict::Undecided,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    const RIGHT: Hash = [1; 32];
    const WRONG: Hash = [2; 32];

    #[test]
    fn only_a_majority_convicts() {
        assert_eq!(judge(RIGHT, true, &[], 1), Verdict::Equal);
        assert_eq!(judge(RIGHT, true, &[RIGHT], 3), Verdict::Equal);
        assert_eq!(judge(WRONG, true, &[RIGHT, RIGHT], 3), Verdict::Minority { majority: 2 });
        assert_eq!(judge(RIGHT, true, &[RIGHT, WRONG], 3), Verdict::Majority);
        // One of three does not answer: either of the other two may be wrong.
        assert_eq!(judge(RIGHT, true, &[WRONG], 3), Verdict::Undecided);
        assert_eq!(judge(WRONG, true, &[RIGHT], 2), Verdict::Undecided);
        // A learner's hash does not count, not even for itself.
        assert_eq!(judge(WRONG, false, &[RIGHT], 1), Verdict::Minority { majority: 1 });
        assert_eq!(judge(WRONG, false, &[RIGHT], 3), Verdict::Undecided);
    }

    proptest! {
        /// While fewer than half of the voters are wrong, no right node is convicted, however the wrong ones
        /// differ and whichever nodes answer.
        #[test]
        fn a_right_node_is_never_convicted(
            wrong in prop::collection::vec(1..3u8, 0..4),
            more in 1..3usize,
            answers in prop::collection::vec(any::<bool>(), 8),
        ) {
            let right = vec![0; wrong.len() + more];
            let hashes: Vec<u8> = wrong.into_iter().chain(right).collect();
            for (at, own) in hashes.iter().enumerate() {
                let reported = hashes.iter().enumerate().filter(|(other, _)| *other != at && answers[*other]);
                let reported: Vec<Hash> = reported.map(|(_, hash)| [*hash; 32]).collect();
                let verdict = judge([*own; 32], true, &reported, hashes.len());
                let convicted = matches!(verdict, Verdict::Minority { .. });
                prop_assert!(!convicted || *own != 0, "{hashes:?} {reported:?}");
                if answers.iter().take(hashes.len()).all(|answers| *answers) {
                    prop_assert_eq!(convicted, *own != 0);
                }
            }
        }
    }
}
