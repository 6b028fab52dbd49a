//! Alerts that the leader raises, delivers and ends.

use config_documents::schema::outbound::AlertEvent;
use ec_wire::released_texts::StoppedRollout;

use super::Applying;
use crate::entry::{AlertChanges, AlertRecord, Outcome, Phase, RepoName, Rollout, RolloutRecord, versions};
use crate::state::db::StateError;
use crate::state::keys;

impl AlertRecord {
    /// For the alert of a stopped rollout, the newest revision of each repository that the rollout has brought.
    pub fn stopped_revisions(&self) -> Vec<(RepoName, u64)> {
        let Some(stopped) = StoppedRollout::of(&self.message) else { return Vec::new() };
        stopped.revisions.into_iter().filter_map(|(repo, revision)| Some((repo.parse().ok()?, revision))).collect()
    }
}

impl Applying<'_, '_> {
    /// Idempotent: a former leader may have proposed the same.
    pub(super) fn change_alerts(&mut self, changes: &AlertChanges) -> Result<Outcome, StateError> {
        for alert in &changes.raised {
            let key = keys::alert(&alert.key);
            if self.table.get::<AlertRecord>(&key)?.is_none() {
                self.table.put_record(&key, alert)?;
            }
        }
        for key in changes.delivered.iter().map(|key| keys::alert(key)) {
            if let Some(alert) = self.table.get::<AlertRecord>(&key)? {
                self.table.put_record(&key, &AlertRecord { is_delivered: true, ..alert })?;
            }
        }
        for key in &changes.ended {
            self.table.remove(&keys::alert(key))?;
        }
        Ok(Outcome::Done)
    }

    /// Raises the alert of a rollout that the new record stops.
    pub(super) fn alert_of_stop(&mut self, subcluster: &RepoName, record: &RolloutRecord) -> Result<(), StateError> {
        let Some(rollout) = &record.newest else { return Ok(()) };
        let Phase::Stopped { why } = &rollout.phase else { return Ok(()) };
        let before = self.view.rollouts.get(subcluster).and_then(|record| record.newest.as_ref());
        let was_stopped = |before: &Rollout| {
            before.target.serial == rollout.target.serial && matches!(before.phase, Phase::Stopped { .. })
        };
        // Released servers raise that alert, and all servers have to apply an entry alike.
        let is_harmless = rollout.phase.is_joined() && self.view.version >= versions::VERDICTS;
        if is_harmless || before.is_some_and(was_stopped) {
            return Ok(());
        }
        let bringing = rollout.target.repos.iter().filter(|(repo, head)| rollout.brings(repo, head.revision));
        let revisions = bringing.map(|(repo, head)| (repo.as_str(), head.revision)).collect();
        let event = AlertEvent::RolloutStopped.as_str();
        let alert = AlertRecord {
            key: format!("{event}/{subcluster}/{}", rollout.target.serial),
            event: event.to_owned(),
            subject: subcluster.to_string(),
            message: StoppedRollout { revisions, subcluster: subcluster.as_str(), why }.to_string(),
            time_ms: self.proposal.time_ms,
            is_delivered: false,
        };
        self.table.put_record(&keys::alert(&alert.key), &alert)
    }
}
