//! The lists that leave the accepted plan as it is: before the first transition of an attempt, after each one, and at the
//! attempt's end.

use super::attempt::Attempt;
use crate::Halt;
use crate::halt::unless_halted;
use crate::steps::{self, Plans};
use crate::work::files::FileWork;
use crate::work::node::NodeWork;

/// How a transition has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Settled {
    /// Its files stay.
    Accepted,
    /// The machine had all of it already.
    Unchanged,
    /// The former files are in place.
    Rejected,
}

impl Attempt<'_> {
    /// Ends an installation whose end was not recorded.
    pub(super) async fn tidy(&mut self) -> Result<(), Halt> {
        self.read_accepted().await?;
        self.cx.change_files(FileWork::Complete).await?;
        self.keep_journals().await
    }

    /// Makes the machine follow the ledger after a transition, and then sends the recorded report. So a client that waits
    /// for "healthy" finds an agent that has finished.
    pub(super) async fn settle(&mut self, settled: Settled) -> Result<(), Halt> {
        let accepted = self.read_accepted().await?;
        if settled != Settled::Unchanged {
            self.cx.pass(if settled == Settled::Accepted { "agent.recorded" } else { "agent.given-up" }).await?;
            // Another attempt at the same target may be days later, with other servers.
            self.cx.change_node(NodeWork::ForgetReach).await?;
        }
        let is_rejected = settled == Settled::Rejected;
        let revisions = &accepted.transition.to;
        if is_rejected || !revisions.is_whole() {
            steps::restore_directories(&mut self.cx, &accepted).await?;
        }
        // The update goes on after an interim, and still needs the prerequisites that a clean-up would take back.
        if is_rejected || !revisions.is_interim() {
            self.clean_up(&accepted).await?;
        }
        self.keep_up(&accepted).await?;
        self.keep_journals().await?;
        // While the update goes on, the recorded report is still that of an earlier try.
        if is_rejected || (!revisions.is_interim() && self.agenda.pursuit.is_none()) {
            self.cx.ledger.publish();
        }
        Ok(())
    }

    /// Ends the attempt that has had this result. Returns that, or the first error.
    pub(super) async fn close(&mut self, result: Result<(), Halt>) -> Result<(), Halt> {
        // A pursuit without a refusal has nothing that the next attempt could not find out again.
        self.agenda.pursuit.take_if(|pursuit| !pursuit.has_refusal());
        let closed = match result {
            Ok(()) => self.close_at_rest().await,
            Err(Halt::Error(error)) => Err(Halt::Error(error)),
            Err(halt) => match self.close_early().await {
                Err(Halt::Error(error)) => Err(Halt::Error(error)),
                _ => Err(halt),
            },
        };
        if let Err(Halt::Error(_)) = closed {
            // The first error is the cause.
            let _ = self.cx.change_files(FileWork::Abandon).await;
            let _ = self.close_early().await;
        }
        closed
    }

    async fn close_at_rest(&mut self) -> Result<(), Halt> {
        // A package manager that waits for a mirror must not delay the way back from an unconfirmed commit.
        let is_free = self.cx.ledger.is_between_updates() && self.cx.ledger.way_back.deadline().is_none();
        let is_clean_up_due = self.cx.memory.clean_up_retry.is_some_and(|(due, _)| due <= self.cx.seen.now.instant);
        let is_at_rest = self.is_at_rest();
        let accepted = self.read_accepted().await?;
        if is_free && is_clean_up_due {
            self.clean_up(&accepted).await?;
        }
        self.keep_up(&accepted).await?;
        self.keep_journals().await?;
        self.cx.change_files(FileWork::ProtectEdits).await?;
        if is_at_rest {
            self.cx.change_files(FileWork::RemoveUnusedSecrets).await?;
        }
        Ok(())
    }

    async fn close_early(&mut self) -> Result<(), Halt> {
        let accepted = self.read_accepted().await?;
        self.cx.change_files(FileWork::Abandon).await?;
        self.keep_up(&accepted).await
    }

    /// Whether no update is due, and none can be taken back.
    fn is_at_rest(&self) -> bool {
        let Some(newest) = &self.situation.newest else { return false };
        let is_due = !self.cx.memory.settings.is_manual && self.needs_update(&newest.goal());
        !is_due && self.cx.ledger.way_back.entries().is_empty()
    }

    pub(super) async fn read_accepted(&mut self) -> Result<Plans, Halt> {
        let serial = self.cx.ledger.record.applied_serial;
        steps::read_accepted(&mut self.cx, serial).await
    }

    async fn clean_up(&mut self, accepted: &Plans) -> Result<(), Halt> {
        if !self.cx.memory.settings.is_managed {
            return Ok(());
        }
        unless_halted(steps::clean_up(&mut self.cx, accepted).await)
    }

    async fn keep_up(&mut self, accepted: &Plans) -> Result<(), Halt> {
        if !self.cx.ledger.is_between_updates() {
            return Ok(());
        }
        let revisions = &accepted.transition.to;
        let is_complete = !self.agenda.is_install_due && !revisions.is_empty() && revisions.is_whole();
        unless_halted(steps::keep_up(&mut self.cx, accepted, is_complete).await)
    }

    async fn keep_journals(&mut self) -> Result<(), Halt> {
        let numbers = self.cx.ledger.way_back.numbers();
        self.cx.change_files(FileWork::KeepJournals(numbers)).await
    }
}
