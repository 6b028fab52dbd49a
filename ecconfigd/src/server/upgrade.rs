//! Upgrades a cluster of a lower version, and afterwards deletes the way back when its time has come.

use std::time::Duration;

use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ecconfigd_api::backup::way_back;
use ecconfigd_replica::core::{Core, remove_way_back};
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
        upgrade(&core, &stop).await;
        expire_way_back(&core).await;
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

/// How far this server has come with the way back.
#[derive(Clone, Copy)]
enum Progress {
    Unsaved,
    Saved(Due),
    /// The raise may be committed although its answer was lost, so the backup has to stay.
    Proposed(Due),
}

async fn upgrade(core: &Core, stop: &CancellationToken) {
    let mut progress = Progress::Unsaved;
    while !core.upgrade().is_done() {
        // The servers are asked again after the backup, because an old one may have returned meanwhile.
        progress = match (core.upgrade().check().await, progress) {
            (Some(due), Progress::Saved(saved) | Progress::Proposed(saved)) if saved == due => {
                if let Err(error) = core.upgrade().raise(due).await {
                    tracing::warn!("the cluster version was not raised: {}", Chain(&error));
                    sleep(CHECK_INTERVAL).await;
                }
                Progress::Proposed(due)
            }
            (Some(due), _) => match save_way_back(core, due, stop).await {
                Ok(()) => Progress::Saved(due),
                Err(why) => {
                    core.upgrade().give_up(&why).await;
                    sleep(RETRY_INTERVAL).await;
                    Progress::Unsaved
                }
            },
            // An old server may go on for long, and would not delete the backup when it destroys a secret.
            (None, Progress::Saved(_)) => {
                discard_way_back(core).await;
                Progress::Unsaved
            }
            (None, unchanged) => {
                sleep(CHECK_INTERVAL).await;
                unchanged
            }
        };
    }
}

async fn discard_way_back(core: &Core) {
    let data = core.data_dir().to_owned();
    if let Err(error) = blocking(move || remove_way_back(&data)).await.map_err(std::io::Error::other).flatten() {
        tracing::error!("the unused backup from before the upgrade cannot be deleted: {error}");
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

async fn expire_way_back(core: &Core) {
    let mut failure = String::new();
    while way_back::directory(core).exists() {
        // A state that is being replayed or repaired may lack the record.
        if core.upgrade().is_done()
            && core.out_of_service().is_none()
            && let Err(error) = remove_if_expired(core).await
            && error.to_string() != failure
        {
            failure = error.to_string();
            tracing::error!("the backup from before the upgrade cannot be checked or deleted: {failure}");
        }
        sleep(EXPIRY_INTERVAL).await;
    }
}

async fn remove_if_expired(core: &Core) -> std::io::Result<()> {
    let core = core.clone();
    blocking(move || {
        let directory = way_back::directory(&core);
        let record = core.upgrade().way_back().map_err(std::io::Error::other)?;
        if !way_back::is_kept(&directory, record, core.clock_ms())? {
            remove_way_back(core.data_dir())?;
            tracing::info!("deleted the backup from before the upgrade");
        }
        Ok(())
    })
    .await?
}
