//! What becomes of lines that a sink does not accept: they are saved aside, and reported for as long as they are there.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use config_documents::schema::logd::AtLimit;
use ec_wire::sync::blocking;

use super::aside::{self, Aside};
use super::feed::Feed;
use super::{Message, SinkError};
use crate::log::problems::Kind;

/// The interval at which the files are checked: an operator may delete them at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Feed {
    /// Saves a line that is too long. If that fails, the log waits: the line can be offered to the sink again.
    pub(super) async fn save_oversized(&self, message: &Message, reason: &str) -> Result<(), SinkError> {
        let path = self.aside().refused;
        let saved = append(&path, std::slice::from_ref(message), self.settings.max_aside.bytes()).await;
        saved.map_err(|source| SinkError::StoreOversized { path: path.clone(), source })?;
        self.metrics.oversized.fetch_add(1, Relaxed);
        let (sink, log, bytes) = (&self.sink, self.log.name(), message.payload.len());
        tracing::error!(sink, log, bytes, reason, path = %path.display(), "a line is too long for the sink and stored on this node");
        Ok(())
    }

    /// Saves the lines of a request of which the sink refused some or all. They must not be sent again, so without
    /// space for them the log's `at_limit` decides: they are dropped and counted, or the log waits for space.
    pub(super) async fn save_refused(&self, messages: &[Message], refused: usize, reason: &str) {
        let (aside, refused) = (self.aside(), refused as u64);
        let path = if refused < messages.len() as u64 { aside.partial } else { aside.refused };
        // The last eighth is for oversized lines, for which the log would wait.
        let max_bytes = self.settings.max_aside.bytes() - self.settings.max_aside.bytes() / 8;
        let (sink, problems, file) = (&self.sink, &self.log.problems, path.display());
        let all = self.metrics.refused.fetch_add(refused, Relaxed) + refused;
        let message = format!("the sink {sink} has refused {all} lines since logd started, the last because: {reason}");
        problems.list_loss(&self.about("refused"), message);
        while let Err(error) = append(&path, messages, max_bytes).await {
            if self.log.settings().is_none_or(|settings| settings.at_limit != AtLimit::Block) {
                let lost = self.metrics.lost.fetch_add(refused, Relaxed) + refused;
                let message = format!("{lost} lines that the sink {sink} refused are lost: {file}: {error}");
                problems.end(&self.about("full"));
                return problems.may_be_missing_of(&self.about("lost"), message);
            }
            self.metrics.waiting.store(true, Relaxed);
            let message = format!("the sink {sink} waits to save refused lines: {file}: {error}");
            problems.begin_as(Kind::SinkFails(sink.clone()), &self.about("full"), message);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        problems.end(&self.about("full"));
        self.metrics.oversized.fetch_add(messages.len() as u64, Relaxed);
    }

    /// Keeps the problems of the log and the metrics in step with the files, also with those of an earlier run.
    pub(super) async fn watch_aside(&self) {
        loop {
            let aside = self.aside();
            let sizes = blocking(move || aside.sizes()).await.unwrap_or_default();
            self.metrics.aside_bytes.store(sizes.iter().map(|(_, bytes)| bytes).sum(), Relaxed);
            for ((path, bytes), which) in sizes.iter().zip(["lines", "requests with lines"]) {
                let (sink, path) = (&self.sink, path.display());
                let message = format!("{which} that the sink {sink} did not accept are saved in {path}");
                match bytes {
                    0 => self.log.problems.end(&self.about(which)),
                    _ => self.log.problems.begin_as(Kind::SavedAside(sink.clone()), &self.about(which), message),
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Identifies a problem of this sink.
    pub(super) fn about(&self, what: &str) -> String {
        format!("sink:{}:{what}", self.sink)
    }

    fn aside(&self) -> Aside {
        Aside::new(&self.context.data, &self.sink, self.log.name())
    }
}

async fn append(path: &Path, messages: &[Message], max_bytes: u64) -> std::io::Result<()> {
    let (path, messages) = (path.to_owned(), messages.to_vec());
    blocking(move || aside::append(&path, &messages, max_bytes)).await?
}
