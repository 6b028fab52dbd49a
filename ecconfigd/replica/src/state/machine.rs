//! openraft's state machine: passes committed entries and snapshots to [`State`].
//!
//! Applying blocks (it writes packs and a database), so it runs on blocking threads, in batches of bounded
//! number and size. A commit of usual size takes less time than a thread switch and is applied on the
//! caller's thread instead.

use std::io;
use std::sync::Arc;

use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};

use super::{State, StateError};
use crate::entry::{Applied, SnapshotFile};
use crate::raft::{Entry, LogId, RaftTypes, SnapshotMeta, StoredMembership, TypeConfig, weight};

/// Entries per batch: enough for a fast replay, few enough for a short latency.
const BATCH_ENTRIES: usize = 64;
/// Bytes per batch; an entry may have a pack of 4 MiB.
const BATCH_BYTES: usize = 8 << 20;

/// Up to so many entries and bytes, [`State::try_apply`] may apply a batch on the caller's thread.
const INLINE_ENTRIES: usize = 4;
const INLINE_BYTES: usize = 64 << 10;

/// This node's member of the Raft group.
pub type Raft<C = TypeConfig> = openraft::Raft<C, StateMachine>;

#[derive(Clone)]
pub struct StateMachine {
    state: Arc<State>,
}

impl StateMachine {
    pub fn new(state: Arc<State>) -> Self {
        Self { state }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&State) -> Result<T, StateError> + Send + 'static,
    ) -> io::Result<T> {
        let state = self.state.clone();
        self.state.environment().blocking(move || work(&state)).await?.map_err(fatal)
    }

    /// Applies entries on the caller's thread if that is brief and does not have to wait, else on a blocking
    /// thread.
    async fn apply_batch(&self, batch: Vec<Entry>, bytes: usize) -> io::Result<Vec<Applied>> {
        let batch = Arc::new(batch);
        if batch.len() <= INLINE_ENTRIES && bytes <= INLINE_BYTES {
            let (state, batch) = (self.state.clone(), batch.clone());
            if let Some(done) = self.state.environment().inline(move || state.try_apply(&batch)).await? {
                return done.map_err(fatal);
            }
        }
        self.blocking(move |state| state.apply(&batch)).await
    }
}

/// openraft shuts down after an I/O error of its state machine.
fn fatal(error: StateError) -> io::Error {
    tracing::error!("{error}; this node stops");
    io::Error::other(error)
}

impl<C: RaftTypes> RaftStateMachine<C> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let view = self.state.view();
        Ok((view.applied, view.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(first) = entries.next().await {
            let (entry, responder) = first?;
            // Takes what is ready, and never waits for more: the first entry's client is waiting.
            let mut bytes = weight(&entry);
            let (mut batch, mut responders) = (vec![entry], vec![responder]);
            while batch.len() < BATCH_ENTRIES && bytes < BATCH_BYTES {
                let Some(Some(next)) = entries.next().now_or_never() else { break };
                let (entry, responder) = next?;
                bytes += weight(&entry);
                batch.push(entry);
                responders.push(responder);
            }
            let answers = self.apply_batch(batch, bytes).await?;
            for (responder, answer) in responders.into_iter().zip(answers) {
                if let Some(responder) = responder {
                    responder.send(answer);
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        self.blocking(move |state| state.install_snapshot(snapshot)).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<openraft::alias::SnapshotOf<C, SnapshotFile>>, io::Error> {
        let found = self.blocking(State::valid_snapshot).await?;
        Ok(found.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

impl<C: RaftTypes> RaftSnapshotBuilder<C> for StateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<openraft::alias::SnapshotOf<C, SnapshotFile>, io::Error> {
        let (meta, snapshot) = self.blocking(State::build_snapshot).await?;
        Ok(Snapshot { meta, snapshot })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use openraft::StorageError;
    use openraft::testing::log::{StoreBuilder, Suite};

    use super::*;
    use crate::raft::log::LogStore;

    struct Builder;

    impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for Builder {
        async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
            let dir = tempfile::tempdir().unwrap();
            let log = LogStore::open(&dir.path().join("raft"), 64 << 10).unwrap();
            let machine = StateMachine::new(State::open(dir.path(), 10).unwrap());
            Ok((dir, log, machine))
        }
    }

    #[test]
    #[ignore = "system tier"]
    fn openrafts_test_suite_passes() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(Suite::test_all(Builder)).unwrap();
    }
}
