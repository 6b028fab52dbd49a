//! The audit log: reading it, events that change nothing else, and getting older parts from other members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ec_wire::audit::Chain;
use ec_wire::error::Chain as ErrorChain;
use ec_wire::sync::blocking;
use ec_wire::{EntryRange, missing_entries};

use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::core::Core;
use crate::entry::{AuditEvent, Op};
use crate::error::{Error, Result};
use crate::peer::{Method, PeerError, Refusal, Target};
use crate::state::{AuditPart, State};

/// How often this node checks whether it has all parts. Only after a snapshot are some missing.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How long a missing part is looked for at one member.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The audit log.
#[derive(Clone, Copy)]
pub struct Audit<'a> {
    core: &'a Core,
}

impl Core {
    pub fn audit(&self) -> Audit<'_> {
        Audit { core: self }
    }
}

impl Audit<'_> {
    /// Writes events to the audit log. Returns once they are committed.
    pub async fn record(self, events: Vec<AuditEvent>) -> Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        let ops = events.into_iter().map(Op::Audit).collect();
        // Events name their own actor.
        self.core.writer(&Actor::Server).propose(ops, Vec::new()).await.map(drop)
    }

    /// The newest entry of the audit log.
    pub fn end(self) -> Result<Chain> {
        Ok(self.core.inner.proposer.state.audit_end()?)
    }

    /// The number of the last entry from before cluster version 4. Such an entry may have any name of a failed login.
    pub fn last_old_entry(self) -> Result<u64> {
        Ok(self.core.inner.proposer.state.last_old_audit_entry()?)
    }

    /// The lines of the entries `first..=last`. Gets parts that this node lacks from others.
    pub async fn lines(self, first: u64, last: u64) -> Result<Vec<String>> {
        let state = self.core.inner.proposer.state.clone();
        let read = move |state: Arc<State>| blocking(move || state.audit_lines(first, last));
        if let Ok(lines) = read(state.clone()).await.map_err(Error::internal)? {
            return Ok(lines);
        }
        let lost = self.lost_entries().await?;
        let read = read(state).await.map_err(Error::internal)?;
        read.map_err(|error| missing_entries(&lost).map_or_else(|| error.into(), Error::Unavailable))
    }

    /// The position after an entry; `None` if there is no such entry.
    pub async fn position(self, number: u64) -> Result<Option<Chain>> {
        let state = self.core.inner.proposer.state.clone();
        Ok(blocking(move || state.audit_position(number)).await.map_err(Error::internal)??)
    }

    /// Gets the parts of the audit log that this node lacks from other members. Returns the entries that none of them
    /// has.
    pub async fn lost_entries(self) -> Result<Vec<EntryRange>> {
        let state = self.core.inner.proposer.state.clone();
        let checked = state.clone();
        let missing = blocking(move || checked.missing_audit_parts()).await.map_err(Error::internal)??;
        let (mut members, mut lost) = (self.core.other_members(), Vec::new());
        for part in missing {
            if !self.fetch_part(&state, &part, &mut members).await? {
                lost.push(part.entries());
            }
        }
        Ok(lost)
    }

    /// Gets missing parts for a backup, which names those that it lacks.
    pub async fn complete(self) {
        drop(tokio::time::timeout(FETCH_TIMEOUT, self.lost_entries()).await);
    }

    /// Removes members that cannot be reached: each would delay every further part by a connection attempt.
    async fn fetch_part(self, state: &Arc<State>, part: &AuditPart, members: &mut Vec<Target>) -> Result<bool> {
        let Some(client) = &self.core.inner.client else { return Ok(false) };
        let mut next = 0;
        while let Some(target) = members.get(next) {
            let body = Bytes::copy_from_slice(&part.first.to_le_bytes());
            let answer = client.call(target, Method::AUDIT_PART, body, FETCH_TIMEOUT).await;
            let bytes = match answer {
                Ok(bytes) => bytes,
                Err(error) => {
                    tracing::debug!("a part of the audit log: {error}");
                    if matches!(error, PeerError::Unreachable { .. }) {
                        members.remove(next);
                    } else {
                        next += 1;
                    }
                    continue;
                }
            };
            next += 1;
            let (state, part) = (state.clone(), part.clone());
            if blocking(move || state.store_audit_part(&part, &bytes)).await.map_err(Error::internal)?? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Answers [`Method::AUDIT_PART`].
    pub(crate) async fn serve_part(self, body: &[u8]) -> Result<Bytes, Refusal> {
        let first = u64::from_le_bytes(body.try_into().map_err(|_| Refusal::bad("not a number"))?);
        let path = self.core.inner.proposer.state.audit_part_path(first);
        tokio::fs::read(path).await.map(Bytes::from).map_err(Refusal::failed)
    }
}

/// Keeps this node's copy of the audit log complete. Runs until the core stops.
pub(crate) async fn run(core: Core) {
    loop {
        match core.inner.stopping.run_until_cancelled(core.audit().lost_entries()).await {
            Some(Ok(lost)) => missing_entries(&lost).iter().for_each(|note| tracing::warn!("{note}")),
            Some(Err(error)) => tracing::warn!("the audit log is not complete on this node: {}", ErrorChain(&error)),
            None => return,
        }
        if core.inner.stopping.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_none() {
            return;
        }
    }
}
