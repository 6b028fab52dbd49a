//! Alerts that the leader raises, delivers and ends.

use ec_wire::released_texts::StoppedRollout;

use super::Applying;
use crate::entry::{AlertChanges, AlertRecord, Outcome, RepoName};
use crate::state::db::StateError;
use crate::state::keys;

impl AlertRecord {
    /// For the alert of a rollout that an earlier release has stopped, the newest revision of each repository that the rollout has brought.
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
}
