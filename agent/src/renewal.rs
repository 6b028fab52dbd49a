//! Renews the node's certificate when it is due, and when `global/cluster.toml` gives the node another address.
//! After a rotation of the CA, it gives the new one to the working copy.

use std::path::PathBuf;
use std::sync::Arc;

use ec_daemon::client::ApiClient;
use ec_daemon::enroll::Renewer;
use ec_daemon::identity::ReloadingIdentity;
use ec_wire::sync::blocking;
use repos::worktree::WorkingCopy;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::follow::Targets;

pub(super) async fn run(
    identity: Arc<ReloadingIdentity>,
    client: ApiClient,
    targets: Targets,
    stop: CancellationToken,
) {
    let renewer = Renewer::new(identity);
    let notifying = notify_of_global(targets, renewer.names_changed());
    tokio::join!(renewer.run(client, stop.clone()), stop.run_until_cancelled(notifying));
}

/// Plain git in the working copy reads the CA from there.
pub(super) async fn share_ca(identity: Arc<ReloadingIdentity>, wc: PathBuf, stop: CancellationToken) {
    let mut changes = identity.changes();
    let mut shared = identity.current();
    while let Some(Ok(())) = stop.run_until_cancelled(changes.changed()).await {
        let current = identity.current();
        if std::mem::replace(&mut shared, current.clone()).ca_pem() == current.ca_pem() {
            continue;
        }
        let root = wc.clone();
        let share = move || WorkingCopy::open(&root).map(|wc| ec_client::metadata::follow_ca(&wc, current.ca_pem()));
        // A working copy that does not exist yet gets the CA when it is created.
        drop(blocking(share).await);
    }
}

async fn notify_of_global(mut targets: Targets, changed: Arc<Notify>) {
    let mut known = None;
    while targets.changed().await.is_ok() {
        let global = targets.borrow().as_ref().and_then(|followed| followed.target.repos.get("global").cloned());
        if global != known {
            known = global;
            changed.notify_one();
        }
    }
}
