//! What a part of the core can do with the replicated state: read it, and propose operations.

use std::sync::Arc;

use super::forward::Writer;
use super::{Core, check_done};
use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::entry::{Moment, Op};
use crate::error::Result;
use crate::state::{State, View};

/// A part that has only this reaches no other part, no peer and no task.
#[derive(Clone, Copy)]
pub(crate) struct Replicated<'a>(&'a Core);

impl Core {
    pub(crate) fn replicated(&self) -> Replicated<'_> {
        Replicated(self)
    }
}

impl<'a> Replicated<'a> {
    pub(crate) fn state(self) -> &'a State {
        &self.0.inner.proposer.state
    }

    pub(crate) fn view(self) -> Arc<View> {
        self.0.view()
    }

    pub(crate) fn now(self) -> Moment {
        self.0.now()
    }

    /// Returns the date at which a token or join token with this end ends, or `None` if it has ended.
    ///
    /// Applying shortens a new token to its parent by the cluster clock alone. After the servers were off, the date of
    /// an ancestor may come first.
    pub(crate) fn date_of_token(self, id: &str, mut end: Moment) -> Result<Option<u64>> {
        let mut child = id.to_owned();
        while let Some(parent) = self.state().token_parent(&child)? {
            if let Some(record) = self.state().token(&parent)? {
                end.time_ms = end.time_ms.min(record.expires_time_ms);
            }
            child = parent;
        }
        Ok(end.date_if_after(self.now()))
    }

    pub(crate) fn writer(self, actor: &'a Actor) -> Writer<'a> {
        self.0.writer(actor)
    }

    /// Proposes an operation that is only ever done, not found, existing or refused.
    pub(crate) async fn propose_simple(self, actor: &Actor, op: Op, kind: &'static str, name: &str) -> Result<()> {
        check_done(self.0.writer(actor).propose_one(op).await?, kind, name)
    }
}
