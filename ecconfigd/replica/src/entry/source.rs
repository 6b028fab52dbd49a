//! The records of a repository's source and of its deployments.

use repos::Oid;
use serde::{Deserialize, Serialize};

use super::{Head, RepoName};

/// The order of the variants and of their fields is the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceChange {
    /// Makes an account the only writer of a repository.
    Set { repo: RepoName, account: String, url: Option<String> },
    /// Ends that. The deployments stay on record.
    Unset { repo: RepoName },
    /// Records a deployment. It is stale unless the repository has the record's head.
    Deployed {
        repo: RepoName,
        record: Box<DeploymentRecord>,
        /// The newest ancestors of the source's commit. They replace those of the deployment before.
        ancestors: Vec<Oid>,
        /// False if the repository had that tree already. Otherwise the commit is in the same entry.
        is_commit: bool,
    },
    /// Records that all nodes were healthy with a deployment. Refused unless it is the newest one.
    Healthy { repo: RepoName, number: u64 },
    /// Gives the reason of an emergency to the audit log. It is stale unless `commit` is the head.
    Emergency { repo: RepoName, commit: Oid, reason: String },
    /// Gives the objections that a deployment has overridden to the audit log. It is stale unless `commit` is the head.
    Overridden { repo: RepoName, commit: Oid, objections: String },
    /// Records the date of a deployed commit. It follows [`SourceChange::Deployed`] in the same entry, and fails with it.
    Dated { repo: RepoName, number: u64, commit: Oid, committed_s: u64 },
    /// Like [`SourceChange::Healthy`], for all nodes except the absent ones.
    HealthyWithout { repo: RepoName, number: u64, absent: Vec<String> },
}

/// A repository has this record from its first deployment or from `source set` on, until `source unset`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRecord {
    /// The only writer. Without one, every committer may commit.
    pub account: Option<String>,
    pub url: Option<String>,
}

/// One deployment of a commit of the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentRecord {
    /// Counts from 1 without gaps.
    pub number: u64,
    /// In the source. The repository does not have this object.
    pub commit: Oid,
    pub title: String,
    /// `Name <mail>`.
    pub author: String,
    pub directory: String,
    /// The revision with the deployed tree.
    pub head: Head,
    /// The revision whose revert takes this deployment back: its own. If it has changed nothing, that is the direct
    /// commit or the deployment before it. 0 if there is none.
    pub brought_by: u64,
    /// The leader's wall clock.
    pub time_ms: u64,
    /// Whether all nodes have been seen healthy with it.
    pub was_healthy: bool,
}

/// What is known about a deployment beside its [`DeploymentRecord`], whose bytes released servers read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentDetails {
    /// The date of the commit's committer, in seconds since 1970.
    pub committed_s: Option<u64>,
    /// The absent nodes, if all others have been seen healthy with it.
    pub healthy_without: Option<Vec<String>>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::entry::{Op, Proposal};

    /// Logs on disk have these bytes.
    #[test]
    fn changes_of_sources_keep_their_bytes() {
        let repo = || "a".parse::<RepoName>().unwrap();
        let id = |byte| Oid::from_bytes([byte; 20]);
        let bytes_of = |byte| hex::encode(postcard::to_vec(&id(byte)).unwrap());
        let record = Box::new(DeploymentRecord {
            number: 2,
            commit: id(1),
            title: "t".into(),
            author: "u".into(),
            directory: ".".into(),
            head: Head { revision: 5, commit: id(2) },
            brought_by: 4,
            time_ms: 7,
            was_healthy: false,
        });
        for (change, golden) in [
            (SourceChange::Set { repo: repo(), account: "c".into(), url: Some("h".into()) }, "0001610163010168".into()),
            (SourceChange::Unset { repo: repo() }, "010161".into()),
            (
                SourceChange::Deployed { repo: repo(), record, ancestors: vec![id(3)], is_commit: true },
                format!("02016102{}01740175012e05{}04070001{}01", bytes_of(1), bytes_of(2), bytes_of(3)),
            ),
            (SourceChange::Healthy { repo: repo(), number: 2 }, "03016102".into()),
            (
                SourceChange::Emergency { repo: repo(), commit: id(1), reason: "r".into() },
                format!("040161{}0172", bytes_of(1)),
            ),
            (
                SourceChange::Overridden { repo: repo(), commit: id(1), objections: "r".into() },
                format!("050161{}0172", bytes_of(1)),
            ),
        ] {
            let golden: String = golden;
            assert_eq!(hex::encode(postcard::to_vec(&change).unwrap()), golden);
            let entry = Proposal { ops: vec![Op::Source(change)], ..Proposal::default() }.encode();
            assert_eq!(entry.0[0], 4, "older servers refuse the entry");
        }
    }
}
