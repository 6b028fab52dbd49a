//! Commands to a daemon that is still starting. It may have to wait for a valid configuration, or for its own
//! name or address, and says so instead of seeming not to run.

use std::sync::Arc;
use std::time::Duration;

use ec_daemon::control::Failure;
use tokio::sync::watch;

use super::control::ControlService;

/// How long commands wait for a daemon that starts normally, which takes a fraction of this.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The control service, once there is one.
#[derive(Debug, Clone)]
pub struct Readiness {
    progress: watch::Sender<Progress>,
}

#[derive(Debug)]
enum Progress {
    Starting,
    /// It cannot go on by itself.
    Waiting(String),
    Serving(Arc<ControlService>),
}

impl Default for Readiness {
    fn default() -> Self {
        Self { progress: watch::Sender::new(Progress::Starting) }
    }
}

impl Readiness {
    /// Records what the daemon waits for, or that it goes on.
    pub fn set_waiting(&self, reason: Option<String>) {
        self.progress.send_replace(reason.map_or(Progress::Starting, Progress::Waiting));
    }

    /// Passes all commands to the service from now on.
    pub fn finish(&self, service: ControlService) {
        self.progress.send_replace(Progress::Serving(Arc::new(service)));
    }

    /// The service. Fails with the reason if the daemon is waiting for something.
    pub async fn service(&self) -> Result<Arc<ControlService>, Failure> {
        let mut progress = self.progress.subscribe();
        let is_known = |progress: &Progress| !matches!(progress, Progress::Starting);
        let _ = tokio::time::timeout(TIMEOUT, progress.wait_for(is_known)).await;
        let why = match &*self.progress.borrow() {
            Progress::Serving(service) => return Ok(service.clone()),
            Progress::Waiting(reason) => reason.clone(),
            Progress::Starting => "it has no configuration yet".into(),
        };
        Err(Failure::new(format!("duravip is still starting: {why}")).code("starting"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn commands_name_what_the_daemon_waits_for() {
        let readiness = Readiness::default();
        // The command comes first.
        let waiting = tokio::spawn({
            let readiness = readiness.clone();
            async move { readiness.service().await.map(drop) }
        });
        tokio::task::yield_now().await;
        readiness.set_waiting(Some("the name n1 is unknown".into()));
        let failure = waiting.await.unwrap().unwrap_err();
        assert_eq!(failure.message, "duravip is still starting: the name n1 is unknown");
    }
}
