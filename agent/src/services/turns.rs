//! Keeps a service's `health` apart from its other commands.
//!
//! Invariants: two commands of one service never run at once, and an update that needs the turn ends a `health` that hangs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use tokio::sync::{Notify, OwnedMutexGuard};

use crate::stop::Stop;

/// How long an update waits for a running probe before it ends the probe.
pub(super) const GRACE: Duration = Duration::from_secs(2);
/// A prompt `health` passes within this time.
const PROMPT: Duration = Duration::from_secs(1);

/// How long a service's `health` took when it last passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pace {
    /// Also before it has passed.
    #[default]
    Slow,
    Prompt {
        /// When it next ran, if it has.
        awaited_since: Option<Instant>,
    },
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns(Arc<Mutex<BTreeMap<String, Arc<Turn>>>>);

/// The permission to run commands of one service.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    lock: Arc<tokio::sync::Mutex<()>>,
    /// Ends the newest probe.
    probe: Mutex<Option<Stop>>,
    pace: Mutex<Pace>,
    /// Notified when the service was reloaded, so that its last probe is outdated.
    pub(crate) reloaded: Notify,
    /// Notified when a rollout asks for a probe.
    pub(crate) watched: Notify,
}

impl Turns {
    pub(crate) fn of(&self, service: &str) -> Arc<Turn> {
        Arc::clone(locked(&self.0).entry(service.to_owned()).or_default())
    }
}

impl Turn {
    pub(crate) async fn for_update(&self) -> OwnedMutexGuard<()> {
        let mut lock = std::pin::pin!(Arc::clone(&self.lock).lock_owned());
        loop {
            match tokio::time::timeout(GRACE, &mut lock).await {
                Ok(guard) => return guard,
                Err(_) => locked(&self.probe).iter().for_each(Stop::end),
            }
        }
    }

    /// Waits until the commands that run or wait now have ended.
    pub(crate) async fn until_free(&self) {
        drop(self.lock.lock().await);
    }

    /// An update may end `stop`.
    pub(crate) async fn for_probe(&self, stop: &Stop) -> OwnedMutexGuard<()> {
        let guard = Arc::clone(&self.lock).lock_owned().await;
        *locked(&self.probe) = Some(stop.clone());
        guard
    }

    pub(super) fn pace(&self) -> Pace {
        *locked(&self.pace)
    }

    /// Records that `health` begins, and returns that time.
    pub(super) fn begin_health(&self) -> Instant {
        let now = Instant::now();
        if let Pace::Prompt { awaited_since } = &mut *locked(&self.pace) {
            awaited_since.get_or_insert(now);
        }
        now
    }

    pub(super) fn note_passed_health(&self, took: Duration) {
        *locked(&self.pace) = if took < PROMPT { Pace::Prompt { awaited_since: None } } else { Pace::Slow };
    }

    /// Whether a `health` that used to be prompt should have passed by now.
    pub(super) fn is_overdue(&self) -> bool {
        matches!(self.pace(), Pace::Prompt { awaited_since: Some(since) } if since.elapsed() >= PROMPT)
    }
}
