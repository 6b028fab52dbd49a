//! The logs of this node, and how they follow the configuration.
//!
//! A log that is no longer configured loses its inputs but keeps its journal: managers still drain it, and
//! every start opens it again as long as its directory exists. Reconfiguring one log does not delay the lines
//! of another.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use config_documents::schema::logd::Log as Settings;
use ec_wire::sync::{blocking, locked};
use logd_journal::JournalError;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::input::{self, Running};
use crate::log::{Log, LogContext, Writer};
use crate::path::Names;

/// The directory of the journals, relative to the daemon's data directory.
pub const JOURNALS: &str = "journal";

/// The timeout for inputs to write their last lines.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for managers to read those lines. One that keeps up needs a few round trips and a commit.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// All logs of this node.
#[derive(Debug)]
pub struct Logs {
    context: input::Context,
    failed: CancellationToken,
    table: Mutex<BTreeMap<String, Entry>>,
    /// Incremented when logs or subscribers change. Managers wait for this.
    changes: watch::Sender<u64>,
}

#[derive(Debug)]
struct Entry {
    log: Arc<Log>,
    /// `None` once the daemon stops.
    writer: Option<Writer>,
    /// Its running inputs, with the settings that they were started with.
    inputs: Option<(Settings, Running)>,
}

impl Logs {
    /// Opens the existing journals, so that subscribers can read on; no inputs are started yet.
    pub fn open(context: input::Context) -> Result<Arc<Self>, JournalError> {
        let logs =
            Self { context, failed: CancellationToken::new(), table: Mutex::default(), changes: watch::Sender::new(1) };
        for name in logs.on_disk() {
            logs.open_log(&name, None)?;
        }
        Ok(Arc::new(logs))
    }

    /// Applies a new configuration. If a journal cannot be opened, this is an error and running logs continue
    /// as they were.
    pub async fn configure(&self, configured: &BTreeMap<String, Settings>) -> Result<(), JournalError> {
        for (name, settings) in configured {
            match self.get(name) {
                Some(log) => log.configure(Some(settings))?,
                None => self.open_log(name, Some(settings))?,
            }
        }
        // Removed logs come first, so that a renamed log finds its socket free.
        let mut names = self.names();
        names.sort_by_key(|name| configured.contains_key(name));
        for name in names {
            let settings = configured.get(&name);
            if settings.is_none()
                && let Some(log) = self.get(&name)
            {
                log.configure(None)?;
            }
            self.restart_inputs(&name, settings).await;
        }
        self.notify_changed();
        Ok(())
    }

    /// Starts, stops or restarts the inputs of a log. Inputs whose settings did not change keep running.
    async fn restart_inputs(&self, name: &str, settings: Option<&Settings>) {
        let stopped = {
            let mut table = self.lock();
            let Some(entry) = table.get_mut(name) else { return };
            let same = match (&entry.inputs, settings) {
                (Some((old, _)), Some(new)) => input::same_inputs(old, new),
                (None, None) => true,
                _ => false,
            };
            if same {
                return;
            }
            entry.inputs.take()
        };
        if let Some((_, running)) = stopped {
            // On a full disk the old input waits for free space with its last lines. Other settings do not have
            // to wait for that, nor do sockets.
            let _ = tokio::time::timeout(STOP_TIMEOUT, running.stop()).await;
        }
        let Some(log) = self.get(name) else { return };
        log.problems.clear();
        let Some(settings) = settings else { return };
        let running = input::start(&log, settings, &self.context);
        if let Some(entry) = self.lock().get_mut(name) {
            entry.inputs = Some((settings.clone(), running));
        }
    }

    /// Stops the inputs, waits for the writers and then for the managers, and closes the journals.
    pub async fn stop(&self) {
        self.stop_writing().await;
        // A journal that has failed may lack its last lines.
        if !self.failed.is_cancelled() {
            let logs = self.all();
            let ending = futures::future::join_all(logs.iter().map(|log| log.end()));
            let _ = tokio::time::timeout(END_TIMEOUT, ending).await;
        }
        self.lock().clear();
    }

    /// The logs stay in the table, because a manager ends the streams of logs that are not listed.
    async fn stop_writing(&self) {
        let mut writers: Vec<Writer> = Vec::new();
        let mut stopping = Vec::new();
        for entry in self.lock().values_mut() {
            writers.extend(entry.writer.take());
            let log = Arc::clone(&entry.log);
            let inputs = entry.inputs.take();
            stopping.push(async move {
                let inputs = async {
                    if let Some((_, running)) = inputs {
                        running.stop().await;
                    }
                };
                tokio::pin!(inputs);
                if tokio::time::timeout(STOP_TIMEOUT, &mut inputs).await.is_err() {
                    log.abandon();
                    inputs.await;
                }
                log.stop();
            });
        }
        futures::future::join_all(stopping).await;
        let joined = blocking(|| writers.into_iter().for_each(Writer::join));
        let _ = joined.await;
    }

    pub fn get(&self, name: &str) -> Option<Arc<Log>> {
        self.lock().get(name).map(|entry| Arc::clone(&entry.log))
    }

    pub fn all(&self) -> Vec<Arc<Log>> {
        self.lock().values().map(|entry| Arc::clone(&entry.log)).collect()
    }

    /// What is wrong with the logs, for `logd logs`.
    pub fn notes(&self) -> Vec<String> {
        let of_log = |log: Arc<Log>| log.problems.list().into_iter().map(move |note| format!("{}: {note}", log.name()));
        self.all().into_iter().flat_map(of_log).collect()
    }

    /// Changes whenever logs or subscribers do.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Notifies managers that logs or subscribers changed.
    pub fn notify_changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Cancelled when a journal cannot be written any more.
    pub fn failed(&self) -> &CancellationToken {
        &self.failed
    }

    fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Entry>> {
        locked(&self.table)
    }

    fn directory(&self) -> PathBuf {
        self.context.data.join(JOURNALS)
    }

    fn on_disk(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.directory()) else { return Vec::new() };
        // A directory without a segment never held a line.
        let holds_journal = |path: PathBuf| logd_journal::View::open(&path).is_ok();
        let mut names: Vec<String> = entries
            .flatten()
            .filter(|entry| holds_journal(entry.path()))
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        names.sort();
        names
    }

    fn open_log(&self, name: &str, settings: Option<&Settings>) -> Result<(), JournalError> {
        let names = Names { log: name.into(), ..self.context.names.clone() };
        let context = LogContext { dir: self.directory().join(name), names, failed: self.failed.clone() };
        let (log, writer) = Log::open(&context, settings)?;
        self.lock().insert(name.into(), Entry { log, writer: Some(writer), inputs: None });
        Ok(())
    }
}
