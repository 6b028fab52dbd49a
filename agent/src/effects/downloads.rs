//! Runs one download at a time in the background, and removes old releases. [`crate::downloads`] does the work.

use std::path::Path;
use std::time::Duration;

use agent_core::work::downloads::{Order, Provided};
use agent_core::work::prerequisites::Obstacle;
use agent_core::{Halt, Refusal, Setback};
use agent_machine::mask;
use config_documents::schema::downloads::Download;
use config_documents::secrets::Reference;
use config_documents::{ConfError, services};
use ec_client::update::UpdateError;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ec_wire::{FailureCause, NodeFailure, SecretBytes, SecretFetch};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::Effects;
use super::driver::Servers;
use super::error::UpdaterError;
use crate::downloads::{self, FetchError, Progress, Purpose, Settings, State};
use crate::install::{InstallError, cause};

/// How long one step waits for a download. Each report of its progress is a write on the servers.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The next attempt after an interrupted wait. A new target ends this pause.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Downloads {
    pub(crate) settings: Settings,
    transfer: Option<Transfer>,
    /// The running and the wanted releases of the last pruning.
    pruned: Option<(Vec<Download>, Vec<Download>)>,
}

/// A download in the background. Dropping it cancels the download.
struct Transfer {
    download: Download,
    purpose: Purpose,
    progress: watch::Receiver<Progress>,
    task: JoinHandle<Result<(), FetchError>>,
}

impl Effects {
    pub(super) async fn provide(&mut self, order: &Order, servers: &impl Servers) -> Result<Provided, Setback> {
        if self.downloads.transfer.as_ref().is_none_or(|transfer| transfer.download != order.download) {
            let download = order.download.clone();
            let inspect = move || (downloads::state(&download), downloads::knows_url(&download));
            let (state, knows_url) =
                blocking(inspect).await.map_err(|error| UpdaterError::from(UpdateError::Died(error)))?;
            let purpose = match state {
                State::Absent => Purpose::Install,
                State::Damaged if order.replaces_damaged => Purpose::Install,
                _ if order.verifies_url && !knows_url => Purpose::VerifyUrl,
                State::Damaged => return Ok(Provided::Damaged),
                State::Intact => return Ok(Provided::Present),
            };
            // The value is not stored. A release that the node has needs none.
            let mut token = None;
            if let Some(name) = order.download.secret.clone() {
                let Some(version) = self.secret_version(order, name.clone()).await? else {
                    return Ok(Provided::Unavailable(Obstacle::refused(format!("there is no secret {name}"))));
                };
                let request =
                    SecretFetch { name, version, service: order.service.clone(), from: services::FILE.to_owned() };
                let value = self.fetch_secret(&request, servers).await?;
                mask::add(&value.0);
                token = Some(value);
            }
            self.downloads.start(order.download.clone(), purpose, token).await;
        }
        self.downloads.await_transfer(order, servers).await
    }

    async fn secret_version(&self, order: &Order, name: String) -> Result<Option<String>, UpdaterError> {
        let tree = self.tree.clone();
        let heads = order.target.repos.clone();
        let read = move || match Reference::find(&tree.files_at(&heads)?, &name) {
            Err(ConfError::Files(error)) => Err(InstallError::Template(error.into()).into()),
            found => Ok(found.ok().flatten().map(|secret| secret.version)),
        };
        blocking(read).await.map_err(UpdateError::Died)?
    }
}

/// A full disk is not tried again by itself either, because each try would fill it.
fn refusal(order: &Order, error: &FetchError) -> Refusal {
    let directory = Path::new(&order.download.to).parent();
    let cause = cause::of_disk(error, directory).unwrap_or_else(|| FailureCause::Change.into());
    let why = format!("the prerequisites of {} are not met: {}", order.service, Chain(error));
    Refusal::new(why, NodeFailure { service: Some(order.service.clone()), ..cause })
}

impl Downloads {
    async fn start(&mut self, download: Download, purpose: Purpose, token: Option<SecretBytes>) {
        // Both may write to the same directory.
        if let Some(mut other) = self.transfer.take() {
            other.task.abort();
            let _ = (&mut other.task).await;
        }
        tracing::info!(to = download.to, sha256 = download.sha256, "downloading a release");
        let (sender, progress) = watch::channel(Progress { received_bytes: 0, total_bytes: None });
        let settings = self.settings.clone();
        let fetched = download.clone();
        let task = tokio::spawn(async move {
            let token = token.as_ref().map(|token| token.0.as_slice());
            let note = move |progress| sender.send_modify(|known| *known = progress);
            downloads::fetch(&fetched, purpose, token, &settings, note).await
        });
        self.transfer = Some(Transfer { download, purpose, progress, task });
    }

    async fn await_transfer(&mut self, order: &Order, servers: &impl Servers) -> Result<Provided, Setback> {
        let transfer = self.transfer.as_mut().expect("the download was started");
        let ended = tokio::select! {
            biased;
            ended = &mut transfer.task => ended,
            () = servers.superseded(order.target.serial) => return Err(Halt::Postponed(PAUSE).into()),
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                return Ok(Provided::Underway(transfer.progress.borrow().to_string()));
            }
        };
        let purpose = transfer.purpose;
        self.transfer = None;
        Ok(match ended {
            Ok(Ok(())) if purpose == Purpose::VerifyUrl => Provided::Verified,
            Ok(Ok(())) => Provided::Downloaded,
            Ok(Err(error)) if error.is_transient() => {
                Provided::Unavailable(Obstacle::Unreachable(Chain(&error).to_string()))
            }
            Ok(Err(error)) => return Err(refusal(order, &error).into()),
            Err(panic) => {
                Provided::Unavailable(Obstacle::Temporary(format!("the download has ended unexpectedly: {panic}")))
            }
        })
    }

    /// A failure is only logged. The next change of a release tries again.
    pub(super) async fn prune(&mut self, running: Vec<Download>, wanted: Vec<Download>) -> Result<(), UpdaterError> {
        self.transfer.take_if(|transfer| !wanted.contains(&transfer.download));
        let lists = Some((running.clone(), wanted.clone()));
        if self.pruned == lists || running.is_empty() {
            return Ok(());
        }
        self.pruned = lists;
        let prune = move || {
            for download in running {
                if let Err(error) = downloads::prune(&download, &wanted) {
                    tracing::warn!(to = download.to, error = %Chain(&error), "old releases are not removed");
                }
            }
        };
        Ok(blocking(prune).await.map_err(UpdateError::Died)?)
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
