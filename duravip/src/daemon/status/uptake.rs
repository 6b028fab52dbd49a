//! What has become of this member's newest configuration. The agent reports the answer to the servers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ec_daemon::control::Failure;
use ec_wire::daemon_report::DaemonReport;
use ec_wire::served_addresses::{AddressWatch, ELECTING_FOR};
use ec_wire::sync::locked;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::control::ControlService;
use super::readiness::Readiness;

/// How long a new configuration waits for the leader to say which addresses are served.
const BASELINE_TIMEOUT: Duration = Duration::from_millis(500);

/// The watch, and when it began.
#[derive(Debug, Clone)]
pub struct Uptake(Arc<Mutex<(AddressWatch, Instant)>>);

impl Uptake {
    pub fn at_start() -> Self {
        Self(Arc::new(Mutex::new((AddressWatch::new(None), Instant::now()))))
    }
}

impl ControlService {
    /// Call it before a new configuration is applied or refused. Without the leader's answer, every address has to be served.
    pub async fn note_change(&self) {
        let before = timeout(BASELINE_TIMEOUT, self.shown()).await.ok().and_then(Result::ok);
        let (watch, since) = &mut *locked(&self.uptake.0);
        watch.restart(before.unwrap_or_default());
        *since = Instant::now();
    }
}

pub(super) async fn answer(readiness: Readiness, started: Instant) -> Result<Value, Failure> {
    let service = match readiness.service().await {
        Ok(service) => service,
        Err(failure) if started.elapsed() < ELECTING_FOR => {
            return Ok(json!(DaemonReport::pending(failure.to_string())));
        }
        // A daemon that has not started serves nothing, and so has lost nothing.
        Err(failure) => return Ok(json!(DaemonReport::in_effect(vec![failure.to_string()]))),
    };
    let now = service.shown().await?;
    let (watch, since) = &mut *locked(&service.uptake.0);
    Ok(json!(watch.judge(&now, since.elapsed())))
}
