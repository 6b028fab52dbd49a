//! After an update, takes back what has belonged to a first installation that did not stay, or to a retired service.
//!
//! A failure here fails no update. The clean-up is idempotent, and is repeated until it succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster_api::backoff::Backoff;
use eccfg_agent_core::NodePlan;

use super::Managed;
use super::provide::memberships_of;
use super::state::Membership;
use crate::os::firewall::FormerRules;
use crate::os::{self, Obstacle, accounts};
use crate::services::Service;

const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// A try may read the lists of packages anew, and no update runs meanwhile.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// When a failed clean-up is repeated.
pub(crate) struct Retry {
    backoff: Backoff,
    /// `None` unless the last clean-up has failed.
    due: Option<Instant>,
}

impl Retry {
    pub(super) fn none() -> Self {
        Self { backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), due: None }
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Returns the time until it is due. One that is overdue waits for the next attempt, and so causes no busy loop.
    pub(crate) fn pause(&self, now: Instant) -> Option<Duration> {
        self.due?.checked_duration_since(now)
    }

    fn schedule(&mut self, now: Instant) {
        self.due = Some(now + self.backoff.next_delay());
    }
}

impl Managed {
    /// Makes sources, replaced packages, units and rules follow the accepted services.
    pub(in crate::update) async fn clean_up(&mut self, accepted: &NodePlan) {
        if !self.is_on() {
            return;
        }
        let running = self.services.0.iter().filter(|service| !service.is_idle);
        self.state.change(|state| state.settled.extend(running.map(|service| service.name.clone())));
        let mut services = self.services.0.clone();
        services.retain(|service| !self.is_replaced(&service.name));
        let results = [
            self.place_sources(&services, accepted).await.map(drop).map_err(|(_, obstacle)| obstacle),
            self.end_memberships(&services).await,
            self.restore_replaced().await,
            self.with_firewall(FormerRules::finish).await,
        ];
        if results.iter().all(Result::is_ok) {
            self.clean_up_retry = Retry::none();
        } else {
            self.clean_up_retry.schedule(Instant::now());
        }
        for error in results.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "the machine is not yet as it was before a service");
        }
    }

    /// A group is a right, so a user loses one that the agent has given it and that no service declares any more.
    async fn end_memberships(&self, services: &[Service]) -> Result<(), Obstacle> {
        let declared: BTreeSet<Membership> = services.iter().flat_map(memberships_of).collect();
        let mut given: BTreeMap<String, BTreeSet<Membership>> = self.state.get().memberships;
        for (_, memberships) in given.iter_mut().filter(|(service, _)| !self.is_kept(service, services)) {
            for Membership { user, group } in &*memberships - &declared {
                os::perform(move || accounts::set_member(&user, &group, false)).await?;
            }
            memberships.retain(|membership| declared.contains(membership));
        }
        given.retain(|_, memberships| !memberships.is_empty());
        self.state.change(|state| state.memberships = given);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_clean_up_is_due_after_a_pause() {
        let failed = Instant::now();
        let later = failed + 2 * FIRST_PAUSE;
        let mut retry = Retry::none();
        assert!(!retry.is_due(later));
        retry.schedule(failed);
        assert!(!retry.is_due(failed));
        assert!(retry.pause(failed).is_some_and(|pause| pause <= FIRST_PAUSE));
        assert!(retry.is_due(later));
        assert_eq!(retry.pause(later), None);
    }
}
