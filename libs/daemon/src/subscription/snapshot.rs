//! Snapshots, which the daemon applies or refuses, and the state that depends on these verdicts.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::cache::Cache;
use super::report::Reports;
use super::wanted::is_below;
use super::{Content, Settings, Version};
use crate::client::ApiClient;
use crate::os::service_manager::{self, Reload};
use config_documents::schema::Schema;
use config_documents::{ConfError, EffectiveFile, NodeConf};
use ec_wire::ReportState;

/// A configuration for the daemon to apply or refuse. Dropping it without a verdict refuses it.
#[derive(Debug)]
pub struct Snapshot {
    content: Arc<Content>,
    shared: Arc<Shared>,
    has_verdict: bool,
    /// Ends with the verdict.
    reload: Option<Reload>,
}

impl Snapshot {
    pub(super) fn new(content: Arc<Content>, shared: Arc<Shared>) -> Self {
        Self { content, shared, has_verdict: false, reload: None }
    }

    /// The verdict ends this reload, too.
    pub(super) fn ending(mut self, reload: Option<Reload>) -> Self {
        self.reload = reload;
        self
    }

    pub fn version(&self) -> &Version {
        self.content.version()
    }

    /// For keeping the configuration after the verdict.
    pub fn content(&self) -> &Arc<Content> {
        &self.content
    }

    /// The node's effective documents, its search path, and the cluster's nodes.
    pub fn conf(&self) -> Result<NodeConf<'_>, ConfError> {
        self.content.conf()
    }

    /// One of our own documents, resolved and validated.
    pub fn load<S: Schema>(&self) -> Result<S, ConfError> {
        self.conf()?.load()
    }

    /// The effective file with this name: a merged document with its origins, or the most specific other
    /// file.
    pub fn effective(&self, name: &str) -> Result<EffectiveFile, ConfError> {
        self.conf()?.file(name)
    }

    /// The files that match the wanted patterns, at or below a path, sorted.
    pub fn files(&self, prefix: &str) -> impl Iterator<Item = (&str, &[u8])> {
        let prefix = prefix.trim_end_matches('/').to_owned();
        let wanted = &self.shared.settings.wanted;
        let files = self.content.files.0.iter().map(|(path, data)| (path.as_str(), data.as_slice()));
        files.filter(move |(path, _)| wanted.matches(path) && is_below(path, &prefix))
    }

    /// Declares the configuration to be in use: caches it on disk for the next start, and reports it.
    pub async fn applied(mut self) {
        self.has_verdict = true;
        let (content, shared) = (self.content.clone(), self.shared.clone());
        self.shared.run(content.clone());
        // An fsync may take long and must not delay the daemon's heartbeats.
        let stored = tokio::task::spawn_blocking(move || shared.cache.store(&content)).await;
        if let Ok(Err(error)) = stored {
            let error = ec_wire::error::Chain(&error);
            tracing::warn!(%error, "the configuration is in use, but could not be cached for the next start");
        }
    }

    /// Refuses the configuration; the one in use remains. The reason is reported, and the configuration is
    /// not offered again until it changes.
    pub async fn refused(mut self, reason: impl ToString) {
        self.has_verdict = true;
        self.shared.refuse(&self.content, reason.to_string());
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if !self.has_verdict {
            self.shared.refuse(&self.content, "the program neither applied nor refused it".into());
        }
        if let Some(reload) = self.reload.take() {
            reload.end(self.shared.problem());
        }
    }
}

/// The shared state of a subscription, its snapshots and its reporters.
#[derive(Debug)]
pub(super) struct Shared {
    settings: Settings,
    cache: Cache,
    state: Mutex<State>,
    versions: watch::Sender<Option<Version>>,
    reports: Reports,
}

#[derive(Debug, Default)]
struct State {
    running: Option<Arc<Content>>,
    refused: Option<Refused>,
}

#[derive(Debug)]
struct Refused {
    /// `None` for a configuration that could not be read.
    digest: Option<[u8; 32]>,
    reason: String,
}

impl Shared {
    pub(super) fn new(settings: Settings, cache: Cache, client: Option<ApiClient>) -> Self {
        let reports = Reports::start(client, &settings);
        Self { settings, cache, state: Mutex::default(), versions: watch::Sender::new(None), reports }
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(super) fn versions(&self) -> watch::Receiver<Option<Version>> {
        self.versions.subscribe()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_running(&self) -> bool {
        self.state().running.is_some()
    }

    /// The configuration in use.
    pub(super) fn running(&self) -> Option<Arc<Content>> {
        self.state().running.clone()
    }

    /// Why the newest configuration is not in use.
    pub(super) fn problem(&self) -> Option<String> {
        self.state().refused.as_ref().map(|refused| refused.reason.clone())
    }

    pub(super) fn has_refused(&self) -> bool {
        self.state().refused.is_some()
    }

    pub(super) fn running_version(&self) -> Option<Version> {
        self.state().running.as_ref().map(|content| content.version().clone())
    }

    pub(super) fn is_same_as_running(&self, content: &Content) -> bool {
        self.state().running.as_ref().is_some_and(|running| running.digest() == content.digest())
    }

    /// The reason if this configuration was refused before.
    pub(super) fn refused_reason(&self, content: &Content) -> Option<String> {
        let state = self.state();
        state
            .refused
            .as_ref()
            .filter(|refused| refused.digest == Some(content.digest()))
            .map(|refused| refused.reason.clone())
    }

    /// Whether the daemon has applied or refused the configuration with this digest. `None` stands for an invalid one.
    pub(super) fn has_decided_on(&self, digest: Option<[u8; 32]>) -> bool {
        let state = self.state();
        match &state.refused {
            Some(refused) => refused.digest == digest,
            None => digest.is_some() && state.running.as_ref().map(|running| running.digest()) == digest,
        }
    }

    pub(super) fn forget_refusal(&self) {
        self.state().refused = None;
    }

    /// Advances to a version whose configuration is the same for this daemon.
    pub(super) fn advance(&self, content: Content) {
        self.state().refused = None;
        if self.running_version().as_ref() != Some(content.version()) {
            tracing::debug!(version = %content.version(), "configuration unchanged for this program");
            self.run(Arc::new(content));
        } else {
            self.report(content.version(), ReportState::Applied, String::new());
        }
    }

    fn run(&self, content: Arc<Content>) {
        let version = content.version().clone();
        *self.state() = State { running: Some(content), refused: None };
        tracing::info!(%version, "configuration applied");
        self.report(&version, ReportState::Applied, String::new());
        self.versions.send_replace(Some(version));
    }

    fn refuse(&self, content: &Content, reason: String) {
        let note = if self.is_running() { "; the one in use remains" } else { "" };
        tracing::warn!(version = %content.version(), reason, "configuration refused{note}");
        self.state().refused = Some(Refused { digest: Some(content.digest()), reason: reason.clone() });
        self.report(content.version(), ReportState::Refused, reason);
    }

    pub(super) fn refuse_unreadable(&self, version: Version, reason: String) {
        self.state().refused = Some(Refused { digest: None, reason: reason.clone() });
        self.report(&version, ReportState::Refused, reason);
    }

    pub(super) fn report(&self, version: &Version, state: ReportState, detail: String) {
        service_manager::set_status(&match state {
            ReportState::Refused => format!("its configuration is refused: {detail}"),
            _ => format!("uses the configuration {version}"),
        });
        self.reports.send(&self.settings, version, state, detail);
    }
}
