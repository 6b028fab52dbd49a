//! The findings of the timeline: what the leader records about them, and what a caller sees of those records.
//!
//! Invariant: a recorded finding is hidden from a caller by the same rule as a current one.

use std::collections::{BTreeMap, BTreeSet};

use ec_wire::timeline::TimelineFinding;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{DiagnosisChange, FindingDescription, FindingEpisode, FindingRecord, RepoName, rfc3339};

use super::{Diagnosis, Found, SAME_OUTAGE_MS, Tracked};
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
        let (ended, repeated) = self.ends(lasting, now_ms);
        let has_changed = !begun.is_empty() || !ended.is_empty() || !repeated.is_empty();
        has_changed.then_some(DiagnosisChange::Timeline { begun, ended, repeated })
    }

    /// The findings that have ended: those to keep, with their times, and those that only repeat another one.
    ///
    /// With a closed port, every node misses every peer, and these findings would evict all others. So one finding is
    /// kept for each code and peer: of those that end last, the oldest.
    fn ends(&self, lasting: &[FindingEpisode], now_ms: u64) -> (Vec<(String, u64)>, Vec<String>) {
        let records = lasting.iter().map(|episode| &episode.record);
        let (open, mut over): (Vec<_>, Vec<_>) = records.partition(|record| self.open.contains(&record.id));
        over.sort_by_key(|record| record.since_ms);
        let mut open_since_ms: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for record in open {
            if let Some(peer) = missed_peer(record) {
                open_since_ms.entry(peer).or_default().push(record.since_ms);
            }
        }

        let mut kept_peers = BTreeSet::new();
        let mut ended = Vec::new();
        let mut repeated = Vec::new();
        for record in over {
            if let Some(peer) = missed_peer(record) {
                let mut others = open_since_ms.get(&peer).into_iter().flatten();
                let goes_on = others.any(|since_ms| since_ms.abs_diff(record.since_ms) < SAME_OUTAGE_MS);
                if goes_on || !kept_peers.insert(peer) {
                    repeated.push(record.id.clone());
                    continue;
                }
            }
            ended.push((record.id.clone(), self.ended.get(&record.id).copied().unwrap_or(now_ms)));
        }
        (ended, repeated)
    }
}

/// The code and the subject of a finding about an unreachable peer.
fn missed_peer(record: &FindingRecord) -> Option<(&'static str, String)> {
    let found = Found::of_id(&record.id).filter(|found| found.kind.peer.is_some())?;
    Some((found.kind.code, found.subject))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids that are kept and the number of the others, when all findings but the `open` ones have ended.
    fn ends(findings: &[(String, u64)], open: &[&str]) -> (Vec<String>, usize) {
        let mut lasting = Vec::new();
        for (id, second) in findings {
            let record = FindingRecord { id: id.clone(), node: None, since_ms: second * 1000 };
            lasting.push(FindingEpisode { record, description: None, until_ms: None });
        }
        let diagnosis = Diagnosis { open: open.iter().map(ToString::to_string).collect(), ..Diagnosis::default() };
        let Some(DiagnosisChange::Timeline { ended, repeated, .. }) = diagnosis.change_of_timeline(&lasting, 0) else {
            panic!("nothing has ended");
        };
        (ended.into_iter().map(|(id, _)| id).collect(), repeated.len())
    }

    #[test]
    fn closed_port_keeps_one_episode_for_each_peer() {
        let mut findings = Vec::new();
        for node in 0..50 {
            let peers = (0..50).filter(|peer| *peer != node);
            findings.extend(peers.map(|peer| (format!("cidr-node-silent/n{node}/n{peer}"), 100 - node)));
        }
        let (kept, repeated) = ends(&findings, &[]);
        assert_eq!((kept.len(), repeated), (50, 2400));
        assert_eq!(kept[0], "cidr-node-silent/n49/n0", "the oldest stands for the others");
    }

    #[test]
    fn only_the_same_outage_repeats_a_finding() {
        let ids = ["logd-unreachable/a/web", "logd-unreachable/b/web"];
        assert_eq!(ends(&[(ids[0].into(), 900), (ids[1].into(), 910)], &ids[1..]), (vec![], 1));
        assert_eq!(ends(&[(ids[0].into(), 900), (ids[1].into(), 100)], &ids[1..]), (vec![ids[0].into()], 0));
        let services = ["service-failing/a/nginx", "service-failing/b/nginx"].map(|id| (id.to_owned(), 900));
        assert_eq!(ends(&services, &[]).0.len(), 2);
    }
}
