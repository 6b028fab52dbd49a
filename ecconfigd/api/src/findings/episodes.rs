//! The findings of the timeline: what the leader records about them, and what a caller sees of those records.
//!
//! Invariant: a recorded finding is hidden from a caller by the same rule as a current one.

use std::collections::BTreeSet;

use cluster_api::timeline::TimelineFinding;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{DiagnosisChange, FindingDescription, FindingEpisode, RepoName, rfc3339};

use super::{Diagnosis, Found, Tracked};
use crate::accounts::Caller;

impl Diagnosis {
    /// What the leader has to write so that the lasting episodes agree with this diagnosis.
    pub fn change_of_timeline(&self, lasting: &[FindingEpisode], now_ms: u64) -> Option<DiagnosisChange> {
        let described = lasting.iter().filter(|episode| episode.description.is_some());
        let described: BTreeSet<&String> = described.map(|episode| &episode.record.id).collect();
        let mut begun = Vec::new();
        for finding in self.findings.iter().filter(|finding| finding.is_established) {
            let record = finding.record();
            if !described.contains(&record.id) {
                let Found { message, revision, .. } = finding.found.clone();
                begun.push((record, FindingDescription { message, revision }));
            }
        }
        let mut ended = Vec::new();
        for record in lasting.iter().map(|episode| &episode.record).filter(|record| !self.open.contains(&record.id)) {
            ended.push((record.id.clone(), self.ended.get(&record.id).copied().unwrap_or(now_ms)));
        }
        (!begun.is_empty() || !ended.is_empty()).then_some(DiagnosisChange::Timeline { begun, ended })
    }
}

/// Returns `None` for a code of a later release, whose audience this server does not know.
pub(crate) fn as_seen_by(episode: FindingEpisode, caller: &Caller, core: &Core) -> Option<TimelineFinding> {
    let FindingEpisode { record, description, until_ms } = episode;
    let mut found = Found::of_id(&record.id)?;
    match description {
        Some(FindingDescription { message, revision }) => {
            found.message = message;
            found.revision = revision.filter(|(repo, _)| existed_at(core, repo, record.since_ms));
        }
        None => found.kind.title.clone_into(&mut found.message),
    }
    let tracked = Tracked { found, since_ms: record.since_ms, is_established: true, silence: None };
    Some(TimelineFinding { finding: tracked.as_seen_by(caller), until: until_ms.map(rfc3339) })
}

/// The permission to read a repository does not extend to a deleted one of the same name.
fn existed_at(core: &Core, repo: &str, time_ms: u64) -> bool {
    let record = repo.parse::<RepoName>().ok().and_then(|repo| core.repos().get(&repo).ok());
    record.is_some_and(|record| record.created_time_ms <= time_ms)
}
