//! How a commit of the source is related to the one that was deployed last.
//!
//! The servers know only ids: the ancestors that the request names, and those that the last deployment has named. A job
//! that has checked out before a newer commit was pushed is therefore recognized, although it lacks that commit.

use std::collections::BTreeSet;

use repos::Oid;

use crate::request::Deployment;

/// The ancestors of the last deployment that are kept. Each costs 20 bytes in its log entry.
pub(crate) const KEPT_ANCESTORS: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lineage {
    /// The deployed commit itself, or a descendant.
    Contains,
    Ancestor,
    /// It is on another branch, or the history was rewritten.
    Diverged,
    /// The known histories have no commit in common, or the checkout is too shallow to tell.
    Unknown,
}

impl Lineage {
    /// `kept` has the newest ancestors of `deployed`.
    pub(super) fn of(new: &Deployment, deployed: Oid, kept: &[Oid]) -> Self {
        if new.commit == deployed || new.ancestors.contains(&deployed) {
            return Self::Contains;
        }
        let kept: BTreeSet<&Oid> = kept.iter().collect();
        if kept.contains(&new.commit) {
            return Self::Ancestor;
        }
        // The history of a shallow checkout has gaps, and the deployed commit may be in one.
        if new.is_shallow {
            return Self::Unknown;
        }
        // Children are listed before their parents. So an ancestor would have been kept before any ancestor of its own.
        if new.ancestors.iter().any(|ancestor| kept.contains(ancestor)) { Self::Diverged } else { Self::Unknown }
    }
}

/// Returns a commit that calls itself a revert, among those that a deployment brings.
pub(crate) fn new_revert(new: &Deployment, deployed: Oid, kept: &[Oid]) -> Option<Oid> {
    let known: BTreeSet<&Oid> = kept.iter().chain([&deployed]).collect();
    let reverts: BTreeSet<&Oid> = new.reverts.iter().collect();
    let mut recent = [&new.commit].into_iter().chain(&new.ancestors).take(KEPT_ANCESTORS);
    recent.find(|commit| reverts.contains(commit) && !known.contains(commit)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u8]) -> Vec<Oid> {
        numbers.iter().map(|number| Oid::from_bytes([*number; 20])).collect()
    }

    fn deployment(history: &[u8], reverts: &[u8]) -> Deployment {
        Deployment {
            commit: ids(history)[0],
            title: String::new(),
            author_name: String::new(),
            author_email: String::new(),
            directory: String::new(),
            ancestors: ids(&history[1..]),
            reverts: ids(reverts),
            is_shallow: false,
            after: None,
            retries: false,
            is_forced: false,
            extension: Default::default(),
        }
    }

    #[test]
    fn lineage_follows_from_both_lists() {
        for (history, expected) in [
            (&[3][..], Lineage::Contains),
            (&[5, 4, 3], Lineage::Contains),
            (&[2], Lineage::Ancestor),
            (&[1], Lineage::Ancestor),
            (&[9, 2, 1], Lineage::Diverged),
            (&[5, 4], Lineage::Unknown),
        ] {
            assert_eq!(Lineage::of(&deployment(history, &[]), ids(&[3])[0], &ids(&[2, 1])), expected, "{history:?}");
        }
    }

    #[test]
    fn shallow_checkout_has_to_prove_its_descent() {
        for (history, expected) in
            [(&[4, 3][..], Lineage::Contains), (&[2, 1], Lineage::Ancestor), (&[9, 2], Lineage::Unknown)]
        {
            let shallow = Deployment { is_shallow: true, ..deployment(history, &[]) };
            assert_eq!(Lineage::of(&shallow, ids(&[3])[0], &ids(&[2])), expected, "{history:?}");
        }
    }

    #[test]
    fn only_a_new_commit_claims_a_revert() {
        let claimed = |reverts: &[u8]| new_revert(&deployment(&[5, 4, 3, 2, 1], reverts), ids(&[3])[0], &ids(&[2, 1]));
        assert_eq!(claimed(&[4, 2]), Some(ids(&[4])[0]));
        assert_eq!(claimed(&[3, 2]), None);
    }
}
