//! Tries again what waits for a change outside of the daemon's configuration: a store whose file system is
//! full or not mounted, and lists that a commit may have confirmed meanwhile.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::sync::blocking;
use tokio_util::sync::CancellationToken;

use crate::service::{Service, saved};
use crate::working_copy;

const INTERVAL: Duration = Duration::from_secs(5);

/// `conf` is the directory with the configuration, if it is not subscribed to.
pub async fn run(service: Arc<Service>, conf: Option<PathBuf>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        let (service, conf, stop) = (service.clone(), conf.clone(), stop.clone());
        let _ = blocking(move || {
            service.retry_storage(&|| stop.is_cancelled());
            saved::report_damaged_alarms(&service);
            // `git pull` writes the files first, then the index that confirms them.
            for (name, path, content) in service.settings().lists.rejected() {
                if conf.as_deref().is_some_and(|conf| working_copy::is_committed(conf, path, content)) {
                    service.accept_list(name);
                }
            }
        })
        .await;
    }
}
