//! What the diagnosis keeps in the replicated state. The order of variants and fields is the format.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::clock::is_of_the_future;
use ec_wire::spec::DeclaredService;
use repos::Oid;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{Moment, NodeName, RepoName};

/// The ended findings that are kept. Replicas must agree on it, so another number needs a new cluster version.
pub const MAX_ENDED_FINDINGS: usize = 1000;
/// The longest duration of a silence.
pub const MAX_SILENCE_MS: u64 = 366 * 24 * 3600 * 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiagnosisChange {
    /// A finding that has a record keeps it. Ended ones are named by their ids.
    Findings {
        begun: Vec<FindingRecord>,
        ended: Vec<String>,
    },
    /// Replaces the silence with the same selector.
    Silence(SilenceRecord),
    EndSilence(Selector),
    /// A client has received a whole backup.
    BackupTaken,
    /// Follows a move of `main` that has changes without `control`.
    Vetted {
        repo: RepoName,
        commit: Oid,
        record: VettingRecord,
    },
    /// Takes the place of [`DiagnosisChange::Silence`] from cluster version 4 on.
    TimedSilence {
        silence: SilenceRecord,
        lifetime: SilenceLifetime,
    },
    /// Takes the place of [`DiagnosisChange::Findings`] from cluster version 6 on, and keeps the ended ones.
    Timeline {
        /// A finding that has a record or a description keeps it.
        begun: Vec<(FindingRecord, FindingDescription)>,
        /// The id of each finding, and when it ended.
        ended: Vec<(String, u64)>,
        /// The ids of findings that have ended and are not kept, because another one stands for them.
        repeated: Vec<String>,
    },
}

/// What a finding said when it was recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingDescription {
    pub message: String,
    /// The repository that it is about, and a revision of it. They decide who may see the message.
    pub revision: Option<(String, u64)>,
}

/// A finding that has lasted long enough to be recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingEpisode {
    pub record: FindingRecord,
    /// `None` if no leader has seen the finding since the cluster reached version 6.
    pub description: Option<FindingDescription>,
    /// `None` while it lasts.
    pub until_ms: Option<u64>,
}

/// For what a revision without `control` was judged. An empty record says that `control` has declared services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VettingRecord {
    /// By changed layer: the fingerprints of the controlled services and of the templates in `services.toml` on the nodes that had it.
    pub services: BTreeMap<String, BTreeSet<u64>>,
    /// The changed paths for which the author did have `control`.
    pub controlled: BTreeSet<String>,
}

impl VettingRecord {
    /// Whether a path of a repository decides what managed nodes run.
    pub(crate) fn is_authoritative(repo: &RepoName, path: &str) -> bool {
        let name = if repo.is_global() { path } else { path.split_once('/').map_or("", |(_, name)| name) };
        config_plan::services::accepted::is_authoritative(name)
    }

    pub(crate) fn layer_of<'a>(repo: &'a RepoName, path: &'a str) -> &'a str {
        if repo.is_global() { repo.as_str() } else { path.split_once('/').map_or("", |(layer, _)| layer) }
    }

    /// Of a string of `services.toml` that is a template. It is stored, so it must not change.
    pub(crate) fn fingerprint_of_template(text: &str) -> u64 {
        // No directory of a service begins with a slash.
        let digest = Sha256::digest(format!("/variables\0{text}"));
        u64::from_be_bytes(digest[..8].try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Of what decides which files of a service need `control`. It is stored, so it must not change.
    pub(crate) fn fingerprint(service: &DeclaredService) -> u64 {
        let lists = [Vec::from_iter(service.sources()).join("\n"), service.paths.join("\n"), service.data.join("\n")];
        u64::from_be_bytes(Sha256::digest(lists.join("\0"))[..8].try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// Since when a finding holds, so that all servers name the same time, also after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingRecord {
    pub id: String,
    pub node: Option<String>,
    pub since_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilenceRecord {
    pub selector: Selector,
    /// By the wall clock.
    pub until_ms: u64,
    pub reason: String,
    pub by: String,
}

/// Keeps a silence that was set by a wrong clock from lasting until its date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilenceLifetime {
    pub set_time_ms: u64,
    pub until_clock_ms: u64,
}

impl SilenceRecord {
    /// Whether it is in effect. A silence that was set in the future hides nothing.
    pub(crate) fn holds(&self, lifetime: Option<SilenceLifetime>, now: Moment) -> bool {
        // Of a silence from before cluster version 4, only the longest possible duration is known.
        let longest =
            SilenceLifetime { set_time_ms: self.until_ms.saturating_sub(MAX_SILENCE_MS), until_clock_ms: u64::MAX };
        let SilenceLifetime { set_time_ms, until_clock_ms } = lifetime.unwrap_or(longest);
        !is_of_the_future(set_time_ms, now.time_ms) && now.time_ms < self.until_ms && now.clock_ms < until_clock_ms
    }
}

/// Selects findings. An absent field matches all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    pub code: Option<String>,
    pub node: Option<NodeName>,
    pub subject: Option<String>,
}

/// `CODE/NODE/SUBJECT`, with `*` for what is absent. This is also the key of a silence.
impl std::fmt::Display for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [self.code.as_deref(), self.node.as_ref().map(NodeName::as_str), self.subject.as_deref()];
        f.write_str(&parts.map(|part| part.unwrap_or("*")).join("/"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600 * 1000;

    fn silence(until_ms: u64) -> SilenceRecord {
        let selector = Selector { code: Some("c".into()), node: None, subject: None };
        SilenceRecord { selector, until_ms, reason: "r".into(), by: "b".into() }
    }

    #[test]
    fn silence_of_the_future_hides_nothing() {
        let lifetime = Some(SilenceLifetime { set_time_ms: 2000 * DAY, until_clock_ms: 2 * DAY });
        let holds = |lifetime, time: u64, clock: u64| {
            silence(2002 * DAY).holds(lifetime, Moment { time_ms: time * DAY, clock_ms: clock * DAY })
        };
        assert!(holds(lifetime, 2001, 1) && holds(None, 2001, 1));
        assert!(!holds(lifetime, 2002, 1), "its date has passed");
        assert!(!holds(lifetime, 1990, 1) && !holds(None, 100, 1), "the clock has returned");
        assert!(!holds(lifetime, 2001, 12), "its date comes round after its duration has passed");
    }

    #[test]
    fn timed_silence_keeps_its_bytes() {
        let lifetime = SilenceLifetime { set_time_ms: 5, until_clock_ms: 6 };
        let bytes = postcard::to_vec(&DiagnosisChange::TimedSilence { silence: silence(7), lifetime }).unwrap();
        assert_eq!(hex::encode(bytes), "05010163000007017201620506");
    }
}
