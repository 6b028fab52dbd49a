//! Prometheus. It keeps its former files if it cannot use new ones, and has a metric for that.

use agent_core::Discrepancy;
use agent_machine::error::Result;
use agent_machine::program::run;

use crate::recipe::Recipe;
use crate::shared::probe::{Daemon, RELOAD_TIME, holds_after_reload};
use crate::step::Step;

const FAILED: &str = "prometheus_config_last_reload_successful 0";

pub(crate) struct Prometheus;

impl Recipe for Prometheus {
    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        let Ok(daemon) = Daemon::named("Prometheus", &["prometheus"]) else { return Ok(Vec::new()) };
        // With that file it may demand TLS, and would log each request.
        let has_web_config = daemon.processes[0].arguments().iter().any(|word| word.starts_with("--web.config"));
        // Among several instances, the one of this service is unknown.
        if has_web_config || daemon.processes.len() > 1 {
            return Ok(Vec::new());
        }
        let Some(address) = daemon.address(|_| true) else { return Ok(Vec::new()) };
        let url = format!("http://{address}/metrics");
        let is_loaded = holds_after_reload(step, RELOAD_TIME, || {
            let metrics = run(&["curl", "--silent", "--show-error", "--globoff", "--noproxy", "*", &url])?;
            Ok(metrics.stdout.lines().all(|line| line != FAILED))
        })?;
        Ok(if is_loaded { Vec::new() } else { vec![daemon.refusal(step, "`journalctl -u prometheus`")] })
    }
}
