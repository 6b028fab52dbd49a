//! Saves the values that a restore of the cluster has lost, before the node follows the restored cluster.
//!
//! Invariants:
//! * No target of another [epoch] is admitted before those values are [on disk](LostSecrets).
//! * The rescue needs no server. Without an answer it saves all values, and removes the needless copies later.
//!
//! `rescue-epoch` in the agent's data directory has the last epoch for which that was done.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_core::Followed;
use ec_daemon::client::{Call, Reply, escape};
use ec_daemon::os::files::{self, FileError};
use ec_wire::error::Chain;
use ec_wire::sync::{blocking, locked};
use ec_wire::{ClientError, HeldSecret, LostSecretsRequest, epoch};

use super::install::Installer;
use super::servers::Cluster;
use crate::install::lost_secrets::LostSecrets;
use ec_client::client::{ConfigClient, random_key};

const EPOCH_FILE: &str = "rescue-epoch";
/// An update waits this long for the servers to say which values are lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that has just been restored may have no leader yet. Without its answer, every value would become a finding.
const FIRST_ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
enum RescueError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the work on the files has ended early")]
    Died(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// What a rescue needs of the servers.
pub(super) trait Inquiry {
    /// Returns the values that are lost. `None` if no server answers in time, or the node has to go back.
    async fn lost(&self, question: Question<'_>) -> Option<Vec<HeldSecret>>;
}

/// Asks which of some values are lost.
pub(super) struct Question<'a> {
    pub(super) node: &'a str,
    pub(super) held: &'a [HeldSecret],
    /// Only a server of this epoch can answer.
    epoch: u64,
    attempts: u32,
}

pub(super) struct Rescue {
    node: String,
    installer: Arc<Mutex<Installer>>,
    lost: LostSecrets,
    epoch_file: PathBuf,
    /// The epoch whose targets are admitted.
    epoch: u64,
    /// The serial of the last target with which the rescued values were compared. Only another one can replace them.
    compared: Option<u64>,
}

impl Rescue {
    /// Blocks.
    pub(super) fn open(data: &Path, node: &str, installer: Arc<Mutex<Installer>>) -> Self {
        let epoch_file = data.join(EPOCH_FILE);
        let epoch = std::fs::read_to_string(&epoch_file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        Self { node: node.to_owned(), installer, lost: LostSecrets::new(data), epoch_file, epoch, compared: None }
    }

    /// Returns the newest target, or `None` if the values that it may erase cannot be saved. The node then does what it
    /// does without a server, which includes going back by itself.
    pub(super) async fn admit(&mut self, newest: Option<Followed>, servers: &impl Inquiry) -> Option<Followed> {
        let serial = newest.as_ref()?.target.serial;
        if let Err(error) = self.save_lost(epoch::of_serial(serial), servers).await {
            let error = Chain(&error);
            tracing::error!(%error, "cannot save the secrets that the servers have lost; the update waits for that");
            return None;
        }
        if let Err(error) = self.remove_replaced(serial, servers).await {
            tracing::warn!(error = %Chain(&error), "a rescued value is removed later");
        }
        newest
    }

    async fn save_lost(&mut self, epoch: u64, servers: &impl Inquiry) -> Result<(), RescueError> {
        if epoch == self.epoch {
            return Ok(());
        }
        let installer = Arc::clone(&self.installer);
        let held = off_thread(move || Ok(locked(&installer).held_secrets())).await?;
        let question = Question { node: &self.node, held: &held, epoch, attempts: FIRST_ATTEMPTS };
        let lost = servers.lost(question).await.unwrap_or(held);
        let installer = Arc::clone(&self.installer);
        let epoch_file = self.epoch_file.clone();
        off_thread(move || {
            locked(&installer).rescue_secrets(&lost)?;
            files::write_atomic(&epoch_file, format!("{epoch}\n").as_bytes(), 0o600)
        })
        .await?;
        self.epoch = epoch;
        Ok(())
    }

    /// Removes the copies of values that the servers have after all, or whose secrets were set again.
    async fn remove_replaced(&mut self, serial: u64, servers: &impl Inquiry) -> Result<(), RescueError> {
        if self.compared == Some(serial) {
            return Ok(());
        }
        let lost = self.lost.clone();
        let mut replaced = off_thread(move || Ok(lost.versions())).await?;
        let question = Question { node: &self.node, held: &replaced, epoch: self.epoch, attempts: 1 };
        let Some(lost) = servers.lost(question).await else { return Ok(()) };
        replaced.retain(|secret| !lost.contains(secret));
        let lost = self.lost.clone();
        off_thread(move || replaced.iter().try_for_each(|secret| lost.remove(secret))).await?;
        self.compared = Some(serial);
        Ok(())
    }
}

impl Inquiry for Cluster {
    async fn lost(&self, question: Question<'_>) -> Option<Vec<HeldSecret>> {
        if question.held.is_empty() {
            return Some(Vec::new());
        }
        if *self.cut_off.borrow() {
            return None;
        }
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, question.repeat(&self.client));
        self.unless_urgent(answer).await?.ok()?
    }
}

impl Question<'_> {
    async fn repeat(&self, client: &ConfigClient) -> Option<Vec<HeldSecret>> {
        for attempt in 0..self.attempts {
            if attempt > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            match self.send(client).await {
                Ok((epoch, lost)) if epoch == self.epoch => return Some(lost),
                // A server of the lost cluster may still run, and has all values.
                Ok((epoch, _)) => tracing::debug!(epoch, "a server of another epoch cannot say which secrets are lost"),
                Err(error) => tracing::debug!(%error, "it is not known which secrets are lost"),
            }
        }
        None
    }

    /// Returns the epoch of the server, and its answer.
    async fn send(&self, client: &ConfigClient) -> Result<(u64, Vec<HeldSecret>), ClientError> {
        let path = format!("/api/v1/nodes/{}/lost-secrets", escape(self.node));
        let request = LostSecretsRequest { held: self.held.to_vec() };
        let reply = client.api().send(Call::post(&path).json(&request)?.idempotency_key(&random_key())).await?;
        Ok((epoch_of(&reply), reply.json().await?))
    }
}

fn epoch_of(reply: &Reply) -> u64 {
    reply.header(epoch::X_EPOCH).and_then(|text| text.parse().ok()).unwrap_or(0)
}

async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
) -> Result<T, RescueError> {
    Ok(blocking(work).await.map_err(|error| RescueError::Died(Box::new(error)))??)
}
