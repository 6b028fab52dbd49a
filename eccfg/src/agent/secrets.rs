//! Fetches the values that a plan lacks, and has those removed that the node no longer needs.
//!
//! Planning never waits for the network: it ends with the list of what is missing, and is repeated after the fetch.

use std::time::Duration;

use cluster_api::{ClientError, SecretBytes, SecretFetch};
use cluster_daemon::client::escape;

use super::install::{InstallError, Installer};
use super::servers::Cluster;
use super::services::debounce::Debounce;
use super::update::attempt::Situation;
use super::update::error::UpdaterError;
use super::update::updater::Updater;
use crate::client::random_key;

/// [`Updater::attempt`] on a node whose files may have secrets.
pub(super) async fn attempt(
    updater: &mut Updater,
    situation: &Situation,
    cluster: &Cluster,
    debounce: &mut Debounce,
) -> Result<Option<Duration>, UpdaterError> {
    // Each turn stores at least one more of the target's values, so this ends.
    let wait = loop {
        let missing = match updater.attempt(situation, cluster, debounce).await {
            Err(UpdaterError::Install(InstallError::MissingSecrets(missing))) => missing,
            attempted => break attempted?,
        };
        for request in missing {
            let Some(fetched) = cluster.unless_urgent(fetch(cluster, &updater.node, &request)).await else {
                return Ok(None);
            };
            let value = fetched.map_err(|error| UpdaterError::Secret(Box::new(request.clone()), Box::new(error)))?;
            tracing::info!(name = request.name, version = request.version, "fetched a secret");
            updater.with_installer(move |installer| installer.add_secret(&request, value)).await??;
        }
    };
    if wait.is_none() && is_at_rest(updater, situation)? {
        updater.with_installer(Installer::remove_unused_secrets).await??;
    }
    Ok(wait)
}

async fn fetch(cluster: &Cluster, node: &str, request: &SecretFetch) -> Result<SecretBytes, ClientError> {
    let path = format!("/api/v1/nodes/{}/secret", escape(node));
    cluster.client.api().post_json_idempotent(&path, request, &random_key()).await
}

/// Whether no update is due, and none can be taken back.
fn is_at_rest(updater: &Updater, situation: &Situation) -> Result<bool, UpdaterError> {
    let Some(newest) = &situation.newest else { return Ok(false) };
    Ok(updater.way_back.numbers().is_empty() && (updater.is_manual || !updater.needs_update(&newest.target)?))
}
