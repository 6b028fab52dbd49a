//! The examination behind `eccfg doctor`: the state of every node and, on request, all of its data, read and
//! compared.
//!
//! The node that a client calls asks all members concurrently; each examines itself and streams its findings.
//! A deep examination reads everything at the rate limit of scrubbing. At most one runs on a node at a time,
//! and it ends when the caller disconnects.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ec_wire::error::Chain;
use ec_wire::sync::blocking;
use ec_wire::{Checkup, CheckupEvent};
use tokio::sync::{SemaphorePermit, mpsc};

use super::{Disagreement, HashesRequest, SelfCheck};
use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::disk;
use crate::entry::Op;
use crate::error::{Error, Result};
use crate::peer::{BulkStream, Method, Refusal, RefusalCode};

/// Findings by the name of the node that made them.
type Findings = mpsc::Sender<(String, CheckupEvent)>;

/// Events buffered for the caller; when the buffer is full, reading waits.
const EVENT_BUFFER: usize = 16;
/// A progress event is sent after this many objects.
const PROGRESS_OBJECTS: u64 = 500;
/// How long the members may take to hash their tables, and how often they are asked.
const DIGESTS_TIMEOUT: Duration = Duration::from_secs(10);
const DIGESTS_INTERVAL: Duration = Duration::from_millis(300);
/// The longest pause between two events of a member that examines itself.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The request of [`Method::EXAMINE`].
#[derive(serde::Serialize, serde::Deserialize)]
struct ExamineRequest {
    deep: bool,
}

/// Why a member's findings are incomplete.
#[derive(Debug, thiserror::Error)]
enum ExamineError {
    #[error("this node has no identity to call other members with")]
    NoIdentity,
    #[error(transparent)]
    Peer(#[from] crate::peer::PeerError),
    #[error("its answer cannot be read")]
    Malformed(#[from] serde_json::Error),
}

/// Another deep examination holds the node's permit.
#[derive(Debug, thiserror::Error)]
#[error("another examination is running on it")]
struct ExaminationRunning;

impl<'a> SelfCheck<'a> {
    /// Examines every member, including this one, and sends the findings. Ends early when the receiver is
    /// dropped.
    pub async fn examine_all(self, deep: bool, findings: Findings) {
        let own = self.core.inner.options.node.to_string();
        let mut tasks = tokio::task::JoinSet::new();
        let (core, to) = (self.core.clone(), findings.clone());
        tasks.spawn(async move {
            let _permit = match core.self_check().examination_permit(deep) {
                Ok(permit) => permit,
                Err(error) => return drop(to.send((own, CheckupEvent::Failed { why: error.to_string() })).await),
            };
            let (events, mut received) = mpsc::channel(EVENT_BUFFER);
            let forward = async {
                while let Some(event) = received.recv().await {
                    if to.send((own.clone(), event)).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                biased;
                () = async { tokio::join!(core.self_check().examine(deep, events), forward); } => {}
                () = to.closed() => {}
            }
        });
        for target in self.core.other_members() {
            let (core, to) = (self.core.clone(), findings.clone());
            tasks.spawn(async move {
                let node = target.node.clone();
                tokio::select! {
                    done = core.self_check().examine_peer(&target, deep, &to) => if let Err(error) = done {
                        let why = Chain(&error).to_string();
                        drop(to.send((node, CheckupEvent::Failed { why })).await);
                    },
                    () = to.closed() => {}
                }
            });
        }
        while tasks.join_next().await.is_some() {}
    }

    /// A deep examination needs the node's only permit; a shallow one needs none.
    fn examination_permit(self, deep: bool) -> Result<Option<SemaphorePermit<'a>>, ExaminationRunning> {
        if !deep {
            return Ok(None);
        }
        self.health.examination.try_acquire().map(Some).map_err(|_| ExaminationRunning)
    }

    async fn examine_peer(
        self,
        target: &crate::peer::Target,
        deep: bool,
        findings: &Findings,
    ) -> Result<(), ExamineError> {
        let client = self.core.inner.client.as_ref().ok_or(ExamineError::NoIdentity)?;
        let head = serde_json::to_vec(&ExamineRequest { deep })?;
        let mut stream = client.open(target, Method::EXAMINE, head.into()).await?;
        while let Some(piece) = stream.next_with_timeout(EVENT_TIMEOUT).await? {
            let event = serde_json::from_slice(&piece)?;
            if findings.send((target.node.clone(), event)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Answers [`Method::EXAMINE`].
    pub(crate) async fn serve_examination(self, head: Bytes, stream: &mut BulkStream) -> Result<(), Refusal> {
        let request: ExamineRequest = serde_json::from_slice(&head).map_err(Refusal::bad)?;
        let permit = self.examination_permit(request.deep);
        let _permit = permit.map_err(|error| Refusal::new(RefusalCode::Unavailable, error))?;
        let (events, mut received) = mpsc::channel(EVENT_BUFFER);
        let send = async {
            // If sending fails, the caller has disconnected: dropping `received` interrupts the scrub.
            while let Some(event) = received.recv().await {
                let json = serde_json::to_vec(&event).map_err(Refusal::failed)?;
                stream.send(json.into()).await.map_err(Refusal::failed)?;
                stream.flush().await.map_err(Refusal::failed)?;
            }
            drop(received);
            stream.finish().await.map_err(Refusal::failed)
        };
        let (_, sent) = tokio::join!(self.examine(request.deep, events), send);
        sent
    }

    /// Examines this node.
    async fn examine(self, deep: bool, events: mpsc::Sender<CheckupEvent>) {
        if events.send(CheckupEvent::Checkup(self.checkup().await)).await.is_err() || !deep {
            return;
        }
        let (progress, mut reported) = (events.clone(), 0);
        let scrubbed = self.scrub(move |repo, total| {
            if total.objects < reported + PROGRESS_OBJECTS {
                return !progress.is_closed();
            }
            reported = total.objects;
            let event = CheckupEvent::Progress { repo: repo.to_string(), objects: total.objects, bytes: total.bytes };
            progress.blocking_send(event).is_ok()
        });
        let event = match scrubbed.await {
            Ok(report) => {
                CheckupEvent::Objects { objects: report.objects, bytes: report.bytes, problems: report.problems }
            }
            Err(error) => CheckupEvent::Failed { why: Chain(&error).to_string() },
        };
        drop(events.send(event).await);
    }

    async fn checkup(self) -> Checkup {
        let limits = &self.core.inner.options.limits;
        let data = self.core.inner.options.data.clone();
        let free = blocking(move || disk::free_bytes(&data)).await;
        let group = self.core.group();
        Checkup {
            version: env!("CARGO_PKG_VERSION").into(),
            wall_ms: self.core.inner.proposer.wall_ms(),
            leader: group.leader,
            applied: group.applied,
            not_ready: self.core.readiness().problem(),
            out: self.core.out_of_service(),
            disputed: self.health.disputed(),
            free_bytes: free.ok().and_then(std::result::Result::ok),
            reserve_bytes: disk::reserve_bytes(limits),
        }
    }

    /// Checks that all members have the same state: by the running hash and, with `tables`, by a hash of
    /// every row as it is stored.
    pub async fn compare_replicas(self, tables: bool) -> Result<(), Disagreement> {
        self.replicas_agree().await?;
        if !tables {
            return Ok(());
        }
        // A tick makes every replica hash its table at the same index.
        let state = &self.core.inner.proposer.state;
        let before = state.view().applied_index();
        self.core.writer(&Actor::Server).propose_one(Op::Tick).await?;
        let deadline = tokio::time::Instant::now() + self.core.timing().stretch(DIGESTS_TIMEOUT);
        let others = self.core.other_members();
        loop {
            // Only the newest tick is hashed by all. A member may have received an earlier one as part of a whole
            // state, and a later tick replaces one that was not hashed yet.
            if let Some(index) = state.newest_digest().filter(|newest| *newest > before) {
                let request = HashesRequest { hashes: Vec::new(), digests: vec![index] };
                let own = self.own_hashes(&request).digests.remove(&index);
                let responses = self.fetch_hashes(&request, &others).await;
                let digests: BTreeMap<&str, Option<&String>> = others
                    .iter()
                    .filter_map(|target| {
                        Some((target.node.as_str(), responses.get(&target.raft_id)?.digests.get(&index)))
                    })
                    .collect();
                let differs = |digest: &Option<&String>| digest.is_some() && *digest != own.as_ref();
                if let Some((node, _)) = digests.iter().find(|(_, digest)| differs(digest)) {
                    let message = format!("the table of {node} differs from this node's at entry {index}");
                    return Err(Disagreement::Differ(Error::Internal(message)));
                }
                if digests.len() == others.len() && digests.values().all(Option::is_some) {
                    return Ok(());
                }
            }
            if tokio::time::Instant::now() > deadline {
                return Err(Error::Unavailable("not all members have hashed their tables in time".into()).into());
            }
            tokio::time::sleep(DIGESTS_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::core::Core;
    use crate::core::tests::started;

    async fn examine(core: &Core, deep: bool) -> Vec<CheckupEvent> {
        let (findings, mut received) = mpsc::channel(EVENT_BUFFER);
        let read = async {
            let mut events = Vec::new();
            while let Some((_, event)) = received.recv().await {
                events.push(event);
            }
            events
        };
        tokio::join!(core.self_check().examine_all(deep, findings), read).1
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_deep_examination_runs_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let core = started(dir.path()).await;
        let checkup = |events: &[CheckupEvent]| events.iter().any(|event| matches!(event, CheckupEvent::Checkup(_)));
        let failed = |events: &[CheckupEvent]| events.iter().any(|event| matches!(event, CheckupEvent::Failed { .. }));
        let permit = core.self_check().examination_permit(true).unwrap();
        let (shallow, deep) = (examine(&core, false).await, examine(&core, true).await);
        assert!(checkup(&shallow) && !failed(&shallow), "{shallow:?}");
        assert!(failed(&deep) && deep.len() == 1, "{deep:?}");
        drop(permit);
        let deep = examine(&core, true).await;
        assert!(checkup(&deep) && !failed(&deep), "{deep:?}");
        core.shutdown().await;
    }
}
