//! The writer as a task of a simulation: the same steps, but a sync takes virtual time, and a crash can
//! interrupt it.

use futures::future::BoxFuture;
use tokio::sync::mpsc;

use super::writer::{Batch, Request, Writer};

/// The simulated disk that the log is written to.
pub(crate) trait SimulatedDisk: Send + Sync + 'static {
    /// Takes as long as a sync.
    fn sync(&self) -> BoxFuture<'static, ()>;

    /// Makes a segment durable up to an offset.
    fn synced(&self, segment: u64, end: u64);

    /// Injects a bug: requests are acknowledged before the sync.
    fn acks_early(&self) -> bool;
}

impl Writer {
    /// Serves requests until one closes the log or all senders are dropped.
    pub(crate) async fn run_simulated(mut self, mut requests: mpsc::Receiver<Request>, disk: impl SimulatedDisk) {
        // Opening a log syncs what it holds.
        disk.synced(self.segment.number, self.end);
        let mut batch = Batch::default();
        while let Some(first) = requests.recv().await {
            let segment = self.segment.number;
            self.gather(&mut batch, first, &mut requests);
            // Opening the next segment syncs as well.
            if self.segment.number != segment {
                disk.synced(self.segment.number, self.end);
            }
            let (close, must_sync) = (batch.close, batch.must_sync);
            self.write_batch(&mut batch);
            if must_sync && !disk.acks_early() {
                disk.sync().await;
            }
            self.complete_batch(&mut batch);
            if must_sync {
                if disk.acks_early() {
                    disk.sync().await;
                }
                disk.synced(self.segment.number, self.end);
            }
            if close {
                return;
            }
        }
    }
}
