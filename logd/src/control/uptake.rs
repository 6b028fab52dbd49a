//! What has become of logd's newest configuration. The agent reports the answer to the servers.

use std::time::Duration;

use ec_daemon::control::Failure;
use ec_wire::daemon_report::DaemonReport;
use ec_wire::sync::locked;
use serde_json::{Value, json};

use super::Control;
use super::messages::{LogsArgs, NodeLogs};

/// How long an input may take to find its port in use.
const OPENING_FOR: Duration = Duration::from_secs(1);

impl Control {
    pub(super) async fn outcome(&self) -> Result<Value, Failure> {
        if locked(&self.configured).is_some_and(|configured| configured.elapsed() < OPENING_FOR) {
            return Ok(json!(DaemonReport::pending("it opens its inputs")));
        }
        let answer = self.logs(LogsArgs::default()).await?;
        let own: Vec<NodeLogs> = serde_json::from_value(answer).map_err(|error| Failure::of(&error))?;
        Ok(json!(DaemonReport::of_logd(&own.into_iter().next().unwrap_or_default())))
    }
}
