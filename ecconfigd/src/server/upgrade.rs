//! Upgrades a cluster of a lower version, and deletes the way back when its time has come.

use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_api::backup::way_back;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::lifecycle::Due;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Commits pause for about this long if a new server gets the lead while an old one could serve them.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a backup that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long the way back outlasts a destroyed secret.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until there is nothing left to do, or until `stop`.
pub(super) async fn run(core: Core, stop: CancellationToken) {
    let work = async {
        let mut saved = None;
        let mut failure = String::new();
        while !core.upgrade().is_done() {
            take_step(&core, &mut saved, &stop).await;
            expire_way_back(&core, &mut failure).await;
        }
        while way_back::directory(&core).exists() {
            expire_way_back(&core, &mut failure).await;
            sleep(EXPIRY_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Runs a task that has nothing to do, or would misjudge the cluster, while the cluster has a lower version.
pub(super) async fn afterwards(core: Core, stop: CancellationToken, task: impl Future<Output = ()>) {
    while !core.upgrade().is_done() {
        if stop.run_until_cancelled(sleep(CHECK_INTERVAL)).await.is_none() {
            return;
        }
    }
    task.await;
}

/// Saving and raising are two steps, because an old server may return during the backup. `saved` says for which term the
/// way back was saved.
async fn take_step(core: &Core, saved: &mut Option<Due>, stop: &CancellationToken) {
    let Some(due) = core.upgrade().check().await else { return sleep(CHECK_INTERVAL).await };
    if *saved == Some(due) {
        if let Err(error) = core.upgrade().raise(due).await {
            tracing::warn!("the cluster version was not raised: {}", Chain(&error));
            sleep(CHECK_INTERVAL).await;
        }
        return;
    }
    match save_way_back(core, due, stop).await {
        Ok(()) => *saved = Some(due),
        Err(why) => {
            core.upgrade().give_up(&why).await;
            sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn save_way_back(core: &Core, due: Due, stop: &CancellationToken) -> Result<(), String> {
    core.audit().complete().await;
    let settings = core.backups().settings().await;
    let (saving, stop) = (core.clone(), stop.clone());
    let saved = blocking(move || way_back::save(&saving, due.term, &settings, &stop)).await;
    saved.map_err(|error| error.to_string())?.map_err(|error| Chain(&error).to_string())?;
    tracing::info!(directory = %way_back::directory(core).display(), "saved a backup for going back to the old release");
    Ok(())
}

/// `failure` is the last one, which is not logged again.
async fn expire_way_back(core: &Core, failure: &mut String) {
    let core = core.clone();
    match blocking(move || way_back::remove_if_obsolete(&core)).await.map_err(std::io::Error::other).flatten() {
        Ok(true) => tracing::info!("deleted the backup from before the upgrade"),
        Err(error) if error.to_string() != *failure => {
            *failure = error.to_string();
            tracing::error!("the backup from before the upgrade cannot be checked or deleted: {error}");
        }
        Ok(false) | Err(_) => {}
    }
}
